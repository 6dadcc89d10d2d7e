"""Plans a membership change. The result is a change to propose, a refusal, or nothing to do.

This module has the rules for each kind of change, and no side effects. Its input is the member list
and what the leader knows about the other members.
"""

from collections.abc import Callable, Collection, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from metastore.node.member_record import MemberRecord, Membership, encode_edits
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Transition
from metastore.node.settings.values import MEMBERS_MAX, NODE_ID_MAX
from metastore.transport.addresses import names_address, parse_connect_address, split_urls
from metastore.transport.errors import BadAddress
from metastore.transport.peers.peer_header import BootstrapId, names_directory
from metastore.transport.protocol import schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import (
    PRIORITY_MAX,
    Announcement,
    Enrollment,
    JoinRequest,
    MemberChange,
    MemberUpdate,
    Promote,
    Remove,
    Role,
    addresses_in,
)
from metastore.transport.protocol.operations import FIRST_VERSION


class ChangePlan(Struct, frozen=True):
    """A change to propose. `leaves` contains the members that the change removes from the
    configuration. If the leader is one of them, it must first transfer its leadership."""

    change: ConfigurationChange
    leaves: frozenset[int] = frozenset()


class ChangeDenied(Exception):
    """Raised if a request must change nothing. The message contains the operator's next step.

    `is_temporary` is True if the reason can disappear, for example when another member starts. A
    new leader then asks the client to try again, because it knows little about the others yet."""

    def __init__(
        self,
        message: str,
        reason: Reason = Reason.NOT_POSSIBLE,
        *numbers: int,
        is_temporary: bool = False,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.failure = reason.detailed(message, *numbers)
        self.is_temporary = is_temporary

    def encode(self) -> bytes:
        """Returns the results of the request."""
        return schema.encode_results([self.failure])


def denied(reason: Reason, explanation: str, *, is_temporary: bool = False) -> ChangeDenied:
    """Returns an error whose message begins with the general message of the reason."""
    return ChangeDenied(f"{reason.message}: {explanation}", reason, is_temporary=is_temporary)


def invalid_change(problem: str) -> ChangeDenied:
    return ChangeDenied(f"metastore: {problem}", Reason.INVALID_REQUEST)


class Draft:
    """A change in preparation. `voters`, `put` and `removed` describe the members after the
    change."""

    def __init__(
        self, membership: Membership, is_caught_up: Callable[[int], bool], gone: Collection[int]
    ) -> None:
        self.membership = membership
        self.is_caught_up = is_caught_up
        self.gone = gone
        self.voters = set(membership.configuration.voters)
        self.put: dict[int, MemberRecord] = {}
        self.removed: list[int] = []
        # Members whose addresses are accepted, even if the member list contains the same address
        # for another member.
        self.verified: set[int] = set()
        self._active = membership.active_ids
        self._raft_changes: list[Change] = []

    @property
    def is_joint(self) -> bool:
        """Returns whether the change needs a joint configuration, in which the old voters also
        vote."""
        return len(self._raft_changes) > 1

    def member(self, node_id: int) -> MemberRecord:
        """Returns the member. Raises ChangeDenied if the member list does not contain it."""
        found = self.membership.get(node_id)
        if found is None:
            is_removed = node_id in self.membership.removed
            advice = "it was removed and cannot rejoin" if is_removed else "see `member list`"
            raise denied(Reason.NO_SUCH_MEMBER, f"{node_id}; {advice}")
        return found

    def is_active(self, node_id: int) -> bool:
        """Returns whether the member is in the configuration. Announced members are not."""
        return node_id in self._active

    def do(self, kind: ChangeType, node_id: int) -> None:
        """Adds one change of the Raft configuration."""
        self._raft_changes.append(Change(kind, node_id))
        if kind is ChangeType.ADD_VOTER:
            self.voters.add(node_id)
        elif kind is ChangeType.REMOVE:
            self.voters.discard(node_id)

    def members_after(self) -> dict[int, MemberRecord]:
        by_id = {member.node_id: member for member in self.membership.members} | self.put
        return {node_id: m for node_id, m in by_id.items() if node_id not in self.removed}

    @property
    def admits_second_member(self) -> bool:
        """Returns whether the change adds a node to a store that no other directory belongs to."""
        known = {member.node_id for member in self.membership.members if member.directory_id}
        return len(known | self._active) == 1 and not self._active.issuperset(self.put)

    def finish(self, draw_seal: Callable[[], int]) -> ChangePlan | None:
        """Returns None if the change is already in effect."""
        changed_ids = [*self.put, *self.removed]
        if not self._raft_changes and not changed_ids:
            return None
        # If only the member list changes, the Raft configuration gets a change without effect.
        changes = tuple(self._raft_changes) or (Change(ChangeType.UPDATE, changed_ids[0]),)
        transition = Transition.JOINT_IMPLICIT if self.is_joint else Transition.AUTO
        # Each copy of a sole member continues the log in its own way. The new seal keeps their
        # entries, which have the same indexes and terms, out of this store.
        seal = draw_seal() if self.admits_second_member else 0
        context = encode_edits(self.put.values(), self.removed, seal)
        leaves = [change.node_id for change in changes if change.type is ChangeType.REMOVE]
        return ChangePlan(ConfigurationChange(changes, transition, context), frozenset(leaves))


def plan(
    membership: Membership,
    changes: Sequence[MemberChange],
    *,
    own_id: int,
    alive: Collection[int],
    is_caught_up: Callable[[int], bool],
    draw_seal: Callable[[], int],
    gone: Collection[int] = (),
    is_forced: bool = False,
) -> ChangePlan | None:
    """Plans all `changes` as one change, or raises ChangeDenied. Returns None if they are
    already in effect.

    schema.py decodes the `changes`. The current configuration must not be joint. `own_id` is the id
    of this leader. `alive` contains the members that sent a message within an election timeout, and
    `gone` those that have been silent for so long that another directory may replace them.
    `is_forced` allows changes that are risky while members are down. A change after which no
    cluster could work is always refused. `draw_seal` returns a random number above 0."""
    draft = Draft(membership, is_caught_up, gone)
    _check_ids(changes)
    for change in changes:
        _RULES[type(change)](draft, change)
    check_unique_addresses(draft)
    check_voters(draft, set(alive) | {own_id}, is_forced=is_forced)
    return draft.finish(draw_seal)


def _check_ids(changes: Sequence[MemberChange]) -> None:
    ids = [change.node_id for change in changes]
    for node_id in ids:
        if not 1 <= node_id <= NODE_ID_MAX:
            raise invalid_change(
                f"{node_id} is not a valid node id; choose an id from 1 to {NODE_ID_MAX}"
            )
        if ids.count(node_id) > 1:
            raise invalid_change(f"node {node_id} is listed twice; apply its changes one at a time")


def _add(draft: Draft, change: Announcement) -> None:
    """Announces a node. The node becomes part of the Raft configuration when it joins."""
    node_id, addresses, priority = change.node_id, addresses_in(change), change.priority
    check_addresses(node_id, addresses)
    check_priority(priority)
    listed = draft.membership.get(node_id)
    if listed is not None:
        if (listed.role, listed.addresses, listed.priority) == (change.role, addresses, priority):
            return
        raise ChangeDenied(
            f"metastore: node {node_id} is already a member with a different role, address or "
            f"priority; change it with `metastore member update {node_id}`"
        )
    if node_id in draft.membership.removed:
        raise ChangeDenied(
            f"metastore: node {node_id} was removed from the cluster, and its id cannot be "
            "reused; add it with a new node_id"
        )
    draft.put[node_id] = _moved(
        MemberRecord(node_id, change.role, priority=priority), addresses, change.peer_urls
    )


def _moved(member: MemberRecord, addresses: Iterable[str], *peer_urls: str) -> MemberRecord:
    """Returns the member at these addresses, with the first list of `peer_urls` that names its peer
    address. So a member that moves loses its old URLs."""
    member = member.at(addresses)
    try:
        fitting = next((urls for urls in peer_urls if names_address(urls, member.peer)), "")
    except BadAddress as error:
        raise invalid_change(f"node {member.node_id}: {error}") from None
    return replace(member, peer_urls=fitting)


def _enroll(draft: Draft, change: Enrollment) -> None:
    """Reserves a member ID for an empty data directory. The node joins afterwards, as a learner.

    The earlier directory of the member leaves the configuration first. Its votes and its
    acknowledgements must not be counted for the new one."""
    node_id = change.node_id
    _check_applicant(draft.membership, change)
    if draft.is_active(node_id):
        if node_id not in draft.gone:
            raise ChangeDenied(
                f"metastore: node {node_id} is registered with another data directory and was "
                "recently active. This node will replace it if it remains unreachable"
            )
        draft.do(ChangeType.REMOVE, node_id)
    listed = draft.membership.get(node_id) or MemberRecord(node_id, change.role)
    moved = _moved(listed, addresses_in(change), listed.peer_urls)
    draft.put[node_id] = replace(moved, directory_id=change.directory_id)


def _check_applicant(membership: Membership, change: Enrollment | JoinRequest) -> None:
    node_id = change.node_id
    if change.directory_id == 0:
        raise invalid_change("0 is not a valid data directory id")
    # The sole node of a folder has no address until a setting asks for the network.
    if any(addresses_in(change)) or membership.active_ids != {node_id}:
        check_addresses(node_id, addresses_in(change))
    if node_id in membership.removed:
        raise denied(
            Reason.REMOVED,
            f"the id {node_id} cannot be reused; start it with a new data_dir and without node_id",
        )


def _join(draft: Draft, change: JoinRequest) -> None:
    node_id = change.node_id
    if change.bootstrap is not None:
        _check_bootstrap(draft.membership, node_id, BootstrapId(*change.bootstrap))
    _check_applicant(draft.membership, change)
    check_client_urls(node_id, change.client_urls)
    listed = draft.membership.get(node_id) or MemberRecord(node_id, change.role)
    is_taken = listed.directory_id or draft.is_active(node_id)
    if is_taken and not names_directory(listed.directory_id, change.directory_id):
        raise denied(
            Reason.LOST_DATA,
            f"node {node_id} is now registered with another data directory. Check "
            "this node's data_dir setting. If that directory is lost, start this node with a "
            "new data_dir",
        )
    if listed.directory_id and draft.is_active(node_id):
        # The node has the registered data directory, so its new addresses are accepted. If another
        # member is still listed with one of them, that member has also moved and will register
        # again. Otherwise, two members that exchanged their addresses could never register.
        draft.verified.add(node_id)
    new = replace(
        # As in etcd, the URLs of `member add` and `member update` outrank the flags of the node.
        _moved(listed, addresses_in(change), listed.peer_urls, change.peer_urls),
        directory_id=change.directory_id,
        name=change.name,
        client_urls=change.client_urls,
        version_max=change.version_max,
    )
    _check_version(draft, new)
    if not draft.is_active(node_id):
        draft.do(ChangeType.ADD_LEARNER, node_id)
        draft.put[node_id] = new
    elif new != listed:
        draft.put[node_id] = new


def _check_version(draft: Draft, member: MemberRecord) -> None:
    """Refuses a new member of an earlier release, which would stop the writes of clients that
    already use later operations. An existing member may return to an earlier release."""
    if member.version_max < FIRST_VERSION:
        raise invalid_change("0 is not a valid cluster version")
    version = draft.membership.cluster_version
    if member.version_max < version and not draft.is_active(member.node_id):
        raise ChangeDenied(
            f"metastore: the cluster is at version {version}, but node {member.node_id} runs a "
            f"release that supports only version {member.version_max}; install the same release "
            "as on the other nodes, and restart the node"
        )


def _check_bootstrap(membership: Membership, node_id: int, bootstrap: BootstrapId) -> None:
    """Refuses a node whose log comes from another bootstrap of the cluster.

    The bootstrap is checked first. If the node belongs to another cluster of the same name, this
    cluster's member list says nothing about the node's data or its removal. But `recover` gives the
    cluster a new bootstrap, too. The members that it removes must stop."""
    is_removed = node_id in membership.removed
    fits = membership.bootstrap.fits(bootstrap)
    if not fits and membership.recovered_from:
        old_origin, *last_entry = membership.recovered_from
        if bootstrap.origin == old_origin:
            raise ChangeDenied(Reason.REMOVED.message, Reason.REMOVED, *last_entry)
        if is_removed:
            # The node's log is not from the cluster that was last recovered, so there is no last
            # entry to compare it with. Send zeros instead.
            raise ChangeDenied(Reason.REMOVED.message, Reason.REMOVED, 0, 0)
    if not fits:
        raise denied(
            Reason.OTHER_BOOTSTRAP,
            "it was first started without the other members, or with a "
            "different member list. The two logs cannot be merged. To keep the data of the "
            f"running cluster, start node {node_id} with a new data_dir. To keep the data of "
            f"node {node_id}, start the other nodes with a new data_dir instead. If the nodes "
            "were restored with different member lists, restore all of them again with the same "
            "list",
        )


def _promote(draft: Draft, change: Promote) -> None:
    node_id = change.node_id
    member = draft.member(node_id)
    if node_id in draft.voters:
        return
    if not draft.is_active(node_id):
        raise ChangeDenied(
            f"metastore: node {node_id} has not joined yet; start it with a new data_dir, "
            "and promote it when it has caught up"
        )
    if not draft.is_caught_up(node_id):
        raise ChangeDenied(
            f"metastore: node {node_id} has not caught up with the log yet; check that it is "
            "running and reachable, and try again later",
            is_temporary=True,
        )
    draft.do(ChangeType.ADD_VOTER, node_id)
    if not member.votes:
        draft.put[node_id] = replace(member, role=Role.VOTER.value)


def _remove(draft: Draft, change: Remove) -> None:
    node_id = change.node_id
    if node_id in draft.membership.removed:
        return
    draft.member(node_id)
    draft.removed.append(node_id)
    if draft.is_active(node_id):
        draft.do(ChangeType.REMOVE, node_id)


def _update(draft: Draft, change: MemberUpdate) -> None:
    member, given = draft.member(change.node_id), addresses_in(change)
    addresses = [new or present for new, present in zip(given, member.addresses, strict=True)]
    changed = _moved(member, addresses, change.peer_urls, member.peer_urls)
    if change.priority is not None:
        check_priority(change.priority)
        changed = replace(changed, priority=change.priority)
    if changed != member:
        check_addresses(change.node_id, filter(None, given))
        draft.put[change.node_id] = changed


_RULES: dict[type[MemberChange], Callable[..., None]] = {
    Announcement: _add,
    Enrollment: _enroll,
    JoinRequest: _join,
    Promote: _promote,
    Remove: _remove,
    MemberUpdate: _update,
}


# Checks for all kinds of changes


def check_addresses(node_id: int, addresses: Iterable[str]) -> None:
    """Raises ChangeDenied if other nodes cannot connect to one of the addresses."""
    for address in addresses:
        try:
            if parse_connect_address(address).is_wildcard:
                raise BadAddress(f"address {address!r} is a wildcard for all interfaces")
        except BadAddress as error:
            advice = "use an address that the other nodes can reach"
            raise invalid_change(f"node {node_id}: {error}; {advice}") from None


def check_client_urls(node_id: int, text: str) -> None:
    """Raises ChangeDenied if etcd clients cannot parse the URLs. Does not check whether a server
    listens there."""
    try:
        split_urls(text)
    except BadAddress as error:
        raise invalid_change(f"node {node_id}: {error}; correct etcd_advertise") from None


def check_priority(priority: int) -> None:
    if not 0 <= priority <= PRIORITY_MAX:
        raise invalid_change(
            f"{priority} is not a valid priority; choose a value from 0 to {PRIORITY_MAX}"
        )


def check_unique_addresses(draft: Draft) -> None:
    """Raises ChangeDenied if an address would be used twice, or if there would be too many
    members."""
    members = draft.members_after()
    if len(members) > MEMBERS_MAX:
        raise ChangeDenied(
            f"metastore: a cluster can have at most {MEMBERS_MAX} members; remove one first",
            Reason.TOO_MANY_MEMBERS,
        )
    for record in draft.put.values():
        if any(record.addresses) and len(set(record.addresses)) < len(record.addresses):
            raise invalid_change(
                f"node {record.node_id} uses the same address for two sockets; give each socket "
                "its own address"
            )
        if record.node_id not in draft.verified:
            _check_addresses_of(record, members.values())


def _check_addresses_of(record: MemberRecord, members: Iterable[MemberRecord]) -> None:
    for other in members:
        if other.node_id == record.node_id:
            continue
        for address in record.addresses:
            if address in other.addresses:
                raise ChangeDenied(
                    f"metastore: {address} is an address of node {other.node_id}; give node "
                    f"{record.node_id} another address, or update or remove node {other.node_id} "
                    "first",
                    Reason.PEER_IN_USE if address == record.peer else Reason.NOT_POSSIBLE,
                )


def check_voters(draft: Draft, alive: Collection[int], *, is_forced: bool) -> None:
    """Raises ChangeDenied if the cluster could not continue with the new voters.

    `alive` contains the ids of the running members. `is_forced` allows changes that are only risky.
    A change after which no cluster could work is always refused."""
    voters = frozenset(draft.voters)
    old_voters = frozenset(draft.membership.configuration.voters)
    if voters == old_voters:
        return
    if not voters:
        raise ChangeDenied(
            "metastore: no voter would be left in the cluster; add another node and wait until it "
            "is a voter, or stop the nodes to shut the cluster down"
        )
    if is_forced:
        return
    # In a joint configuration, the old voters also need a quorum.
    for half in (old_voters, voters) if draft.is_joint else (voters,):
        missing = half.difference(alive)
        if len(half) - len(missing) < len(half) // 2 + 1:
            raise denied(Reason.WOULD_LOSE_QUORUM, _lost_quorum(half, missing), is_temporary=True)


def _lost_quorum(voters: Collection[int], missing: Collection[int]) -> str:
    count = len(voters) - len(missing)
    answers = {0: "none is reachable", 1: "only one is reachable"}.get(
        count, f"only {count} are reachable"
    )
    return (
        f"of the voters {_id_list(voters)}, {answers}; missing: "
        f"{_id_list(missing)}. Start them first, or retry with --force"
    )


def _id_list(ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(ids)))

"""Drafts a change of the members, and checks its addresses, limits, and especially its voters.

planning.py fills in a draft and calls the checks. Nothing here has side effects.
"""

from collections.abc import Callable, Collection, Iterable

from metastore.base.quick_dataclass import quick_dataclass
from metastore.node.member_record import MemberRecord, Membership, encode_edits
from metastore.node.raft.model import Change, ChangeType, ConfigurationChange, Transition
from metastore.node.settings.values import MEMBERS_MAX
from metastore.transport.addresses import parse_connect_address, split_urls
from metastore.transport.errors import BadAddress
from metastore.transport.protocol import schema
from metastore.transport.protocol.member_ops import (
    NO_SUCH_MEMBER,
    PRIORITY_MAX,
    WOULD_LOSE_QUORUM,
    Role,
)
from metastore.transport.protocol.schema import Code


@quick_dataclass(frozen=True, slots=True)
class ChangePlan:
    """A change to propose. `leaves` contains the members that the change removes from the
    configuration. If the leader is one of them, it must first transfer its leadership."""

    change: ConfigurationChange
    leaves: frozenset[int] = frozenset()


class ChangeDenied(Exception):
    """Raised if a request must change nothing. The message contains the operator's next step.

    `is_temporary` is True if the reason can disappear, for example when another member starts. A
    new leader then asks the client to try again, because it knows little about the others yet."""

    def __init__(
        self, message: str, code: Code = Code.FAILED_PRECONDITION, *, is_temporary: bool = False
    ) -> None:
        super().__init__(message)
        self.message = message
        self.code = code
        self.is_temporary = is_temporary

    def encode(self) -> bytes:
        """Returns the results of the request."""
        return schema.encode_results([(int(self.code), self.message)])


def invalid_change(problem: str) -> ChangeDenied:
    return ChangeDenied(f"metastore: {problem}", Code.INVALID_ARGUMENT)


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
        self.is_replacement = False  # the removed voter has no data any more, and comes back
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
            advice = "it was removed and cannot come back" if is_removed else "see `member list`"
            raise ChangeDenied(f"{NO_SUCH_MEMBER}: {node_id}; {advice}", Code.NOT_FOUND)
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

    def finish(self) -> ChangePlan | None:
        """Returns None if the change is already in effect."""
        changed_ids = [*self.put, *self.removed]
        if not self._raft_changes and not changed_ids:
            return None
        # If only the member list changes, the Raft configuration gets a change without effect.
        changes = tuple(self._raft_changes) or (Change(ChangeType.UPDATE, changed_ids[0]),)
        transition = Transition.JOINT_IMPLICIT if self.is_joint else Transition.AUTO
        context = encode_edits(self.put.values(), self.removed)
        leaves = [change.node_id for change in changes if change.type is ChangeType.REMOVE]
        return ChangePlan(ConfigurationChange(changes, transition, context), frozenset(leaves))


def check_addresses(node_id: int, addresses: Iterable[str]) -> None:
    """Raises ChangeDenied if other nodes cannot connect to one of the addresses."""
    for address in addresses:
        try:
            if parse_connect_address(address).is_wildcard:
                raise BadAddress(f"address {address!r} means all interfaces")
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
        raise invalid_change(f"{priority} is not a priority; choose one from 0 to {PRIORITY_MAX}")


def check_places(draft: Draft) -> None:
    """Raises ChangeDenied if an address would be used twice, or if there would be too many
    members."""
    members = draft.members_after()
    if len(members) > MEMBERS_MAX:
        raise ChangeDenied(
            f"metastore: a cluster has at most {MEMBERS_MAX} members; remove one first",
            Code.RESOURCE_EXHAUSTED,
        )
    for record in draft.put.values():
        if len(set(record.addresses)) < len(record.addresses):
            raise invalid_change(
                f"node {record.node_id} has one address for two sockets; give each socket its own"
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
                    f"{record.node_id} another one, or update or remove node {other.node_id} first"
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
            "votes, or stop the nodes to end the cluster"
        )
    _check_witnesses(draft, voters, old_voters, is_forced=is_forced or draft.is_replacement)
    if is_forced:
        return
    # In a joint configuration, the old voters also need a quorum.
    for half in (old_voters, voters) if draft.is_joint else (voters,):
        missing = half.difference(alive)
        if len(half) - len(missing) < len(half) // 2 + 1:
            raise ChangeDenied(_lost_quorum(half, missing), is_temporary=True)


def _check_witnesses(
    draft: Draft, voters: frozenset[int], old_voters: frozenset[int], *, is_forced: bool
) -> None:
    members = draft.members_after().values()
    witnesses = voters & {m.node_id for m in members if m.role == Role.WITNESS}
    if witnesses == voters:
        raise ChangeDenied(
            f"metastore: only witnesses would vote ({_id_list(voters)}), and they hold no data; "
            "add a voter first"
        )
    old_witnesses = {m.node_id for m in draft.membership.members if m.role == Role.WITNESS}
    excess, old_excess = (
        2 * len(witnesses) - len(voters),
        2 * len(old_witnesses & old_voters) - len(old_voters),
    )
    # A cluster can be bootstrapped with too many witnesses. Changes that do not make this worse are
    # allowed.
    if excess > max(0, old_excess) and not is_forced:
        raise ChangeDenied(
            f"metastore: witnesses would be the majority ({_id_list(witnesses)} of the voters "
            f"{_id_list(voters)}), and what they acknowledge may be on one node alone; add a voter "
            "first, or repeat with --force"
        )


def _lost_quorum(voters: Collection[int], missing: Collection[int]) -> str:
    count = len(voters) - len(missing)
    answers = {0: "none answers", 1: "only 1 answers"}.get(count, f"only {count} answer")
    return (
        f"{WOULD_LOSE_QUORUM}: of the voters {_id_list(voters)} {answers}; missing: "
        f"{_id_list(missing)}. Start them first, or repeat with --force"
    )


def _id_list(ids: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(ids)))

"""Plans a requested change of the members: a change for the log, a refusal, or nothing to do.

This module has the rules for each kind of change, and no side effects. Its input is the member list
and what the leader knows about the other members. drafts.py has the checks for all changes.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any

from metastore.node.member_record import MemberRecord, Membership
from metastore.node.membership.drafts import (
    Draft,
    Nothing,
    Plan,
    Refusal,
    Refused,
    check_addresses,
    check_client_urls,
    check_places,
    check_priority,
    check_voters,
    peer_urls_for,
)
from metastore.node.raft.model import ChangeType
from metastore.node.settings.values import NODE_ID_MAX
from metastore.transport.peers.peer_handshake import BootstrapId
from metastore.transport.protocol.member_ops import (
    LOST_DATA,
    OTHER_BOOTSTRAP,
    RECOVERED_AT,
    REMOVED,
    Change,
    ChangeKind,
    Role,
)
from metastore.transport.protocol.schema import Code
from metastore.transport.protocol.versions import FIRST_VERSION

__all__ = ["Nothing", "Plan", "Refused", "plan"]

_JOIN_VALUES = 8  # after the role: four addresses, the data directory, the name, two lists of URLs


def plan(
    membership: Membership,
    changes: Sequence[Change],
    *,
    own_id: int,
    alive: Collection[int],
    is_caught_up: Callable[[int], bool],
    gone: Collection[int] = (),
    is_forced: bool = False,
) -> Plan | Refused | Nothing:
    """Plans all `changes` as one change, or refuses all of them.

    member_ops.py decodes the `changes`. The current configuration must not be joint. `own_id` is
    the id of this leader. `alive` contains the members that sent a message within an election
    timeout, and `gone` those that have been silent for so long that another directory may take
    their place. `is_forced` allows changes that are risky while members are down. A change after
    which no cluster could work is always refused."""
    draft = Draft(membership, is_caught_up, gone)
    try:
        _check_ids(changes)
        for kind, node_id, *fields in changes:
            _RULES[kind](draft, node_id, *fields)
        check_places(draft)
        check_voters(draft, set(alive) | {own_id}, is_forced=is_forced)
    except Refusal as refusal:
        return refusal.refused
    return draft.finish()


def _check_ids(changes: Sequence[Change]) -> None:
    ids = [change[1] for change in changes]
    for node_id in ids:
        if not 1 <= node_id <= NODE_ID_MAX:
            raise Refusal(
                f"metastore: {node_id} is not a node id; take one from 1 to {NODE_ID_MAX}",
                Code.INVALID_ARGUMENT,
            )
        if ids.count(node_id) > 1:
            raise Refusal(
                f"metastore: node {node_id} is listed twice; make its changes one after the other",
                Code.INVALID_ARGUMENT,
            )


def _add(draft: Draft, node_id: int, role: str, *values: Any) -> None:
    """Announces a node. The node becomes part of the Raft configuration when it joins."""
    *addresses, priority, peer_urls = values
    check_addresses(node_id, addresses)
    check_priority(priority)
    listed = draft.membership.get(node_id)
    if listed is not None:
        if (listed.role, listed.addresses, listed.priority) == (role, tuple(addresses), priority):
            return
        raise Refusal(
            f"metastore: node {node_id} is a member already, as something else; see `metastore "
            f"member list`, and change it with `metastore member update {node_id}`"
        )
    if node_id in draft.membership.removed:
        raise Refusal(
            f"metastore: node {node_id} was removed from the cluster, and its id cannot come back; "
            "add it with a new node_id"
        )
    peer, client, status, snapshot = addresses
    added = MemberRecord(node_id, role, peer, client, status, snapshot, 0, priority)
    draft.put[node_id] = replace(added, peer_urls=peer_urls_for(node_id, peer, peer_urls))


def _enroll(draft: Draft, node_id: int, role: str, *values: Any) -> None:
    """Reserves a place for an empty data directory. The node joins afterwards, as a learner.

    The earlier directory of the member leaves the configuration first. Its votes and its
    acknowledgements must not be counted for the new one."""
    peer, client, status, snapshot, directory_id, *_ = values
    _check_applicant(draft.membership, node_id, (peer, client, status, snapshot), directory_id)
    if draft.is_active(node_id):
        if node_id not in draft.gone:
            raise Refusal(
                f"metastore: node {node_id} has another data directory, and has answered recently. "
                "This node takes its place if it stays silent"
            )
        draft.do(ChangeType.REMOVE, node_id)
        draft.is_replacement = True
    listed = draft.membership.get(node_id) or MemberRecord(node_id, role, "", "", "", "")
    draft.put[node_id] = replace(
        listed,
        peer=peer,
        client=client,
        status=status,
        snapshot=snapshot,
        directory_id=directory_id,
        peer_urls=peer_urls_for(node_id, peer, listed.peer_urls),
    )


def _check_applicant(
    membership: Membership, node_id: int, addresses: Sequence[str], directory_id: int
) -> None:
    if directory_id == 0:
        raise Refusal("metastore: 0 names no data directory", Code.INVALID_ARGUMENT)
    check_addresses(node_id, addresses)
    if node_id in membership.removed:
        raise Refusal(
            f"{REMOVED}; the id {node_id} cannot come back: start it with an empty data_dir and "
            "without node_id"
        )


def _join(draft: Draft, node_id: int, role: str, *values: Any) -> None:
    """Registers a node. Every node sends this request at each start."""
    *addresses, directory_id, name, client_urls, peer_urls = values[:_JOIN_VALUES]
    (version_max,) = values[_JOIN_VALUES:] or (FIRST_VERSION,)
    peer, client, status, snapshot = addresses
    listed = draft.membership.get(node_id)
    _check_applicant(draft.membership, node_id, addresses, directory_id)
    check_client_urls(node_id, client_urls)
    if listed is None:
        listed = MemberRecord(node_id, role, peer, client, status, snapshot)
    elif listed.directory_id not in (0, directory_id):
        raise Refusal(
            f"{LOST_DATA}: another data directory has taken the place of node {node_id}. Check "
            "the setting data_dir of this node. If that directory is lost, start this node with an "
            "empty data_dir"
        )
    elif listed.directory_id and draft.is_active(node_id):
        # The node has the registered data directory, so its new addresses are accepted. If another
        # member is still listed with one of them, that member has also moved and will register
        # again. Otherwise, two members that exchanged their addresses could never register.
        draft.verified.add(node_id)
    new = replace(
        listed,
        peer=peer,
        client=client,
        status=status,
        snapshot=snapshot,
        directory_id=directory_id,
        name=name,
        client_urls=client_urls,
        # As in etcd, the URLs of `member add` and `member update` outrank the flags of the node.
        peer_urls=peer_urls_for(node_id, peer, listed.peer_urls, peer_urls),
        version_max=version_max,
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
        raise Refusal("metastore: 0 is no cluster version", Code.INVALID_ARGUMENT)
    version = draft.membership.cluster_version
    if member.version_max < version and not draft.is_active(member.node_id):
        raise Refusal(
            f"metastore: the cluster has version {version}, but the release of node "
            f"{member.node_id} supports only version {member.version_max}; install the release of "
            "the other nodes, and start the node again"
        )


def _join_with_log(draft: Draft, node_id: int, role: str, *values: Any) -> None:
    """Registers a node that already has a log. Refuses the node if its log comes from another
    bootstrap of the cluster.

    The bootstrap is checked before the data directory. If the node belongs to another cluster of
    the same name, the member list of this cluster says nothing about the node's data. But `recover`
    gives the cluster a new bootstrap, too. The members that it removes must stop."""
    origin, seal, *version_max = values[_JOIN_VALUES:]
    membership = draft.membership
    is_removed, fits = (
        node_id in membership.removed,
        membership.bootstrap.fits(BootstrapId(origin, seal)),
    )
    if not fits and membership.recovered_from:
        old_origin, *last_entry = membership.recovered_from
        if origin == old_origin:
            raise Refusal(RECOVERED_AT.format(*last_entry))
        if is_removed:  # before an earlier recovery, so the logs cannot be compared
            raise Refusal(RECOVERED_AT.format(0, 0))
    if not is_removed and not fits:
        raise Refusal(
            f"{OTHER_BOOTSTRAP}: its first start was without the other members, or its settings "
            "listed other ones. The two logs cannot be joined. To keep the data of the cluster "
            f"that answers, start node {node_id} with an empty data_dir. To keep the data of node "
            f"{node_id}, do so with the other nodes. If the nodes were restored with different "
            "members, restore all of them again with the same members"
        )
    _join(draft, node_id, role, *values[:_JOIN_VALUES], *version_max)


def _promote(draft: Draft, node_id: int) -> None:
    member = draft.member(node_id)
    if node_id in draft.voters:
        return
    if not draft.is_active(node_id):
        raise Refusal(
            f"metastore: node {node_id} has not come yet; start it with an empty data_dir, "
            "and promote it when it has caught up"
        )
    if not draft.is_caught_up(node_id):
        raise Refusal(
            f"metastore: node {node_id} has not caught up with the log yet; see that it runs and "
            "is reached, and promote it again later",
            may_pass=True,
        )
    draft.do(ChangeType.ADD_VOTER, node_id)
    if not member.votes:
        draft.put[node_id] = replace(member, role=Role.VOTER.value)


def _remove(draft: Draft, node_id: int) -> None:
    if node_id in draft.membership.removed:
        return
    draft.member(node_id)
    draft.removed.append(node_id)
    if draft.is_active(node_id):
        draft.do(ChangeType.REMOVE, node_id)


def _update(draft: Draft, node_id: int, *values: Any) -> None:
    *addresses, priority, peer_urls = values
    member = draft.member(node_id)
    new_addresses = [
        given or present for given, present in zip(addresses, member.addresses, strict=True)
    ]
    peer, client, status, snapshot = new_addresses
    new_priority = member.priority if priority is None else priority
    check_priority(new_priority)
    changed = replace(
        member,
        peer=peer,
        client=client,
        status=status,
        snapshot=snapshot,
        priority=new_priority,
        peer_urls=peer_urls_for(node_id, peer, peer_urls, member.peer_urls),
    )
    if changed != member:
        check_addresses(node_id, filter(None, addresses))
        draft.put[node_id] = changed


_RULES: dict[int, Callable[..., None]] = {
    ChangeKind.ADD: _add,
    ChangeKind.ENROLL: _enroll,
    ChangeKind.JOIN: _join,
    ChangeKind.JOIN_WITH_LOG: _join_with_log,
    ChangeKind.PROMOTE: _promote,
    ChangeKind.REMOVE: _remove,
    ChangeKind.UPDATE: _update,
}

"""Classifies the sender of a JoinRequest, before planning.py checks the request itself.

Copies of a data directory have the same IDs, and restores of one backup have the same origin. These
functions keep such nodes from changing the member list. They have no side effects.
docs/internals/membership.md#bootstrap defines bootstrap, origin and seal.
"""

from enum import Enum, auto

from metastore.node.member_record import Membership
from metastore.transport.peers.peer_header import NO_BOOTSTRAP
from metastore.transport.protocol.member_ops import JoinRequest


class Registrant(Enum):
    """The sender of a JoinRequest."""

    LEADER = auto()  # the leader itself
    COPY_OF_LEADER = auto()  # a process with a copy of the leader's directory, at another address
    ENROLLED_ELSEWHERE = auto()  # a node with this cluster's origin, but with no ID from this log
    ORDINARY = auto()  # any other node, which planning.py accepts or refuses


def identify(
    join: JoinRequest, membership: Membership, leader_id: int, leader_peer: str
) -> Registrant:
    """Classifies the sender. `leader_peer` is the leader's address, which may not be listed yet."""
    listed = membership.get(join.node_id)
    if listed and listed.node_id == leader_id and listed.directory_id == join.directory_id:
        if join.peer == leader_peer:
            return Registrant.LEADER
        if join.peer != listed.peer:
            return Registrant.COPY_OF_LEADER
    if _is_from_another_restore(join, membership) or _is_enrolled_by_a_copy(join, membership):
        return Registrant.ENROLLED_ELSEWHERE
    return Registrant.ORDINARY


def _is_from_another_restore(join: JoinRequest, membership: Membership) -> bool:
    """Returns whether the node has a seal although this log has none yet.

    The node may come from an earlier restore of the same backup. If it gave this log its first
    seal, both clusters would have the node's directory as their seal."""
    origin, seal = join.bootstrap or NO_BOOTSTRAP
    return seal != 0 and membership.bootstrap == (origin, 0)


def _is_enrolled_by_a_copy(join: JoinRequest, membership: Membership) -> bool:
    """Returns whether the node has this log's bootstrap, although this log has not enrolled it.

    Copies of a sole member keep the same seal if they were made while an enrolled node had not
    joined. Each copy can then enroll further nodes."""
    if join.bootstrap != membership.bootstrap:
        return False
    if join.node_id in membership.removed:
        return False  # planning.py tells the node that it was removed
    listed = membership.get(join.node_id)
    if listed is None:
        return True
    is_only_announced = not listed.directory_id and join.node_id not in membership.active_ids
    return is_only_announced

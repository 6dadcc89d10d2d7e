"""Determines which members store data, and adds the member list to the digest of a state.

checker.py uses this module, which has no side effects.
"""

import hashlib

import msgpack

from metastore.engines.snapshots.digests import DIGEST_BYTES, UNREADABLE, Digest
from metastore.node.membership.member_record import Membership, RecordDamaged
from metastore.transport.protocol.member_ops import Role


def replicas_of(membership: Membership) -> tuple[dict[int, int], frozenset[int]]:
    """Returns the data directory of every member with data, and the ids of the voters among these
    members."""
    active = membership.active_ids
    replicas = {
        member.node_id: member.directory_id
        for member in membership.members
        if member.node_id in active and member.role != Role.WITNESS
    }
    return replicas, membership.voter_ids & frozenset(replicas)


def with_members(digest: Digest) -> bytes:
    """Returns a digest of the state and of the member list as of the same entry. Returns UNREADABLE
    if the state or the list cannot be read.

    The digest contains only those parts of the list that log entries alone determine. The addresses
    and names of initial members come from the settings of each node."""
    try:
        record = Membership.decode(digest.applied.configuration)
    except RecordDamaged:
        return UNREADABLE
    if digest.value == UNREADABLE:
        return UNREADABLE
    state = record.configuration
    lists = (state.voters, state.voters_outgoing, state.learners, state.learners_next)
    members = [(m.node_id, m.role, m.directory_id, m.priority) for m in record.members]
    fields = (*lists, state.auto_leave, members, record.removed, record.leaving, record.index)
    packed: bytes = msgpack.packb((digest.value, *fields))
    return hashlib.blake2b(packed, digest_size=DIGEST_BYTES).digest()

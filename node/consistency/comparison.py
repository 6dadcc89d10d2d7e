"""Decides from the digests which replicas have the correct data.

This is the lowest module of node/consistency, without side effects. A digest is considered correct
if more than half of the voters have it. Learners are compared, but do not count for the majority.
Digests of different formats cannot be compared. A replica that cannot read its own state is always
wrong.
"""

import hashlib
from collections import Counter
from collections.abc import Collection, Mapping
from enum import StrEnum

import msgpack
from msgspec import Struct

from metastore.engines.snapshots.digests import DIGEST_BYTES, UNREADABLE, Digest
from metastore.node.member_record import Membership, RecordDamaged


class Agreement(StrEnum):
    AGREES = "agrees"
    DIFFERS = "differs"
    SILENT = "silent"  # the replica has not replied
    UNDECIDED = "undecided"  # the replica has replied, but no digest has a majority yet
    # The replica's digest format differs, so no comparison is possible.
    OTHER_FORMAT = "other format"


class ReplicaDigest(Struct, frozen=True):
    """The digest that one replica sent."""

    format: int
    value: bytes

    @property
    def is_readable(self) -> bool:
        return self.value != UNREADABLE


class ReplicaComparison:
    """Compares the states as of one log entry, the ComputeDigest at (`index`, `term`). `replicas`
    contains the data directory of each member. `voters` contains the ids of the voters."""

    def __init__(
        self, index: int, term: int, replicas: Mapping[int, int], voters: Collection[int]
    ) -> None:
        self.index = index
        self.term = term
        self.replicas = dict(replicas)
        self._voters = frozenset(voters) & frozenset(replicas)
        self._answers: dict[int, ReplicaDigest] = {}

    def add(self, node_id: int, answer: ReplicaDigest) -> bool:
        """Adds a digest. Returns False if the node is not one of the replicas or has already
        reported."""
        if node_id not in self.replicas or node_id in self._answers:
            return False
        self._answers[node_id] = answer
        return True

    def has_all(self, node_ids: Collection[int]) -> bool:
        """Returns whether all replicas among `node_ids` have reported."""
        return all(node_id in self._answers for node_id in self.replicas if node_id in node_ids)

    @property
    def is_complete(self) -> bool:
        return self.has_all(self.replicas)

    def right_or_none(self) -> ReplicaDigest | None:
        """Returns the digest that more than half of the voters sent, or None if there is none."""
        counted = Counter(
            self._answers[node_id] for node_id in sorted(self._voters & self._answers.keys())
        )
        for answer, count in counted.items():
            if answer.is_readable and count * 2 > len(self._voters):
                return answer
        return None

    def divergent(self) -> list[int]:
        """Returns the node ids of the replicas that are certainly wrong, in ascending order."""
        return [node for node in sorted(self._answers) if self.verdict(node) is Agreement.DIFFERS]

    @property
    def is_split(self) -> bool:
        """Returns whether voters differ and no digest has a majority (yet). At least one voter is
        wrong then."""
        if self.right_or_none() is not None:
            return False
        return any(len(values) > 1 for values in self._values_by_format().values())

    @property
    def has_no_majority(self) -> bool:
        """Returns whether voters differ and the missing digests cannot produce a majority."""
        missing = len(self._voters - self._answers.keys())
        values = self._values_by_format().values()
        best = max((max(counted.values()) for counted in values), default=0)
        return self.is_split and (best + missing) * 2 <= len(self._voters)

    def verdict(self, node_id: int) -> Agreement:
        answer, right = self._answers.get(node_id), self.right_or_none()
        if answer is None:
            return Agreement.SILENT
        if not answer.is_readable:
            return Agreement.DIFFERS
        if right is None:
            return Agreement.UNDECIDED
        if answer.format != right.format:
            return Agreement.OTHER_FORMAT
        return Agreement.AGREES if answer == right else Agreement.DIFFERS

    def rows(self) -> list[tuple[int, str, bytes]]:
        """Returns (node id, verdict, digest) of every replica, in ascending order."""
        no_reply = ReplicaDigest(0, b"")
        return [
            (node_id, self.verdict(node_id).value, self._answers.get(node_id, no_reply).value)
            for node_id in sorted(self.replicas)
        ]

    def _values_by_format(self) -> dict[int, Counter[bytes]]:
        by_format: dict[int, Counter[bytes]] = {}
        for node_id in sorted(self._voters & self._answers.keys()):
            answer = self._answers[node_id]
            if answer.is_readable:
                by_format.setdefault(answer.format, Counter())[answer.value] += 1
        return by_format


def replicas_of(membership: Membership) -> tuple[dict[int, int], frozenset[int]]:
    """Returns the data directory of every active member, and the ids of the voters among them."""
    active = membership.active_ids
    replicas = {
        member.node_id: member.directory_id
        for member in membership.members
        if member.node_id in active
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

"""Linearizable reads that wait until a quorum confirms the leader (§6.4 of the dissertation).

This module only stores data for one term of a leader and sends no messages.
"""

from collections import deque

from msgspec import Struct

from metastore.node.raft.messages import ReadIndex


class PendingRead(Struct, frozen=True):
    sequence: int
    read_index: int  # the commit index when the read was added to `ReadQueue.pending`
    request: ReadIndex


class ReadQueue:
    """Pending reads in the order in which the leader received them.

    `sequence` numbers both the reads and the rounds of heartbeats. Heartbeats contain the newest
    number, and followers return it. A returned number also confirms all lower numbers."""

    __slots__ = ("acknowledged", "parked", "pending", "sequence")

    def __init__(self) -> None:
        self.sequence = 0
        self.pending: deque[PendingRead] = deque()
        self.acknowledged: dict[int, int] = {}  # node ID -> highest acknowledged sequence number
        self.parked: list[ReadIndex] = []  # reads that wait for the term's first commit

    @property
    def sequence_to_confirm(self) -> int:
        """Returns the newest number for the next heartbeats, or 0 if nothing is pending."""
        return self.sequence if self.pending else 0

    def add(self, read_index: int, request: ReadIndex) -> None:
        self.sequence += 1
        self.pending.append(PendingRead(self.sequence, read_index, request))

    def acknowledge(self, node: int, sequence: int) -> bool:
        """Records that `node` returned `sequence` in a heartbeat reply.

        Returns False if the node has already returned this or a higher number."""
        if sequence <= self.acknowledged.get(node, 0):
            return False
        self.acknowledged[node] = sequence
        return True

    def confirm(self, sequence: int) -> list[PendingRead]:
        """Removes and returns the reads that are confirmed once a quorum has returned
        `sequence`."""
        released: list[PendingRead] = []
        while self.pending and self.pending[0].sequence <= sequence:
            released.append(self.pending.popleft())
        return released

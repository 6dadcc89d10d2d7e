"""Linearizable reads that wait until a quorum confirms the leader, and the leader's lease (§6.4 of
the dissertation).

This module only stores data for one term of a leader and sends no messages.
"""

from collections import deque

from msgspec import Struct

from metastore.node.raft.messages import ReadIndex
from metastore.node.raft.model import NO_LIMIT

# Maximum number of unconfirmed heartbeat rounds to store. If older rounds are discarded, the lease
# can only become shorter.
ROUNDS_MAX = 64


class PendingRead(Struct, frozen=True):
    sequence: int
    read_index: int  # the commit index when the leader received the read
    request: ReadIndex


class ReadQueue:
    """Pending reads in the order in which the leader received them.

    `sequence` numbers both the reads and the rounds of heartbeats. Heartbeats contain the newest
    number, and followers return it. A returned number also confirms all lower numbers."""

    __slots__ = (
        "_rounds",
        "acknowledged",
        "lease_tick",
        "parked",
        "pending",
        "promise_ms",
        "sequence",
    )

    def __init__(self, lease_tick: int) -> None:
        # The lease is measured from this tick. At this tick or later, a quorum promised to elect no
        # other leader for at least `promise_ms`.
        self.lease_tick = lease_tick
        self.promise_ms = NO_LIMIT  # the shortest promise of any follower in this term
        self._rounds: deque[tuple[int, int]] = deque(maxlen=ROUNDS_MAX)  # (sequence, tick)
        self.sequence = 0
        self.pending: deque[PendingRead] = deque()
        self.acknowledged: dict[int, int] = {}  # node id -> highest returned sequence
        self.parked: list[ReadIndex] = []  # received before the first commit of the term

    @property
    def sequence_to_confirm(self) -> int:
        """Returns the newest number for the next heartbeats, or 0 if nothing is pending."""
        return self.sequence if self.is_waiting else 0

    @property
    def is_waiting(self) -> bool:
        return bool(self.pending or self._rounds)

    @property
    def asks_for_promise(self) -> bool:
        """Returns whether the next heartbeats must ask for a promise. The reply to any heartbeat
        confirms all earlier rounds, so they must while a round is unconfirmed."""
        return bool(self._rounds)

    def end_lease(self) -> None:
        """Ends the lease until a quorum replies to a heartbeat round that begins after this call.

        Replies to earlier rounds do not renew the lease. Such replies can have arrived during a
        pause of the process, in which no ticks were counted."""
        self.lease_tick = -NO_LIMIT
        self._rounds.clear()  # an answer may have waited here while the ticks stood still

    def begin_round(self, tick: int, *, renews_lease: bool) -> None:
        """Records that the leader sends heartbeats at `tick`."""
        self.sequence += 1
        if renews_lease:
            self._rounds.append((self.sequence, tick))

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
        """Renews the lease after a quorum has returned `sequence`.

        Removes and returns the reads that are now confirmed."""
        while self._rounds and self._rounds[0][0] <= sequence:
            self.lease_tick = self._rounds.popleft()[1]
        released: list[PendingRead] = []
        while self.pending and self.pending[0].sequence <= sequence:
            released.append(self.pending.popleft())
        return released

"""Measures the remaining time of each lease with this node's own clock. The store has no clock.

The store reports the changes of leases when entries are applied. leader_tasks.py proposes the
entries that follow from the time.

Every node runs this clock, so a new leader has the remaining time of each lease. A deadline is
measured from the moment when this node applied the grant or the renewal. This moment is never
before the client's request.

The clock is stopped during a large delete, because no renewal is applied meanwhile.
"""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from heapq import heapify, heappop, heappush

from msgspec import Struct

from metastore.engines.store import Store
from metastore.node.raft.model import ProposalDropped, RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.services.protected_leases import ProtectedLeases
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import UserHeader
from metastore.transport.protocol.operations import (
    ClockReading,
    ExtendedPut,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseResume,
    LeaseStamp,
    Operation,
    Stamp,
    with_nested,
)

CHECKPOINT_INTERVAL_S = 10.0
# A lease gets no checkpoint if its replicated remaining time is at most this long.
CHECKPOINT_TTL_MIN_S = 10
# Checkpoint a lease only when less than this fraction of its replicated time remains.
CHECKPOINT_SHARE = 0.9
LEASES_EXAMINED_MAX = 5_000  # maximum number of leases that one `checkpoints` call examines
_QUEUE_SLACK = 1_024
type _Queue = list[tuple[float, int]]  # a heap of (deadline, lease); items can be outdated


class _LeaseTimes(Struct):
    """The times of one lease.

    `queued_s` is the time under which the queue contains the lease. This time is never after the
    deadline, and it is infinity if the lease is not in the queue. `replicated_s` is the remaining
    time that every replica stored at the last change of the lease. `renewed_at` is the index of
    the grant or renewal from which the deadline follows."""

    deadline_s: float
    queued_s: float
    replicated_s: int
    renewed_at: int


class LeaseClock:
    """The remaining times of all leases. Only the loop thread may call the methods.

    `take_changes` must be called after every apply. `restart` must be called after the start and
    after a snapshot was installed. `clock` returns seconds and must never go back."""

    def __init__(self, store: Store, clock: Callable[[], float] = time.monotonic) -> None:
        self._store = store
        self._real_clock = clock
        self._stopped_at: float | None = None
        self._stopped_s = 0.0  # the total duration of this clock's completed pauses
        self._leases: dict[int, _LeaseTimes] = {}
        # The keys with a TTL are in the second queue, so that no lock waits for their expiry.
        self._queues: tuple[_Queue, _Queue] = ([], [])
        self._expired: dict[int, None] = {}  # expired leases, in the order of their expiry
        self._to_examine: list[int] = []
        self._examined_s = clock()

    def __len__(self) -> int:
        return len(self._leases)

    def _clock(self) -> float:
        now = self._real_clock() if self._stopped_at is None else self._stopped_at
        return now - self._stopped_s

    def stop(self) -> None:
        """Stops the time of all leases until the next call of `take_changes`."""
        if self._stopped_at is None:
            self._stopped_at = self._real_clock()

    def restart(self) -> None:
        """Replaces all times. The store must be about to report every existing lease, as after an
        install."""
        self._leases.clear()
        self._queues = ([], [])
        self._expired.clear()
        self._to_examine.clear()
        self.take_changes()

    def take_changes(self) -> None:
        if self._stopped_at is not None:
            self._stopped_s += self._real_clock() - self._stopped_at
            self._stopped_at = None
        if not (changes := self._store.take_lease_changes()):
            return
        now = self._clock()
        for lease, ttl_s in [(change.lease, change.ttl_s) for change in changes]:
            self._expired.pop(lease, None)
            previous = self._leases.pop(lease, None)
            if ttl_s <= 0:
                continue
            deadline = now + ttl_s
            renewed_at = self._store.lease_renewed_at(lease)
            if previous and ttl_s < previous.replicated_s and renewed_at == previous.renewed_at:
                # A checkpoint, with no renewal before it in the same group of entries. Its time is
                # rounded up and arrives late, so it must not extend the lease.
                deadline = min(deadline, previous.deadline_s)
            self._leases[lease] = _LeaseTimes(deadline, deadline, ttl_s, renewed_at)
            if previous is not None and previous.queued_s <= deadline:
                # Reuse the earlier heap item; `expired` requeues it with the new deadline.
                self._leases[lease].queued_s = previous.queued_s
            else:
                heappush(self._queue_of(lease), (deadline, lease))
        self._shrink_queue()

    def _queue_of(self, lease: int) -> _Queue:
        return self._queues[0 if self._store.granted_ttl_s(lease) else 1]

    def remaining_s(self, lease: int) -> int:
        """Returns the remaining whole seconds, or 0 if the lease has expired or does not exist."""
        running = self._leases.get(lease)
        return 0 if running is None else max(0, int(running.deadline_s - self._clock()))

    def next_expiry_s(self) -> float:
        """Returns a number of seconds in which no further lease expires. It can be infinity."""
        if self._expired:
            return 0.0
        if not self._leases:  # all heap items are outdated
            return math.inf
        first_s = min([queue[0][0] for queue in self._queues if queue], default=math.inf)
        return max(0.0, first_s - self._clock())

    def expired(self, count_max: int) -> Sequence[int]:
        """Returns at most `count_max` expired leases that still exist, in the order of their
        expiry. Those of keys with a TTL come last."""
        now = self._clock()
        for queue in self._queues:
            # Stop at `count_max`, because half a million leases can expire at the same moment.
            while len(self._expired) < count_max and queue and queue[0][0] <= now:
                moment, lease = heappop(queue)
                running = self._leases.get(lease)
                if running is None or running.queued_s != moment:
                    continue
                if running.deadline_s <= now:
                    self._expired[lease] = None
                    running.queued_s = math.inf  # not in the queue; a renewal adds it again
                else:
                    running.queued_s = running.deadline_s
                    heappush(queue, (running.deadline_s, lease))
        return [lease for _, lease in zip(range(count_max), self._expired, strict=False)]

    def delay(self, lease: int, seconds: float) -> None:
        """Lets a lease that is due expire again after this time."""
        self._expired.pop(lease, None)
        running = self._leases[lease]
        running.deadline_s = running.queued_s = self._clock() + seconds
        heappush(self._queue_of(lease), (running.queued_s, lease))

    def checkpoints(self, count_max: int) -> Sequence[tuple[int, int]]:
        """Returns at most `count_max` checkpoints, as pairs (lease, remaining seconds).

        A checkpoint updates the remaining time of a lease on all replicas. All leases are examined
        once every CHECKPOINT_INTERVAL_S seconds."""
        now = self._clock()
        if not self._to_examine:
            if now - self._examined_s < CHECKPOINT_INTERVAL_S:
                return []
            self._examined_s = now
            self._to_examine = list(self._leases)
        found: list[tuple[int, int]] = []
        for _ in range(LEASES_EXAMINED_MAX):
            if not self._to_examine or len(found) >= count_max:
                break
            lease = self._to_examine.pop()
            running = self._leases.get(lease)
            if running is None or running.replicated_s <= CHECKPOINT_TTL_MIN_S:
                continue
            remaining_s = math.ceil(running.deadline_s - now)
            if 0 < remaining_s < running.replicated_s * CHECKPOINT_SHARE:
                found.append((lease, remaining_s))
        return found

    def _shrink_queue(self) -> None:
        """Removes the outdated times if the queue is too long.

        If clients grant and revoke long leases, the outdated times would otherwise stay in the
        queue for years."""
        if sum(map(len, self._queues)) <= 2 * len(self._leases) + _QUEUE_SLACK:
            return
        self._queues = ([], [])
        for lease, running in self._leases.items():
            if lease not in self._expired:
                running.queued_s = running.deadline_s
                self._queue_of(lease).append((running.deadline_s, lease))
        for queue in self._queues:
            heapify(queue)


class Downtime:
    """Counts the time in which a sole voter was stopped against the leases.

    After each entry that grants or renews a lease, the node proposes a LeaseStamp with the readings
    of its clocks. Both entries reach the disk with the same sync. At its start, the node proposes a
    LeaseResume. The store compares the readings, and revokes or shortens the leases.

    See docs/internals/store.md#leases."""

    def __init__(
        self, core: RaftCore, store: Store, stamp: Callable[[], Stamp], protected: ProtectedLeases
    ) -> None:
        self._core = core
        self._protected = protected
        self._store = store
        self.stamp = stamp
        self._must_stamp = False
        # With the entry at this index, the stop is counted. None until the old log is applied.
        self._counted_at: int | None = None

    def is_lease_recovery_pending(self) -> bool:
        """Returns whether reads must wait, because the state may contain overdue keys."""
        if self._counted_at is None:
            return self._core.is_sole_voter
        return self._store.last_applied < self._counted_at

    def on_applied(self, *, has_leases: bool) -> None:
        """Must be called after each apply. Writes wait until a new leader has applied an entry of
        its term, so they all follow the LeaseResume in the log."""
        core = self._core
        if self._counted_at is not None or not core.leader_id:
            return
        if self._store.applied.term == core.term:
            is_proposed = has_leases and core.is_sole_voter and self._propose_resume()
            self._counted_at = core.last_index if is_proposed else 0

    def on_write(self, operations: Sequence[Operation]) -> None:
        """Must be called for each write that will be proposed."""
        # A UserHeader marks a request of the etcd API, whose leases are not counted.
        if (
            not self._must_stamp
            and self._core.is_sole_voter
            and not isinstance(operations[0], UserHeader)
        ):
            self._must_stamp = _starts_lease(operations)

    def on_proposed(self) -> None:
        """Must be called directly after the waiting writes were proposed."""
        if self._must_stamp:
            self._must_stamp = False
            self._propose(LeaseStamp(*self.stamp()))

    def _propose_resume(self) -> bool:
        now = self.stamp()
        return self._propose(LeaseResume(*now, self._protected.at_start(now)))

    def _propose(self, reading: ClockReading) -> bool:
        """Returns whether the entry was appended. Without it, leases only last longer."""
        core = self._core
        if core.role is RaftRole.LEADER:
            with suppress(ProposalDropped):
                core.propose(schema.encode_internal(core.term, [reading]))
                return True
        return False


def _starts_lease(operations: Sequence[Operation]) -> bool:
    """Returns whether one of the operations can grant or renew a lease."""
    for operation in with_nested(operations):
        if isinstance(operation, (LeaseGrant, LeaseKeepAlive)):
            return True
        if isinstance(operation, ExtendedPut) and operation.ttl_s:
            return True
    return False

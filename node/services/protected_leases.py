"""Delays the expiry of leases whose process is alive and working.

Only the sole voter of a folder does this. It looks at a lease only when the lease is due, so leases
that are renewed in time cost nothing.

See docs/internals/client.md#protected-leases.
"""

from collections.abc import Callable, Iterable
from itertools import islice

from msgspec import Struct

from metastore.activity.participants import label_or_none
from metastore.base.system import RecordLock
from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.transport import lease_marks
from metastore.transport.lease_marks import RecordLocksInterface
from metastore.transport.protocol.operations import LeaseEvict, Stamp

DELAY_S = 1.0  # how long a protected lease's expiry is postponed each time it is due
DELAYS_MAX = 3600  # maximum postponements without a renewal; about one hour in total


class Silence(Struct):
    """A protected lease that has been due since its renewal at the index `renewed_at`.

    `process_id` is 0 for a process in another PID namespace. `overdue_s` is for how long the lease
    had been due when the node started."""

    renewed_at: int
    process_id: int
    delays_count: int = 0
    overdue_s: float = 0.0


class ProtectedLeases:
    """`marks` is None unless the node belongs to a folder. `clock` is base/clock.py."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        marks: RecordLocksInterface | None,
        clock: Callable[[], float],
    ) -> None:
        self._core = core
        self._store = store
        self._marks = marks
        self._clock = clock
        self._silences: dict[int, Silence] = {}

    def at_start(self, now: Stamp) -> tuple[int, ...]:
        """Returns the leases that must outlast the time in which the node was stopped. The overdue
        ones count as silent at once, because the node of a short script stops within a second."""
        if (marks := self._current_marks()) is None:
            return ()
        store, leases = self._store, []
        for lease in sorted(filter(store.granted_ttl_s, marks.starts())):
            if (mark := self._mark_or_none(marks, lease)) is None:
                continue
            leases.append(lease)
            if overdue_s := store.lease_overdue_s(lease, now):
                renewed_at = store.lease_renewed_at(lease)
                self._silences[lease] = Silence(renewed_at, mark.process_id, overdue_s=overdue_s)
        return tuple(leases)

    def overdue_at_start(self) -> list[int]:
        """Returns the leases that were already due at the start, until `postpone_expiry` has
        delayed them."""
        silences = self.silences(len(self._silences))
        return [lease for lease, silence in silences.items() if not silence.delays_count]

    def postpone_expiry(self, due: Iterable[int]) -> dict[int, list[LeaseEvict]]:
        """Returns the leases that get another DELAY_S, each with the evictions of its waiters."""
        if (marks := self._current_marks()) is None:
            return {}
        delayed = {}
        for lease in filter(self._store.granted_ttl_s, due):
            if (mark := self._mark_or_none(marks, lease)) is None:
                continue
            silence = self._silence_of(lease, mark)
            if silence.delays_count < DELAYS_MAX:
                silence.delays_count += 1
                delayed[lease] = self._evictions(marks, lease, silence.renewed_at)
        return delayed

    def silences(self, count_max: int) -> dict[int, Silence]:
        """Returns the leases whose expiry has been delayed for longest."""
        current = (one for one in self._silences.items() if self._is_current(*one))
        return dict(islice(current, count_max))

    def _is_current(self, lease: int, silence: Silence) -> bool:
        store = self._store
        return bool(store.granted_ttl_s(lease)) and silence.renewed_at == store.lease_renewed_at(
            lease
        )

    def _current_marks(self) -> RecordLocksInterface | None:
        if self._marks is None or not self._core.is_sole_voter:
            return None
        self._marks.follow_path()
        return self._marks

    def _mark_or_none(self, marks: RecordLocksInterface, lease: int) -> RecordLock | None:
        mark = marks.find(lease)
        if mark is not None and self._clock() < lease_marks.protected_until(mark.length):
            return mark
        return None

    def _silence_of(self, lease: int, mark: RecordLock) -> Silence:
        renewed_at = self._store.lease_renewed_at(lease)
        silence = self._silences.get(lease)
        if silence is None or silence.renewed_at != renewed_at:
            self._silences = self.silences(len(self._silences))  # prune outdated records
            silence = self._silences[lease] = Silence(renewed_at, mark.process_id)
        return silence

    def _evictions(
        self, marks: RecordLocksInterface, lease: int, renewed_at: int
    ) -> list[LeaseEvict]:
        """Looks at the keys each time, because a proposal can be dropped, and a process can add a
        waiter without renewing its lease."""
        participants = filter(label_or_none, self._store.lease_keys(lease))
        waiting = (key for key in participants if marks.find(lease_marks.offset_of(key)))
        return [LeaseEvict(lease, renewed_at, key) for key in waiting]

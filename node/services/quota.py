"""The storage quota: decides when to compact the history and when the store is full.

With automatic compaction, only live data counts against the quota. The history may use the
remaining *capacity*, and is compacted before it exceeds it. Without automatic compaction, or with
compaction only by age, the history counts against the quota too, as in etcd. leader_tasks.py
proposes the resulting operations.
"""

import math
from collections import deque

from metastore.engines.store import Store
from metastore.transport.protocol.operations import Alarm, Compact, LeaderAlarm, Operation

QUOTA_CLEAR_SHARE = 0.9  # of the quota; the gap prevents the alarm from changing too often
# A full store needs some history, too. Otherwise, each write would cause a compaction, and no watch
# could resume.
HISTORY_CAPACITY_SHARE_MIN = 0.1  # of the quota
# A full store accepts the writes of locks and consumers until they have added so many bytes.
HEADROOM_BYTES = 64 << 20
OLD_HISTORY_SHARE = 1 / 8  # of the capacity; a larger history loses everything older than AGE_MIN_S
HISTORY_SHARE = 1 / 2  # of the capacity; a larger history loses newer revisions, too
AGE_MIN_S = 300
AGE_STEPS = 20  # the age of a revision is known to this part of the limit


class _Aging:
    """Finds the revision that the store had `age_ms` ago, by one sample in each step of time."""

    def __init__(self, age_ms: int, tick_ms: int) -> None:
        age_ticks = -(-age_ms // tick_ms)
        self._ticks = 0
        self._ticks_per_step = -(-age_ticks // AGE_STEPS)
        count = -(-age_ticks // self._ticks_per_step) + 2
        self._revisions = deque([0] * count, maxlen=count)

    def on_tick(self, revision: int) -> None:
        if self._ticks % self._ticks_per_step == 0:
            self._revisions.append(revision)
        self._ticks += 1

    @property
    def revision(self) -> int:
        """A revision that is at least as old as the limit, or 0."""
        return self._revisions[0]


class Quota:
    """Applies the quota rules. Every node calls `on_tick`, so that a new leader knows the age of
    the history."""

    def __init__(
        self,
        store: Store,
        *,
        quota_bytes: int,
        auto_compact_revisions: int,
        tick_ms: int,
        auto_compact_ms: int = 0,
        auto_compact_interval_ms: int = 0,
    ) -> None:
        self._store = store
        self.quota_bytes = quota_bytes
        self._kept_revisions = auto_compact_revisions
        self.is_compacted_automatically = auto_compact_revisions > 0
        self.has_headroom = True
        self._full_bytes = math.inf  # the lowest size of the live data since the store is full
        self._old = _Aging(AGE_MIN_S * 1000, tick_ms)
        self._expired = _Aging(auto_compact_ms, tick_ms) if auto_compact_ms else None
        self._ticks = 0
        self._interval_ticks = -(-auto_compact_interval_ms // tick_ms)
        self._interval_revision = 0  # of the store at the end of the last interval

    def on_tick(self) -> None:
        self._ticks += 1
        if self._interval_ticks and self._ticks % self._interval_ticks == 0:
            self._interval_revision = self._store.revision
        self._old.on_tick(self._store.revision)
        if self._expired is not None:
            self._expired.on_tick(self._store.revision)

    @property
    def used_bytes(self) -> int:
        """The bytes that count against the quota."""
        store = self._store
        return store.live_bytes if self.is_compacted_automatically else store.size_bytes

    def alarm(self) -> list[Operation]:
        """Returns the operation that raises or clears NOSPACE, if one is due. Also updates
        `has_headroom`."""
        is_on = Alarm.NOSPACE in self._store.alarms
        size, quota = self.used_bytes, self.quota_bytes
        live = self._store.live_bytes if is_on else math.inf
        self._full_bytes = min(self._full_bytes, live) if is_on else math.inf
        self.has_headroom = live <= self._full_bytes + HEADROOM_BYTES
        if not is_on and quota and size > quota:
            return [LeaderAlarm(Alarm.NOSPACE, True)]
        if is_on and (not quota or size < quota * QUOTA_CLEAR_SHARE):
            return [LeaderAlarm(Alarm.NOSPACE, False)]
        return []

    def compaction(self, *, is_deleting: bool) -> list[Operation]:
        """Returns the compaction that is due, if any. `is_deleting` states that the size still
        includes versions of the last compaction."""
        store, keep = self._store, self._kept_revisions
        if Alarm.CORRUPT in store.alarms:
            return []
        compacted = max(0, store.compacted_revision)
        revision = 0 if is_deleting else self._revision_by_bytes(compacted)
        if self._expired is not None:
            revision = max(revision, self._expired.revision)
        if keep and self._interval_ticks:
            revision = max(revision, self._interval_revision - keep)
        elif keep and store.revision - compacted > 2 * keep:
            revision = max(revision, store.revision - keep)
        return [Compact(revision, False)] if revision > compacted else []

    def is_overflowing(self, *, is_deleting: bool) -> bool:
        """Returns whether the history has outgrown its capacity, and a compaction will shrink
        it."""
        store = self._store
        if self._history_share() <= 1 or store.alarms:
            return False
        # The deletions of the newest revision remain until the next write, which must be possible.
        return is_deleting or store.compacted_revision < store.revision

    def _revision_by_bytes(self, compacted: int) -> int:
        share, newest = self._history_share(), self._store.revision
        if share > 1:
            return newest
        old = self._old.revision if share > OLD_HISTORY_SHARE else 0
        if share > HISTORY_SHARE and old <= compacted:
            # The bytes of each revision are unknown. So halve the history until it is small enough.
            return (compacted + newest + 1) // 2
        return old

    def _history_share(self) -> float:
        """Returns the share of its capacity that the history uses, or 0 if its size has no
        limit."""
        quota = self.quota_bytes
        if not quota or not self.is_compacted_automatically:
            return 0.0
        live = self._store.live_bytes
        return (self._store.size_bytes - live) / max(
            quota - live, quota * HISTORY_CAPACITY_SHARE_MIN
        )

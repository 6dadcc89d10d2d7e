"""Caches the number of live keys in the ranges that were counted last.

Each read with a limit also reports how many keys its whole range has. RocksDB can count these keys
only by scanning all rows of the range, and no engine stores the counts of old revisions. The caches
avoid a full scan for every page of results.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import chain
from operator import itemgetter

from msgspec import Struct

from metastore.engines.records import Sliced, next_page_keys
from metastore.transport.protocol import rules

type Read = Callable[[bytes, bytes | None, int], list[tuple[bytes, bytes]]]
"""Returns the first rows from a start to an end, at most a given number."""

RANGES_MAX = 16
REVISIONS_MAX = 256
# A range's count at an old revision is not cached if its start and end keys together are longer
# than this.
BOUNDS_BYTES_MAX = 1024


class _Count(Struct, eq=False):
    start: bytes
    end: bytes | None
    keys: int


class RangeCounts:
    """The live key counts of at most RANGES_MAX ranges. The owner must report every key that is
    created or deleted."""

    __slots__ = ("_counts", "_running")

    def __init__(self) -> None:
        self._counts: dict[tuple[bytes, bytes | None], _Count] = {}  # oldest count first
        # Partial results of paused counts, which key changes must also update.
        self._running: list[_Count] = []

    def add(self, start: bytes, end: bytes | None, count: int) -> None:
        self._counts.pop((start, end), None)
        if len(self._counts) >= RANGES_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[start, end] = _Count(start, end, count)

    def count(
        self,
        start: bytes,
        end: bytes | None,
        read: Read,
        should_pause: Callable[[int], bool],
        cached_min: int = 0,
    ) -> Sliced[int]:
        """Implements Records.count. Reads only the rows whose number is not known yet."""
        nearest = self.nearest_or_none(start, end)
        position, stop = (start, end) if nearest is None else (nearest[0], start)
        known = _Count(position, end, nearest[1] if nearest else 0)
        scanned, limit = _Count(position, position, 0), rules.FIRST_PAGE_KEYS
        self._running += (known, scanned)
        try:
            while position != stop and (rows := read(position, stop, limit)):
                scanned.end = position = rows[-1][0] + b"\0"
                scanned.keys += len(rows)
                size_bytes = sum(map(len, map(itemgetter(1), rows)))
                if should_pause(size_bytes + len(rows) * rules.KEY_WORK):
                    yield
                elif len(rows) < limit:
                    break
                limit = next_page_keys(size_bytes)
        finally:
            self._running.remove(known)
            self._running.remove(scanned)
        count = scanned.keys if nearest is None else known.keys - scanned.keys
        was_cached = self._counts.pop((start, end), None) is not None
        if (count if was_cached else scanned.keys) >= cached_min:
            self.add(start, end, count)
        elif count < cached_min:  # too few keys to cache, so evict the range's suffixes as well
            for part in [one for one in self._counts if one[1] == end and one[0] > start]:
                del self._counts[part]
        return count

    def nearest_or_none(self, start: bytes, end: bytes | None) -> tuple[bytes, int] | None:
        """Returns (start, count) of the smallest known range that contains `start` and has the same
        `end`. Returns None if there is no such range. When a client reads the next page, only the
        keys of the previous page must then be counted."""
        counts = self._counts.values()
        found = [(one.start, one.keys) for one in counts if one.end == end and one.start <= start]
        return max(found, default=None)

    def on_put(self, key: bytes) -> None:
        """Updates the counts after a new key was created."""
        if self._counts or self._running:
            for one in chain(self._counts.values(), self._running):
                if one.start <= key and (one.end is None or key < one.end):
                    one.keys += 1

    def on_delete(self, keys: Sequence[bytes]) -> None:
        """Updates the counts after live keys were deleted. `keys` must be in ascending order."""
        for one in chain(self._counts.values(), self._running):
            last = len(keys) if one.end is None else bisect_left(keys, one.end)
            one.keys -= max(0, last - bisect_left(keys, one.start))


class OldCounts:
    """The live key counts at the last REVISIONS_MAX revisions at which ranges were counted.

    An old revision never changes, so no count becomes wrong. Revisions that were compacted are no
    longer read, and are then replaced like all others."""

    __slots__ = ("_revisions",)

    def __init__(self) -> None:
        self._revisions: dict[int, RangeCounts] = {}  # least recently used first

    def add(self, revision: int, start: bytes, end: bytes | None, count: int) -> None:
        if len(start) + len(end or b"") > BOUNDS_BYTES_MAX:
            return
        counts = self._revisions.pop(revision, None) or RangeCounts()
        if len(self._revisions) >= REVISIONS_MAX:
            del self._revisions[next(iter(self._revisions))]
        self._revisions[revision] = counts
        counts.add(start, end, count)

    def nearest_or_none(
        self, revision: int, start: bytes, end: bytes | None
    ) -> tuple[bytes, int] | None:
        """Returns the same as RangeCounts.nearest_or_none, for a count at `revision`."""
        counts = self._revisions.get(revision)
        return None if counts is None else counts.nearest_or_none(start, end)

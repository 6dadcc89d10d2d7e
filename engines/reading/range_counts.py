"""Caches the number of live keys in the ranges that were counted last.

Used by ranges.py and the records of RocksDB. Each read with a limit also reports how many keys its
whole range has. RocksDB can count these keys only by scanning all rows of the range, and no engine
stores the counts of old revisions. The caches avoid a full scan for every page of results. They
also contain unfinished counts, because the node's loop must not count millions of keys at once.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import TypeAlias

from metastore.engines.reading.response_budget import ReadUnfinished
from metastore.engines.records import ChangePosition

Scan: TypeAlias = Callable[[bytes, bytes | None, int], tuple[int, bytes | None]]
"""Counts the rows from a start to an end, at most a given number (0: no limit). Returns this count
and the position of the next row to count, or None if there is none."""

RANGES_MAX = 16
REVISIONS_MAX = 256
BOUNDS_BYTES_MAX = 1024  # of a range at an old revision, so that the cache stays small


class RangeCounts:
    """The live key counts of at most RANGES_MAX ranges. The owner must report every key that is
    created or deleted.

    Unfinished counts are stored apart, so that the counts of other requests do not replace them."""

    __slots__ = ("_counts", "_unfinished")

    def __init__(self) -> None:
        self._counts: dict[tuple[bytes, bytes | None], int] = {}  # oldest count first
        # {start: (position, count)}: the keys from the start to the position are counted. The count
        # that was continued last is the last one.
        self._unfinished: dict[bytes, tuple[bytes, int]] = {}

    def add(self, start: bytes, end: bytes | None, count: int) -> None:
        self._counts.pop((start, end), None)
        if len(self._counts) >= RANGES_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[start, end] = count

    def count(self, start: bytes, end: bytes | None, scan: Scan, at_once: int) -> int:
        """Returns the count of the range. Scans only the rows whose number is not known yet.

        Raises ReadUnfinished after `at_once` rows, unless this is 0. The next call continues."""
        nearest = self.nearest_or_none(start, end)
        if nearest is None:
            count = self._scan_on(start, end, scan, at_once)
        elif nearest[0] == start:
            count = nearest[1]
        else:
            count = nearest[1] - self._scan_on(nearest[0], start, scan, at_once)
        self.add(start, end, count)
        return count

    def _scan_on(self, start: bytes, end: bytes | None, scan: Scan, at_once: int) -> int:
        """Counts the range, or continues an unfinished count with the same start."""
        position, before = self._unfinished.pop(start, (start, 0))
        if end is not None and position > end:
            position, before = start, 0
        count, rest = scan(position, end, at_once)
        if rest is None:
            return before + count
        if len(self._unfinished) >= RANGES_MAX:
            del self._unfinished[next(iter(self._unfinished))]
        self._unfinished[start] = (rest, before + count)
        raise ReadUnfinished

    def nearest_or_none(self, start: bytes, end: bytes | None) -> tuple[bytes, int] | None:
        """Returns (start, count) of the smallest known range that contains `start` and has the same
        `end`. Returns None if there is no such range. When a client reads the next page, only the
        keys of the previous page must then be counted."""
        found = [
            (known_start, count)
            for (known_start, known_end), count in self._counts.items()
            if known_end == end and known_start <= start
        ]
        return max(found, default=None)

    def on_put(self, key: bytes) -> None:
        """Updates the counts after a new key was created."""
        for start, end in self._counts:
            if start <= key and (end is None or key < end):
                self._counts[start, end] += 1
        for start, (position, count) in self._unfinished.items():
            if start <= key < position:
                self._unfinished[start] = (position, count + 1)

    def on_delete(self, keys: Sequence[bytes]) -> None:
        """Updates the counts after live keys were deleted. `keys` must be in ascending order."""
        for start, end in self._counts:
            last = len(keys) if end is None else bisect_left(keys, end)
            self._counts[start, end] -= max(0, last - bisect_left(keys, start))
        for start, (position, count) in self._unfinished.items():
            deleted = bisect_left(keys, position) - bisect_left(keys, start)
            self._unfinished[start] = (position, count - deleted)


class OldCounts:
    """The live key counts at the last REVISIONS_MAX revisions at which ranges were counted.

    An old revision never changes, so no count becomes wrong. Revisions that were compacted are no
    longer read, and are then replaced like all others.

    `unfinished` contains at most RANGES_MAX counts that another call must continue, as {(revision,
    start, end): (position of the next change to count, keys added since the first revision)}."""

    __slots__ = ("_revisions", "unfinished")

    def __init__(self) -> None:
        self._revisions: dict[int, RangeCounts] = {}  # by last use, oldest first
        self.unfinished: dict[tuple[int, bytes, bytes | None], tuple[ChangePosition, int]] = {}

    def interrupt(
        self, revision: int, start: bytes, end: bytes | None, rest: ChangePosition, added: int
    ) -> None:
        """Stores an unfinished count and raises ReadUnfinished."""
        self.unfinished.pop((revision, start, end), None)
        if len(self.unfinished) >= RANGES_MAX:
            del self.unfinished[next(iter(self.unfinished))]
        self.unfinished[revision, start, end] = (rest, added)
        raise ReadUnfinished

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

"""Charges what a transaction will read after its own writes, before it has written anything.

A transaction that exceeds its budget must change nothing, and a write cannot be undone. So a range
that follows a write is read twice: here against the budget, and later for its result.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from sortedcontainers import SortedList

from metastore.engines.meter import SEARCH_PACE, Meter
from metastore.engines.reading.metered import Pages, Revisions
from metastore.engines.reading.ranges import read_range
from metastore.engines.reading.replicated import ReplicatedRecords
from metastore.engines.records import Sliced, end_of
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import Flag, Range


class _DeletedRanges:
    """A set of keys, as ascending (start, end) pairs that neither overlap nor touch. An end is
    exclusive, and None means that the range has no end."""

    __slots__ = ("_ranges",)

    def __init__(self) -> None:
        self._ranges: list[tuple[bytes, bytes | None]] = []

    def add(self, start: bytes, end: bytes | None) -> None:
        """Adds a range, and merges it with the ranges that it overlaps or touches."""
        if _order(end) <= _order(start):
            return
        low = bisect_left(self._ranges, _order(start), key=lambda pair: _order(pair[1]))
        high = bisect_right(self._ranges, _order(end), key=lambda pair: _order(pair[0]))
        if merged := self._ranges[low:high]:
            start = min(start, merged[0][0])
            end = max(end, merged[-1][1], key=_order)
        self._ranges[low:high] = [(start, end)]

    def subtract_from(
        self, start: bytes, end: bytes | None
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Yields the parts of a range that are not deleted, in ascending order. Each part costs a
        search, so their number affects the replicated result of a transaction."""
        low = bisect_right(self._ranges, _order(start), key=lambda pair: _order(pair[1]))
        for index in range(low, len(self._ranges)):
            deleted_start, deleted_end = self._ranges[index]
            if start < deleted_start:
                if end is not None and end <= deleted_start:
                    break
                yield start, deleted_start
            if deleted_end is None or (end is not None and end <= deleted_end):
                return
            start = deleted_end
        yield start, end


def _order(bound: bytes | None) -> tuple[bool, bytes]:
    """Returns a sort key by which None comes after all keys."""
    return bound is None, bound or b""


class Preview(ReplicatedRecords):
    """The records without the deletes of a transaction so far. Its puts are kept separately."""

    __slots__ = ("_deleted", "_puts")

    def __init__(self, keys: Revisions, meter: Meter) -> None:
        super().__init__(keys, meter)
        self._deleted = _DeletedRanges()
        self._puts = SortedList()

    def add_put(self, key: bytes, value: bytes) -> None:
        self._puts.add((key, value, 0, 0, 0, 0))

    def add_delete(self, key: bytes, range_end: bytes) -> None:
        self._deleted.add(key, end_of(range_end or key + b"\0"))

    def charge_range(self, operation: Range) -> Sliced[None]:
        """Charges a range with all puts in it, whatever its limit is. Raises BudgetExceeded."""
        key, end = operation.key, end_of(operation.range_end or operation.key + b"\0")
        puts = list(self._puts.irange((key,), end and (end,)))
        self._charge(puts)
        if not operation.flags & Flag.COUNT_ONLY:
            self.meter.reserve_records(puts)
        yield from read_range(self, operation)

    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        for number, (first, last) in enumerate(self._deleted.subtract_from(start, end)):
            if number:
                self.meter.charge_budget(rules.SEARCH_WORK)
                self.meter.charge_slice(SEARCH_PACE)
            for page in super()._pages(first, last, revision, wanted):
                wanted -= len(page)
                yield page
            if not wanted:
                return

"""Charges what a transaction will read after its own writes, before it has written anything.

A transaction that exceeds its budget must change nothing, and a write cannot be undone. So a range
that follows a write is read twice: here against the budget, and later for its result.
"""

from bisect import bisect_left, bisect_right

from sortedcontainers import SortedList

from metastore.engines.meter import SEARCH_PACE, Meter
from metastore.engines.reading.metered import Pages, Revisions
from metastore.engines.reading.ranges import read_range
from metastore.engines.reading.replicated import ReplicatedRecords
from metastore.engines.records import Sliced, end_of
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import Flag, Range


class Preview(ReplicatedRecords):
    """The records without the deletes of a transaction so far. Its puts are kept separately."""

    __slots__ = ("_gaps", "_puts")

    def __init__(self, keys: Revisions, meter: Meter) -> None:
        super().__init__(keys, meter)
        # The starts and ends of the deleted ranges, alternating and ascending. The last range has
        # no end if the length is odd.
        self._gaps: list[bytes] = []
        self._puts = SortedList()

    def add_put(self, key: bytes, value: bytes) -> None:
        self._puts.add((key, value, 0, 0, 0, 0))

    def add_delete(self, key: bytes, range_end: bytes) -> None:
        gaps, end = self._gaps, end_of(range_end or key + b"\0")
        if end is None or key < end:
            low, high = bisect_left(gaps, key), None if end is None else bisect_right(gaps, end)
            is_ended = high is not None and high % 2 == 0
            gaps[low:high] = ([] if low % 2 else [key]) + ([end] if end and is_ended else [])

    def charge_range(self, operation: Range) -> Sliced[None]:
        """Charges a range with all puts in it, whatever its limit is. Raises BudgetExceeded."""
        key, end = operation.key, end_of(operation.range_end or operation.key + b"\0")
        puts = list(self._puts.irange((key,), end and (end,)))
        self._charge(puts)
        if not operation.flags & Flag.COUNT_ONLY:
            self.meter.reserve_records(puts)
        yield from read_range(self, operation)

    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        gaps = self._gaps
        low, high = bisect_right(gaps, start), None if end is None else bisect_left(gaps, end)
        edges = [*([] if low % 2 else [start]), *gaps[low:high]]
        pieces = zip(edges[::2], [*edges[1::2], end], strict=False)
        for number, (first, last) in enumerate(pieces):
            if number:
                self.meter.charge_budget(rules.SEARCH_WORK)
                self.meter.charge_slice(SEARCH_PACE)
            for page in super()._pages(first, last, revision, wanted):
                wanted -= len(page)
                yield page
            if not wanted:
                return

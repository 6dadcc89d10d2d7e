"""Limits how much a request in the log reads, so that no entry can exhaust a node's memory or stall
it.

Each operation is counted before it is executed, so an operation that exceeds the limit has no
effect. The limits and the way of counting are rules of the replicated state: they depend neither on
the engine nor on the progress of the compaction, and a change needs a new cluster version.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import TypeAlias

from sortedcontainers import SortedList

from metastore.engines.reading.ranges import NO_END, old_records, pages
from metastore.engines.reading.response_budget import BudgetExceeded, ResponseBudget
from metastore.engines.records import VALUE, KeyValue, Records
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    DeleteRange,
    Flag,
    Put,
    Range,
)

SEARCH_VISITS = 48  # a search takes as long as visiting this many keys

PlainOperation: TypeAlias = Put | DeleteRange | Range


class WriteBudget(ResponseBudget):
    """The bytes and keys that one request in the log may still read, and the work that it may
    still cause. `work_left` can become negative; the next `check_work` then raises."""

    __slots__ = ("work_left",)

    def __init__(self, is_overdue: Callable[[], bool] | None = None) -> None:
        """Creates a budget. `is_overdue` is allowed only for the leader's estimate."""
        super().__init__(rules.READ_BYTES_MAX, rules.READ_KEYS_MAX, None, is_overdue)
        self.work_left = rules.WORK_MAX

    def take(self, records: Sequence[KeyValue]) -> None:
        """Also raises ReadTooSlow, because the leader's estimate runs in one step."""
        super().take(records)
        self.check_time()

    def check_work(self) -> None:
        """Raises BudgetExceeded if the request has used up its work."""
        if self.work_left < 0:
            raise BudgetExceeded

    def take_if_left(self, size_bytes: int) -> bool:
        """Counts the bytes if they fit. Returns whether they did, and never raises."""
        fits = size_bytes <= self.bytes_left
        if fits:
            self.bytes_left -= size_bytes
        return fits

    @property
    def cost(self) -> float:
        """The used share of the bytes or of the keys, whichever is larger."""
        return 1.0 - min(
            self.bytes_left / rules.READ_BYTES_MAX, self.keys_left / rules.READ_KEYS_MAX
        )


def records_read(
    budget: WriteBudget, records: Records, operations: Sequence[PlainOperation]
) -> Iterator[KeyValue | int]:
    """Yields at least the records that these valid puts, deletes and ranges will read if they are
    carried out as one transaction. In between, yields numbers of visited keys, so that the caller
    can pause. Counts its searches as work, and raises BudgetExceeded."""
    # Both lists are sorted. A search through all of them for each operation would take seconds for
    # a transaction of 4,000 operations.
    written = SortedList()
    deleted: list[tuple[bytes, bytes]] = []
    for operation in operations:
        if is_reading := operation.has_read_cost:
            budget.check()
            yield 1
        if isinstance(operation, Put):
            key, value = operation.key, operation.value
            if is_reading and (previous := records.get(key)) is not None:
                yield previous
                value = previous[VALUE] if operation.flags & Flag.IGNORE_VALUE else value
            written.add((key, value, 0, 0, 0, 0))
        elif isinstance(operation, DeleteRange):
            key, range_end = operation.key, operation.range_end
            if is_reading:
                yield from _remaining(budget, records, key, range_end, deleted)
            _add_gap(deleted, key, range_end or key + b"\0")
        else:
            yield from _read_by(budget, operation, records, written, deleted)


def _read_by(
    budget: WriteBudget,
    operation: Range,
    records: Records,
    written: SortedList,
    deleted: Sequence[tuple[bytes, bytes]],
) -> Iterator[KeyValue | int]:
    """Yields all records that a range can read after the earlier writes of its transaction."""
    key, range_end = operation.key, operation.range_end
    limit, revision = operation.limit, operation.revision
    if operation.flags & Flag.COUNT_ONLY:
        return
    if not 0 < limit < rules.LIMIT_MAX or operation.reads_whole_range:
        limit = rules.LIMIT_MAX
    if revision > 0:
        yield from first_records(old_records(records, key, range_end, revision), limit)
        return
    yield from first_records(_remaining(budget, records, key, range_end, deleted, limit), limit)
    end = range_end or key + b"\0"
    yield from written.irange((key,), None if end == NO_END else (end,))


def first_records(items: Iterable[KeyValue | int], limit: int) -> Iterator[KeyValue | int]:
    """Yields the items up to and including the record number `limit`."""
    for item in items:
        yield item
        if not isinstance(item, int) and not (limit := limit - 1):
            return


def _add_gap(gaps: list[tuple[bytes, bytes]], start: bytes, end: bytes) -> None:
    """Adds a deleted range, and joins it with those that it overlaps."""
    if not _is_before(start, end):
        return
    first = last = bisect_left(gaps, (start,))
    if first and _is_before(start, gaps[first - 1][1]):
        first -= 1
        start = gaps[first][0]
    while last < len(gaps) and _is_before(gaps[last][0], end):
        last += 1
    if first < last and end != NO_END and _is_before(end, gaps[last - 1][1]):
        end = gaps[last - 1][1]
    gaps[first:last] = [(start, end)]


def _remaining(
    budget: WriteBudget,
    records: Records,
    key: bytes,
    range_end: bytes,
    deleted: Sequence[tuple[bytes, bytes]],
    page_keys: int = rules.SLICE_KEYS,
) -> Iterator[KeyValue | int]:
    """Yields the records of the range in key order, without those in the `deleted` ranges."""

    def search(start: bytes, stop: bytes) -> Iterator[KeyValue | int]:
        budget.check_work()
        budget.work_left -= rules.SEARCH_WORK if stop else 1
        yield SEARCH_VISITS
        yield from chain.from_iterable(pages(records, start, stop, page_keys))

    end = range_end or key + b"\0"
    for position in range(max(0, bisect_left(deleted, (key,)) - 1), len(deleted)):
        gap_start, gap_end = deleted[position]
        if not _is_before(gap_start, end):
            break
        if _is_before(key, gap_end):
            if key < gap_start:
                yield from search(key, gap_start)
            if gap_end == NO_END or not _is_before(gap_end, end):
                return
            key = gap_end
    yield from search(key, range_end)


def _is_before(key: bytes, end: bytes) -> bool:
    return end == NO_END or key < end

"""Limits how much a request in the log reads, so that no entry can use up the memory of the nodes.

Each operation is counted before it is carried out. So an operation that exceeds the limit has no
effect. The limits and the way of counting are rules of the replicated state: they depend neither on
the engine nor on the progress of the compaction, and a change needs a new cluster version.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice

from metastore.engines.reading.ranges import LIMIT_MAX, NO_END, SLICE_KEYS, needs_all, pages
from metastore.engines.reading.response_budget import ResponseBudget
from metastore.engines.records import KEY, VALUE, KeyValue, Records
from metastore.transport.protocol.schema import Flag, Op, Operation, is_read_only

READ_BYTES_MAX = 16 << 20
READ_KEYS_MAX = 100_000  # as many as in the reply of a read
# A cost of 1 is the limit of one request. A leader fills an entry up to an estimated cost of 1.
ENTRY_COST_MAX = 2.0
READS_TOO_MUCH = (
    f"the request writes, and would also read or return more than {READ_KEYS_MAX} keys or "
    f"{READ_BYTES_MAX >> 20} MiB; read in a request of its own, and delete without prev_kv"
)

_PUT, _DELETE_RANGE = int(Op.PUT), int(Op.DELETE_RANGE)
_EXTENDED_PUT, _CLAIM = int(Op.EXTENDED_PUT), int(Op.CLAIM)
_RANGE, _FILTERED, _TXN = int(Op.RANGE), int(Op.FILTERED_RANGE), int(Op.TXN)
_LISTING = frozenset(map(int, (Op.LEASES, Op.LEASE_TIME_TO_LIVE, Op.AUTH)))
_PREV_KV, _IGNORE_VALUE = int(Flag.PREV_KV), int(Flag.IGNORE_VALUE)
_COUNT_ONLY = int(Flag.COUNT_ONLY)


class WriteBudget(ResponseBudget):
    """The bytes and keys that one request in the log may still read."""

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(READ_BYTES_MAX, READ_KEYS_MAX)

    @property
    def cost(self) -> float:
        """The used share of the bytes or of the keys, whichever is larger."""
        return 1.0 - min(self.bytes_left / READ_BYTES_MAX, self.keys_left / READ_KEYS_MAX)


def may_read(operation: Operation) -> bool:
    """Returns whether the operation can have a cost. A put that keeps the value has one, because it
    stores a copy."""
    code = operation[0]
    if code in (_PUT, _EXTENDED_PUT):
        return bool(operation[4] & (_PREV_KV | _IGNORE_VALUE))
    if code == _DELETE_RANGE:
        return bool(operation[3] & _PREV_KV)
    return code in (_TXN, _RANGE, _FILTERED, _CLAIM) or reads_lists(operation)


def reads_lists(operation: Operation) -> bool:
    """Returns whether the result can contain leases, keys of a lease, users or roles."""
    return operation[0] in _LISTING and is_read_only((operation,))


def charge(budget: ResponseBudget, records: Records, operations: Sequence[Operation]) -> None:
    """Counts at least what these valid puts, deletes and ranges will read if they are carried out
    as one transaction. Raises BudgetExceeded."""
    written: list[KeyValue] = []
    deleted: list[tuple[bytes, bytes]] = []
    for operation in operations:
        if is_reading := may_read(operation):
            budget.check()
        if operation[0] == _PUT:
            _, key, value, _, flags = operation
            if is_reading and (previous := records.get(key)) is not None:
                budget.take_one(previous)
                value = previous[VALUE] if flags & _IGNORE_VALUE else value
            written.append((key, value, 0, 0, 0, 0))
        elif operation[0] == _DELETE_RANGE:
            _, key, range_end, _ = operation
            for record in _remaining(records, key, range_end, deleted) if is_reading else ():
                budget.take_one(record)
            deleted.append((key, range_end or key + b"\0"))
        else:
            for record in _read_by(operation, records, written, deleted):
                budget.take_one(record)


def _read_by(
    operation: Operation,
    records: Records,
    written: Sequence[KeyValue],
    deleted: Sequence[tuple[bytes, bytes]],
) -> Iterator[KeyValue]:
    """Yields all records that a range can read after the earlier writes of its transaction."""
    key, range_end, limit, revision, flags = operation[1:6]
    if flags & _COUNT_ONLY:
        return
    if not 0 < limit < LIMIT_MAX or (operation[0] == _FILTERED and needs_all(operation)):
        limit = LIMIT_MAX
    if revision > 0:
        yield from islice(
            chain.from_iterable(pages(records, key, range_end, revision, limit)), limit
        )
        return
    yield from islice(_remaining(records, key, range_end, deleted, limit), limit)
    end = range_end or key + b"\0"
    yield from (one for one in written if key <= one[KEY] and _is_before(one[KEY], end))


def _remaining(
    records: Records,
    key: bytes,
    range_end: bytes,
    deleted: Sequence[tuple[bytes, bytes]],
    page_keys: int = SLICE_KEYS,
) -> Iterator[KeyValue]:
    """Yields the records of the range in key order, without those in the `deleted` ranges."""
    end = range_end or key + b"\0"
    for gap_start, gap_end in sorted(deleted):
        if _is_before(gap_start, end) and _is_before(max(key, gap_start), gap_end):
            if key < gap_start:
                yield from chain.from_iterable(pages(records, key, gap_start, 0, page_keys))
            if gap_end == NO_END or not _is_before(gap_end, end):
                return
            key = gap_end
    yield from chain.from_iterable(pages(records, key, range_end, 0, page_keys))


def _is_before(key: bytes, end: bytes) -> bool:
    return end == NO_END or key < end

"""Reads ranges of keys: selects, filters, sorts, limits and counts records.

Used by mvcc/. This module never writes. The caller must check the key and the
revision first.
"""

from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from typing import Any, TypeGuard

import msgpack

from metastore.base.decoding import pack
from metastore.engines.contract import StorageDamaged
from metastore.engines.reading.metered import MeteredRecords
from metastore.engines.records import CREATE, KEY, MOD, VALUE, VERSION, KeyValue, Sliced
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    FilteredRange,
    Flag,
    Range,
    SortOrder,
    SortTarget,
)
from metastore.transport.protocol.results import Code, RangeOk, Result

_RECORD_START = {0x96}  # the first byte of every encoded record (a six-element msgpack array)
# The packer is shared by all threads, because no other thread can run during a call.
_array_start: Callable[[int], bytes] = msgpack.Packer().pack_array_header

_FIELD = {
    SortTarget.KEY: KEY,
    SortTarget.VERSION: VERSION,
    SortTarget.CREATE: CREATE,
    SortTarget.MOD: MOD,
    SortTarget.VALUE: VALUE,
}


class EncodedRecords(list[bytes]):
    """Replaces the `rows` of a RangeOk with records that are already encoded.

    RocksDB stores each record in the encoding of a reply. Decoding and encoding a long range again
    would take several times as long as reading it."""

    def __init__(self, records: Sequence[bytes]) -> None:
        """Raises StorageDamaged if one of `records` does not begin like an encoded record. RocksDB
        verifies the checksums of its data, so this check finds data written by other software."""
        if records and set(map(itemgetter(0), records)) != _RECORD_START:
            raise StorageDamaged("the database contains an invalid record")
        super().__init__(records)


def encode_read_results(results: Sequence[Result]) -> bytes:
    """Returns the same as schema.encode_results. The results may contain EncodedRecords."""
    if not any(map(_has_encoded_rows, results)):
        return pack(results)
    pieces = [_array_start(len(results))]
    for result in results:
        pieces += _pieces(result) if _has_encoded_rows(result) else (pack(result),)
    return b"".join(pieces)


def _has_encoded_rows(result: object) -> TypeGuard[RangeOk]:
    return type(getattr(result, "rows", None)) is EncodedRecords


def _pieces(result: RangeOk) -> Iterable[bytes]:
    rows: Sequence[Any] = result.rows
    start = (_array_start(5), pack(Code.OK), pack(result.revision), _array_start(len(rows)))
    return (*start, *rows, pack(result.more), pack(result.count))


def read_range(
    records: MeteredRecords, operation: Range, *, may_encode: bool = False
) -> Sliced[RangeOk]:
    """Returns the result of a range. With `may_encode`, the result can contain EncodedRecords.

    Raises BudgetExceeded. If the range is filtered or sorted, all examined records count as held,
    not only the returned ones."""
    key, range_end, flags = operation.key, operation.range_end, operation.flags
    limit, revision = operation.limit, max(0, operation.revision)
    records.meter.check()
    if range_end or 0 < revision < records.revision:
        records.meter.charge_budget(rules.SEARCH_WORK)
    if flags & Flag.COUNT_ONLY:
        if range_end:
            total = yield from records.count(key, range_end, revision, is_paging=False)
        else:
            total = int(records.get(key, revision) is not None)
        return RangeOk(records.revision, (), False, total)
    # One record more than the limit shows whether there are more.
    is_limited = 0 < limit < rules.LIMIT_MAX and not operation.reads_whole_range
    wanted = limit + 1 if is_limited else rules.LIMIT_MAX
    is_plain = type(operation) is Range and not flags & Flag.KEYS_ONLY
    may_encode = may_encode and is_plain and bool(range_end) and revision in (0, records.revision)
    found: Any
    if may_encode and (encoded := records.encoded_or_none(key, range_end, wanted)) is not None:
        found = EncodedRecords(encoded)
    else:
        found = yield from _select(records, operation, wanted)
    total = len(found)
    if total == wanted and not flags & Flag.NO_COUNT:
        total = yield from records.count(key, range_end, revision, is_paging=True)
    if isinstance(operation, FilteredRange):
        found = _arrange(found, operation)
    has_more = 0 < limit < len(found)
    if has_more:
        del found[limit:]
    if isinstance(operation, FilteredRange) and flags & Flag.KEYS_ONLY:
        found = _without_values(found)
    return RangeOk(
        records.revision, found, has_more, len(found) if flags & Flag.NO_COUNT else total
    )


def _select(records: MeteredRecords, operation: Range, wanted: int) -> Sliced[list[KeyValue]]:
    """Returns the first records of the range. Raises BudgetExceeded as soon as they are too many,
    before the whole range is in memory."""
    # Sorting needs the values, and can return the record after the limit.
    is_filtered, revision = isinstance(operation, FilteredRange), max(0, operation.revision)
    strips = operation.flags & Flag.KEYS_ONLY and not is_filtered
    returned_max = wanted if is_filtered else wanted - 1
    found: list[KeyValue] = []
    for page in records.pages(operation.key, operation.range_end, revision, wanted):
        rows = _without_values(page) if strips else page
        records.meter.reserve_records(rows[: returned_max - len(found)])
        found += rows
        if records.meter.should_pause():
            yield
    return found


def _without_values(found: list[KeyValue]) -> list[KeyValue]:
    return [(record[KEY], b"", *record[CREATE:]) for record in found]


def _arrange(found: list[KeyValue], operation: FilteredRange) -> list[KeyValue]:
    """Returns the records filtered and sorted. `found` must be in key order.

    A minimum or maximum revision of 0 means no bound."""
    order, target = operation.sort_order, operation.sort_target
    if mod_max := operation.max_mod_revision:
        found = [record for record in found if record[MOD] <= mod_max]
    if mod_min := operation.min_mod_revision:
        found = [record for record in found if record[MOD] >= mod_min]
    if create_max := operation.max_create_revision:
        found = [record for record in found if record[CREATE] <= create_max]
    if create_min := operation.min_create_revision:
        found = [record for record in found if record[CREATE] >= create_min]
    if target != SortTarget.KEY or order == SortOrder.DESCEND:
        found.sort(key=itemgetter(_FIELD[target]), reverse=order == SortOrder.DESCEND)
    return found

"""Reads ranges of keys: selects, filters, sorts, limits and counts records.

Used by mvcc.py and transactions.py. This module never writes. The caller must check the key and the
revision first.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, TypeGuard

import msgpack

from metastore.base.decoding import pack
from metastore.engines.contract import StorageDamaged
from metastore.engines.reading.range_counts import OldCounts
from metastore.engines.reading.response_budget import Kept, ReadUnfinished, ResponseBudget
from metastore.engines.records import (
    CREATE,
    KEY,
    MOD,
    VALUE,
    VERSION,
    KeyValue,
    Records,
    total_bytes,
)
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    FilteredRange,
    Flag,
    Range,
    SortOrder,
    SortTarget,
)
from metastore.transport.protocol.results import Code, RangeOk, Result

_RECORD_START = {0x96}  # the first byte of a msgpack array with six elements
# The packer is shared by all threads, because no other thread can run during a call.
_array_start: Callable[[int], bytes] = msgpack.Packer().pack_array_header

NO_END = b"\x00"  # as range_end, this selects all keys from `key` on
# The key count of an old revision is the newest count without the keys that were added since. Few
# changes or few keys are counted in one call, and everything else in slices.
FEW_CHANGES = 1_000
FEW_KEYS = 2_000  # a page of the client has no more
SLICE_VISITS = 1_000  # of keys at an old revision, most of which may have been deleted before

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

    def add(self, records: Sequence[bytes]) -> None:
        """Raises StorageDamaged if one of `records` does not begin like an encoded record. RocksDB
        verifies the checksums of its data, so this check finds data written by other software."""
        if records and set(map(itemgetter(0), records)) != _RECORD_START:
            raise StorageDamaged("the database contains an invalid record")
        self += records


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


def select(
    records: Records, key: bytes, range_end: bytes, revision: int = 0, limit: int = 0
) -> list[KeyValue]:
    """Returns the records that are live at `revision`, in key order, at most `limit`.

    `revision` 0 means the newest revision. `limit` 0 means no limit."""
    if not range_end:
        record = records.get_at(key, revision) if revision else records.get(key)
        return [record] if record is not None and record[VERSION] else []
    end = None if range_end == NO_END else range_end
    if revision:
        return records.select_at(key, end, revision, limit).records
    return records.select(key, end, limit)


def pages(
    records: Records, key: bytes, range_end: bytes, keys_max: int = rules.SLICE_KEYS
) -> Iterator[list[KeyValue]]:
    """Yields the newest records in pages of at most `keys_max`, so that a large range is never
    in memory as a whole. The caller may delete the keys of a page."""
    limit = min(keys_max, rules.FIRST_PAGE_KEYS)
    while page := select(records, key, range_end, 0, limit):
        yield page
        if len(page) < limit or not range_end:
            return
        key = page[-1][KEY] + b"\0"  # the smallest key after the last one
        is_small = total_bytes(page) < rules.PAGE_BYTES
        limit = min(keys_max, rules.SLICE_KEYS if is_small else rules.FIRST_PAGE_KEYS)


def old_records(
    records: Records, key: bytes, range_end: bytes, revision: int
) -> Iterator[KeyValue | int]:
    """Yields the records of `select` at an old revision. In between, yields the number of keys that
    were just visited, so that the caller can pause. These numbers differ between replicas."""
    if not range_end:
        yield from select(records, key, range_end, revision)
        return
    rest: bytes | None = key
    end = None if range_end == NO_END else range_end
    while rest is not None:
        found, rest, visited = records.select_at(
            rest, end, revision, rules.FIRST_PAGE_KEYS, SLICE_VISITS
        )
        yield from found
        yield visited


def count(
    records: Records,
    key: bytes,
    range_end: bytes,
    revision: int,
    newest: int,
    known: OldCounts,
    at_once: int = 0,
) -> int:
    """Returns how many keys were live at `revision`; 0 means the newest revision, `newest`. Uses
    the counts in `known`, and adds the result if the revision is an old one.

    Raises ReadUnfinished after about `at_once` keys or changes, unless this is 0."""
    if not range_end:
        return len(select(records, key, range_end, revision))
    end = None if range_end == NO_END else range_end
    if not revision:
        return records.count(key, end, at_once=at_once)
    if end is not None and end <= key:
        return 0
    total = _count_old(records, key, end, revision, newest, known, at_once)
    known.add(revision, key, end, total)
    return total


def _count_old(
    records: Records,
    key: bytes,
    end: bytes | None,
    revision: int,
    newest: int,
    known: OldCounts,
    at_once: int,
) -> int:
    count_key = (revision, key, end)
    if count_key not in known.unfinished:
        nearest = known.nearest_or_none(*count_key)
        if nearest is not None and nearest[0] == key:
            return nearest[1]
        added, rest = records.added_keys(key, end, (revision + 1, 0), FEW_CHANGES)
        if rest is None:
            return records.count(key, end, at_once=at_once) - added
        # If the client reads page after page, only the keys of the previous page are read again.
        unknown = (key, end) if nearest is None else (nearest[0], key)
        if (found := _count_few_or_none(records, *unknown, revision)) is not None:
            return found if nearest is None else nearest[1] - found
    first, before = known.unfinished.get(count_key, ((revision + 1, 0), 0))
    added, rest = records.added_keys(key, end, first, at_once)
    if rest is not None:
        known.interrupt(*count_key, rest, before + added)
    try:
        total = records.count(key, end, at_once=at_once) - before - added
    except ReadUnfinished:
        known.interrupt(*count_key, (newest + 1, 0), before + added)
    known.unfinished.pop(count_key, None)
    return total


def _count_few_or_none(
    records: Records, key: bytes, end: bytes | None, revision: int
) -> int | None:
    """Counts the keys at `revision`. Returns None if more than FEW_KEYS must be visited."""
    found, visits_left = 0, FEW_KEYS
    while visits_left > 0:
        page = records.select_at(key, end, revision, rules.SLICE_KEYS, visits_left)
        found += len(page.records)
        if page.rest is None:
            return found
        key, visits_left = page.rest, visits_left - page.visited
    return None


def read_range(
    records: Records,
    operation: Range,
    newest: int,
    known: OldCounts,
    budget: ResponseBudget | None = None,
    *,
    may_encode: bool = False,
    is_writing: bool = False,
) -> RangeOk:
    """Returns the result of a range. `newest` is the revision of the state.
    `known` contains counts of the same records. With `may_encode`, the result can contain
    EncodedRecords. `is_writing` means that a running transaction can still add to `newest`.

    Raises BudgetExceeded if the operation reads more than `budget` allows. If the range is filtered
    or sorted, all examined records count, not only the returned ones. With a `budget`, also raises
    ReadUnfinished."""
    key, range_end, flags = operation.key, operation.range_end, operation.flags
    limit, revision = min(operation.limit, rules.LIMIT_MAX), operation.revision
    if revision < 0 or revision == newest:
        revision = 0
    if budget is not None:
        budget.check_time()
    counting = partial(count, records, key, range_end, revision, newest, known)
    if flags & Flag.COUNT_ONLY:
        total = counting() if budget is None else budget.count_in_slices(counting, 0)
        return RangeOk(newest, (), False, total)
    is_filtered = isinstance(operation, FilteredRange)
    # One record more than the limit shows whether there are more.
    wanted = limit + 1 if limit > 0 and not operation.reads_whole_range else 0
    strips = bool(flags & Flag.KEYS_ONLY)
    found: list[Any] | None = None
    if budget is None:
        found = select(records, key, range_end, revision, wanted)
    else:
        if may_encode and range_end and not (revision or is_filtered or strips):
            found = _encoded_within(budget, records, key, range_end, wanted)
        if found is None:
            strips_early = strips and not is_filtered
            found = select_within(budget, records, key, range_end, revision, wanted, strips_early)
    total = len(found)
    if total == wanted > 0 and not flags & Flag.NO_COUNT:
        total = counting() if budget is None else budget.count_in_slices(counting, total)
        if budget is not None and not (revision or is_writing):
            # The client usually reads the next pages at this revision.
            known.add(newest, key, None if range_end == NO_END else range_end, total)
    if isinstance(operation, FilteredRange):
        found = _arrange(found, operation)
    has_more = 0 < limit < len(found)
    if has_more:
        del found[limit:]
    if strips:
        found = _without_values(found)
    return RangeOk(newest, found, has_more, len(found) if flags & Flag.NO_COUNT else total)


def select_within(
    budget: ResponseBudget,
    records: Records,
    key: bytes,
    range_end: bytes,
    revision: int,
    wanted: int,
    strips: bool,
) -> list[KeyValue]:
    """Returns the same records as `select`, but reads them in slices.

    Raises BudgetExceeded as soon as `budget` is exceeded, before the whole range is in memory.
    Raises ReadUnfinished if too many keys must be skipped at an old revision."""
    budget.check_time()
    if revision and range_end:
        return _select_old_within(budget, records, key, range_end, revision, wanted, strips)
    found: list[KeyValue] = []
    slice_keys = rules.SLICE_KEYS
    while True:
        limit = min(slice_keys, wanted - len(found)) if wanted else slice_keys
        part = select(records, key, range_end, revision, limit)
        if strips:
            slice_keys = _next_slice_keys(budget, part)
            part = _without_values(part)
        budget.take(part)
        found += part
        if len(part) < limit or len(found) == wanted:
            return found
        key = part[-1][KEY] + b"\0"  # the smallest key after the last one


def _encoded_within(
    budget: ResponseBudget, records: Records, key: bytes, range_end: bytes, wanted: int
) -> EncodedRecords | None:
    """Returns the newest records of the range, or None if the engine does not store encoded
    records. Raises BudgetExceeded as `select_within` does."""
    end = None if range_end == NO_END else range_end
    found = EncodedRecords()
    while True:
        limit = min(rules.SLICE_KEYS, wanted - len(found)) if wanted else rules.SLICE_KEYS
        rows = records.select_encoded(key, end, limit)
        if rows is None:
            return None
        part = [data for _, data in rows]
        budget.take_encoded(part)
        found.add(part)
        if len(part) < limit or len(found) == wanted:
            return found
        key = rows[-1][0] + b"\0"  # the smallest key after the last one


def _select_old_within(
    budget: ResponseBudget,
    records: Records,
    key: bytes,
    range_end: bytes,
    revision: int,
    wanted: int,
    strips: bool,
) -> list[KeyValue]:
    end = None if range_end == NO_END else range_end
    request = (key, range_end, revision, wanted, strips)
    kept: Kept = {} if budget.kept is None else budget.kept
    found, rest = kept.get(request, ([], key))
    budget.take(found)
    slice_keys = rules.SLICE_KEYS
    while rest is not None and not 0 < wanted <= len(found):
        if budget.must_pause:
            raise ReadUnfinished
        limit = min(slice_keys, wanted - len(found)) if wanted else slice_keys
        page = records.select_at(rest, end, revision, limit, SLICE_VISITS)
        if strips:
            slice_keys = _next_slice_keys(budget, page.records)
            page = page._replace(records=_without_values(page.records))
        budget.take_page(page)
        found += page.records
        rest = page.rest
        kept[request] = (found, rest)
    return [*found]


def _next_slice_keys(budget: ResponseBudget, stripped: list[KeyValue]) -> int:
    """Returns the size of the slice after one whose values are not returned. RocksDB loads these
    values nevertheless, and only the time limits them. Raises ReadTooSlow."""
    if total_bytes(stripped) < rules.PAGE_BYTES:
        return rules.SLICE_KEYS
    budget.check_time()
    return rules.FIRST_PAGE_KEYS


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

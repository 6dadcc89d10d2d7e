"""Reads ranges of any size, even though the node's replies are limited in size.

Used by kv.py. A range in key order is read in pages, all at the revision of the first page. Each
page is a separate request, so a large range blocks neither the node nor the gateway. A range that
needs sorting or filtering is requested as a whole. If that result is too large, the keys are read
in pages and sorted here.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from operator import itemgetter
from typing import Final

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.transport.protocol.operations import (
    FilteredRange,
    Flag,
    Range,
    SortOrder,
    SortTarget,
)
from metastore.transport.protocol.results import RangeOk, Row

PAGE_KEYS_FIRST = 1000
PAGE_KEYS_MAX = 4000
PAGE_BYTES = 1 << 20  # target page size, used to choose how many keys to request next
KV_OVERHEAD_BYTES = 32
ATTEMPTS_MAX = 3  # maximum attempts at a read whose revision keeps being compacted

type Execute = Callable[[Range], Awaitable[RangeOk]]

# The positions in a row
KEY: Final = 0
VALUE: Final = 1
CREATE: Final = 2
MOD: Final = 3
VERSION: Final = 4
_FIELD = {
    SortTarget.KEY: KEY,
    SortTarget.VERSION: VERSION,
    SortTarget.CREATE: CREATE,
    SortTarget.MOD: MOD,
    SortTarget.VALUE: VALUE,
}
_UNLIMITED = 1 << 62


async def pages(
    execute: Execute, operation: Range, first_keys: int = PAGE_KEYS_FIRST
) -> AsyncGenerator[RangeOk]:
    """Yields the result of a Range in parts, at least one. Every part has the revision and the
    count of the whole range. `more` is only valid in the last part. Raises ApiError with
    OUT_OF_RANGE if the revision is compacted in the meantime."""
    key, revision, flags = operation.key, operation.revision, operation.flags
    left = operation.limit if operation.limit > 0 else _UNLIMITED
    page_limit = min(left, first_keys)
    first_revision = count = 0
    while True:
        try:
            part = await execute(Range(key, operation.range_end, page_limit, revision, flags))
        except ResultTooLarge:
            if page_limit == 1:
                raise
            page_limit = max(1, page_limit // 8)
            continue
        if not first_revision:
            first_revision, count = part.revision, part.count
            # Only the first page needs the count, which scans the whole range.
            flags |= Flag.NO_COUNT
            revision = revision if revision > 0 else part.revision
        left -= len(part.rows)
        yield RangeOk(first_revision, part.rows, part.more, count)
        if not part.more or not left:
            return
        key = part.rows[-1][KEY] + b"\0"  # the smallest key after the last one
        page_limit = min(left, _next_keys(part.rows, page_limit))


def _next_keys(found: Sequence[Row], page_limit: int) -> int:
    """Returns the number of keys for the next page. The number grows slowly and shrinks at once,
    because large values may follow small ones."""
    size_bytes = sum([len(kv[KEY]) + len(kv[VALUE]) + KV_OVERHEAD_BYTES for kv in found])
    return max(1, min(PAGE_BYTES * len(found) // size_bytes, page_limit * 2, PAGE_KEYS_MAX))


async def collect(
    execute: Execute,
    operation: Range,
    on_part: Callable[[RangeOk], None],
    restart: Callable[[], None],
) -> RangeOk:
    """Passes a Range to `on_part` in parts, and returns the last part.

    If the revision is compacted in the meantime, the read starts again, unless the caller requested
    this revision. `restart` must then drop all earlier parts."""
    attempts_left = 1 if operation.revision > 0 else ATTEMPTS_MAX
    while True:
        try:
            async for part in pages(execute, operation):
                on_part(part)
            return part
        except ApiError as error:
            attempts_left -= 1
            if not attempts_left or error.code != Status.OUT_OF_RANGE:
                raise
            restart()


async def collect_sorted(execute: Execute, operation: FilteredRange) -> RangeOk:
    """Reads a range whose result does not fit into one message of the node. Returns the
    same result as the node would.

    As in etcd, a sort target without an order sorts only the keys that a plain range would read.
    These are one more than the limit, which shows whether there are more keys."""
    limit, flags = operation.limit, operation.flags
    # The values are needed for sorting.
    strips = flags & Flag.KEYS_ONLY and operation.sort_target == SortTarget.VALUE
    plain = Range(
        operation.key,
        operation.range_end,
        limit=0 if limit <= 0 or operation.reads_whole_range else limit + 1,
        revision=operation.revision,
        flags=flags & ~Flag.KEYS_ONLY if strips else flags,
    )
    found: list[Row] = []
    last = await collect(execute, plain, lambda part: found.extend(part.rows), found.clear)
    kvs = _arrange(found, operation)
    more = 0 < limit < len(kvs)
    if more:
        del kvs[limit:]
    if strips:
        kvs = [(kv[KEY], b"", *kv[CREATE:]) for kv in kvs]
    return RangeOk(last.revision, kvs, more, last.count)


def _arrange(found: list[Row], operation: FilteredRange) -> list[Row]:
    """Filters and sorts the keys. A bound of 0 means that there is no bound."""
    mod_min, mod_max = operation.min_mod_revision, operation.max_mod_revision
    create_min, create_max = operation.min_create_revision, operation.max_create_revision
    kvs = [
        kv
        for kv in found
        if (not mod_min or kv[MOD] >= mod_min)
        and (not mod_max or kv[MOD] <= mod_max)
        and (not create_min or kv[CREATE] >= create_min)
        and (not create_max or kv[CREATE] <= create_max)
    ]
    is_descending = operation.sort_order == SortOrder.DESCEND
    kvs.sort(key=itemgetter(_FIELD[operation.sort_target]), reverse=is_descending)
    return kvs

"""Reads ranges of any size, although the replies of the node have a maximum size.

Used by kv.py. A range in key order is read in pages, all at the revision of the first page. Each
page is a separate request, so a large range does not block the node or the gateway. A range that
the node must sort or filter is requested as a whole. If the result is too large, the keys are read
in pages and sorted here.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from operator import itemgetter
from typing import Any

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.failures import ResultTooLarge
from metastore.transport.protocol import validation
from metastore.transport.protocol.schema import Flag, Operation, Result, SortOrder, SortTarget

PAGE_KEYS_FIRST = 1000
PAGE_KEYS_MAX = 4000
PAGE_BYTES = 1 << 20  # the target; the size of the next keys is estimated from the previous ones
KV_OVERHEAD_BYTES = 32
ATTEMPTS_MAX = 3  # if compactions pass the revision that is being read

Ask = Callable[[Operation], Awaitable[Result]]
KeyValue = Sequence[Any]

_KEY, _VALUE, _CREATE, _MOD, _VERSION = range(5)
_FIELD = {
    SortTarget.KEY: _KEY,
    SortTarget.VERSION: _VERSION,
    SortTarget.CREATE: _CREATE,
    SortTarget.MOD: _MOD,
    SortTarget.VALUE: _VALUE,
}
_UNLIMITED = 1 << 62
_NO_COUNT, _KEYS_ONLY = int(Flag.NO_COUNT), int(Flag.KEYS_ONLY)


async def pages(
    ask: Ask, operation: Operation, first_keys: int = PAGE_KEYS_FIRST
) -> AsyncGenerator[Result, None]:
    """Yields the result of a RANGE in parts, at least one. Every part has the revision and the
    count of the whole range. `more` is only valid in the last part. Raises ApiError with
    OUT_OF_RANGE if the revision is compacted in the meantime."""
    _, key, range_end, limit, revision, flags = operation
    left = limit if limit > 0 else _UNLIMITED
    page_limit = min(left, first_keys)
    answered_revision = count = 0
    while True:
        try:
            part = await ask((validation.RANGE, key, range_end, page_limit, revision, flags))
        except ResultTooLarge:
            if page_limit == 1:
                raise
            page_limit = max(1, page_limit // 8)
            continue
        _, newest, found, more, found_count = part
        if not answered_revision:
            answered_revision, count = newest, found_count
            flags |= _NO_COUNT  # counting would read the whole range for every page
            revision = revision if revision > 0 else newest
        left -= len(found)
        yield (0, answered_revision, found, more, count)
        if not more or not left:
            return
        key = found[-1][0] + b"\0"  # the smallest key after the last one
        page_limit = min(left, _next_keys(found, page_limit))


def _next_keys(found: Sequence[KeyValue], page_limit: int) -> int:
    """Returns the number of keys for the next page. The number grows slowly and shrinks at once,
    because large values may follow small ones."""
    size_bytes = sum([len(kv[0]) + len(kv[1]) + KV_OVERHEAD_BYTES for kv in found])
    return max(1, min(PAGE_BYTES * len(found) // size_bytes, page_limit * 2, PAGE_KEYS_MAX))


async def collect(
    ask: Ask, operation: Operation, take: Callable[[Result], None], restart: Callable[[], None]
) -> Result:
    """Passes a RANGE to `take` in parts, and returns the last part.

    If the revision is compacted in the meantime, the read starts again, unless the caller requested
    this revision. `restart` must then drop all earlier parts."""
    attempts_left = 1 if operation[4] > 0 else ATTEMPTS_MAX
    while True:
        try:
            async for part in pages(ask, operation):
                take(part)
            return part
        except ApiError as error:
            attempts_left -= 1
            if not attempts_left or error.code != Status.OUT_OF_RANGE:
                raise
            restart()


async def collect_sorted(ask: Ask, operation: Operation) -> Result:
    """Reads a FILTERED_RANGE whose result does not fit into one message of the node. Returns the
    same result as the node would.

    As in etcd, a sort target without an order sorts only the keys that a plain range would read.
    These are one more than the limit, which shows whether there are more keys."""
    key, range_end, limit, revision, flags, order, target, *bounds = operation[1:]
    reads_all = limit <= 0 or order != SortOrder.NONE or any(bounds)
    strips = flags & _KEYS_ONLY and target == SortTarget.VALUE  # the values are needed for sorting
    plain = (
        validation.RANGE,
        key,
        range_end,
        0 if reads_all else limit + 1,
        revision,
        flags & ~_KEYS_ONLY if strips else flags,
    )
    found: list[KeyValue] = []
    last = await collect(ask, plain, lambda part: found.extend(part[2]), found.clear)
    _, answered_revision, _, _, count = last
    kvs = _arrange(found, order, target, bounds)
    more = 0 < limit < len(kvs)
    if more:
        del kvs[limit:]
    if strips:
        kvs = [(kv[0], b"", *kv[2:]) for kv in kvs]
    return (0, answered_revision, kvs, more, count)


def _arrange(
    found: list[KeyValue], order: int, target: int, bounds: Sequence[int]
) -> list[KeyValue]:
    """Filters and sorts the keys. A bound of 0 means that there is no bound."""
    mod_min, mod_max, create_min, create_max = bounds
    kvs = [
        kv
        for kv in found
        if (not mod_min or kv[_MOD] >= mod_min)
        and (not mod_max or kv[_MOD] <= mod_max)
        and (not create_min or kv[_CREATE] >= create_min)
        and (not create_max or kv[_CREATE] <= create_max)
    ]
    kvs.sort(key=itemgetter(_FIELD[SortTarget(target)]), reverse=order == SortOrder.DESCEND)
    return kvs

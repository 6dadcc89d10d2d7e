"""Finds how long the oldest ready message of a queue has waited, at a bounded cost."""

from bisect import bisect_left
from collections.abc import Container, Sequence
from operator import attrgetter
from typing import NamedTuple

from metastore.activity.queues import waiting_since_ms
from metastore.activity.reader import Item, Page, Reader, first_keys
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import Range, prefix_end
from metastore.transport.protocol.queue_keys import INDEX_KINDS, RANK_DIGITS, TAKEN, TIMED

# The search for the oldest waiting message needs at most two reads for each priority.
SEARCH_READS_MAX = 2 * (rules.PRIORITY_MAX - rules.PRIORITY_MIN + 1)


class _Cursor(NamedTuple):
    """Where the search continues among a queue's index keys of one kind."""

    prefix: bytes  # identifies the queue
    kind: bytes
    start: bytes


async def read_waiting_since_ms(
    reader: Reader, claims: dict[bytes, Page], now_ms: int
) -> dict[bytes, int]:
    """Returns since when the oldest ready message has waited, by the prefix of its queue. Looks at
    the first free index key of each priority, because higher priorities can starve a lower one."""
    oldest_ms: dict[bytes, int] = {}
    # Without all claims of a queue, it is unknown which of its keys are free.
    prefixes = [prefix for prefix, page in claims.items() if not page.more]
    cursors = [_Cursor(prefix, kind, prefix + kind) for prefix in prefixes for kind in INDEX_KINDS]
    for _ in range(SEARCH_READS_MAX):
        if not cursors:
            break
        ranges = [_until_free(cursor, claims[cursor.prefix].items) for cursor in cursors]
        unfinished = []
        for cursor, page in zip(cursors, await reader.read(ranges), strict=True):
            await reader.checkpoint()
            prefix = cursor.prefix
            keys = {item.key for item in (*claims[prefix].items, *page.items)}
            if (since_ms := waiting_since_ms(prefix, keys, now_ms)) is not None:
                oldest_ms[prefix] = min(since_ms, oldest_ms.get(prefix, since_ms))
            # Timed keys sort by time instead of priority, so their first page has the oldest one.
            if page.more and cursor.kind != TIMED:
                unfinished.append(_advanced(cursor, page.items[-1].key, keys))
        cursors = unfinished
    return oldest_ms


def _until_free(cursor: _Cursor, claims: Sequence[Item]) -> Range:
    """Returns a range from the cursor on that has one more index key than can be claimed."""
    end = prefix_end(cursor.prefix + cursor.kind)
    first = bisect_left(claims, _claim_key(cursor.prefix, cursor.start), key=attrgetter("key"))
    last = bisect_left(claims, _claim_key(cursor.prefix, end), key=attrgetter("key"))
    return first_keys(cursor.start, end, last - first + 1, keys_only=True)


def _advanced(cursor: _Cursor, last_key: bytes, known_keys: Container[bytes]) -> _Cursor:
    """Returns the cursor after a page that ends with `last_key`. If that key is free, the cursor
    skips the rest of its priority, because those messages are younger."""
    if _claim_key(cursor.prefix, last_key) in known_keys:
        return cursor._replace(start=last_key + b"\0")
    priority_prefix = last_key[: len(cursor.prefix + cursor.kind) + RANK_DIGITS]
    return cursor._replace(start=prefix_end(priority_prefix))


def _claim_key(prefix: bytes, index_key: bytes) -> bytes:
    """Returns the key of the claim on an index key. For the prefix `mail/#`, the claim on
    `mail/#ready/100-…` is `mail/#taken/ready/100-…`."""
    return prefix + TAKEN + index_key.removeprefix(prefix)

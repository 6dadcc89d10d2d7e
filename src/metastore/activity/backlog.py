"""Finds how long the oldest ready message of a queue has waited, at a bounded cost."""

from bisect import bisect_left
from collections.abc import Sequence
from operator import attrgetter

from metastore.activity.queues import waiting_since_ms
from metastore.activity.reader import Item, Page, Reader, first_keys
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import Range, prefix_end
from metastore.transport.protocol.queue_keys import INDEX_KINDS, RANK_DIGITS, TAKEN, TIMED

# The search for the oldest waiting message needs at most two reads for each priority.
SEARCH_READS_MAX = 2 * (rules.PRIORITY_MAX - rules.PRIORITY_MIN + 1)


async def read_waiting_since_ms(
    reader: Reader, claims: dict[bytes, Page], now_ms: int
) -> dict[bytes, int]:
    """Returns since when the oldest ready message has waited, by the prefix of its queue. Looks at
    the first free index key of each priority, because higher priorities can starve a lower one."""
    oldest_ms: dict[bytes, int] = {}
    starts = {(one, kind): one + kind for one in claims for kind in INDEX_KINDS}
    for _ in range(SEARCH_READS_MAX):
        ranges = {
            (prefix, kind): _until_free(prefix, kind, start, claims[prefix].items)
            for (prefix, kind), start in starts.items()
            if not claims[prefix].more
        }
        if not ranges:
            break
        pages, starts = await reader.read(list(ranges.values())), {}
        for (prefix, kind), page in zip(ranges, pages, strict=True):
            await reader.checkpoint()
            keys = {item.key for item in (*claims[prefix].items, *page.items)}
            if (since_ms := waiting_since_ms(prefix, keys, now_ms)) is not None:
                oldest_ms[prefix] = min(since_ms, oldest_ms.get(prefix, since_ms))
            if page.more and kind != TIMED:
                last = page.items[-1].key
                next_priority = prefix_end(last[: len(prefix + kind) + RANK_DIGITS])
                is_claimed = prefix + TAKEN + last.removeprefix(prefix) in keys
                starts[prefix, kind] = last + b"\0" if is_claimed else next_priority
    return oldest_ms


def _until_free(prefix: bytes, kind: bytes, start: bytes, claims: Sequence[Item]) -> Range:
    """Returns a range from `start` on that has one more index key than can be claimed."""
    end = prefix_end(prefix + kind)
    first, last = (
        bisect_left(claims, prefix + TAKEN + key.removeprefix(prefix), key=attrgetter("key"))
        for key in (start, end)
    )
    return first_keys(start, end, last - first + 1, keys_only=True)

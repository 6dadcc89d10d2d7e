"""Reads many keys in pages of limited size."""

from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

from metastore.client.arguments import Level
from metastore.client.errors import Compacted, ResponseTooLarge
from metastore.client.results import KeyValue, RangeResult

PAGE_BYTES = 256 << 10  # target page size; the key count is estimated from the previous page
PAGE_KEYS_FIRST = 16
PAGE_KEYS_MAX = 2000
KEY_OVERHEAD_BYTES = 32  # estimated bytes per item in addition to its key and value


# Reads one page: (key, range_end) and the options of Client.range.
type ReadPage = Callable[..., Coroutine[Any, Any, RangeResult]]


async def scan_pages(
    read: ReadPage,
    key: bytes,
    range_end: bytes,
    *,
    revision: int = 0,
    keys_only: bool = False,
    level: Level = "linearizable",
    key_after: Callable[[bytes], bytes] = lambda last: last + b"\0",
    survives_compaction: bool = False,
) -> AsyncGenerator[RangeResult]:
    """Yields all keys of [key, range_end) in order, page by page.

    revision: the revision to read. 0 means the revision of the first page.
    key_after: returns the first key of the next page, given the last key of a page. The function
        may skip keys.
    survives_compaction: if the revision is compacted during the scan, continues at the newest one
        instead of raising Compacted. Keys that were created after the first page are left out.

    Raises ResponseTooLarge if a single key does not fit into one message.
    """
    limit, first_revision = PAGE_KEYS_FIRST, revision
    while True:
        try:
            page = await read(
                key,
                range_end,
                limit=limit,
                revision=revision,
                keys_only=keys_only,
                no_count=True,  # counting would read the whole range for every page
                level=level,
            )
        except ResponseTooLarge:
            if limit == 1:
                raise
            limit = max(1, limit // 8)
            continue
        except Compacted as error:
            if survives_compaction:
                revision = 0
                continue
            raise Compacted(
                f"revision {revision} was compacted; keep a longer history with the setting "
                "auto_compact_revisions. In Python, scan() without a revision continues at the "
                "newest one",
                error.revision,
            ) from None
        revision = revision or page.revision
        first_revision = first_revision or revision
        if revision < first_revision:
            # A lagging node's revision is older than the first page's, so keys may be missing.
            revision = first_revision
            continue
        # The node's own filter would read the whole range for every page.
        older = (item for item in page.items if item.create_revision <= first_revision)
        yield page if revision == first_revision else replace(page, items=tuple(older))
        if not page.more or not page.items:
            return
        key = key_after(page.items[-1].key)
        limit = next_limit([len(item.key) + len(item.value) for item in page.items], limit)


async def read_all(read: ReadPage, key: bytes, range_end: bytes) -> tuple[int, list[KeyValue]]:
    """Returns the newest revision, and all keys of [key, range_end) at this revision."""
    pages = [page async for page in scan_pages(read, key, range_end)]
    return pages[0].revision, [item for page in pages for item in page]


async def read_latest(read: ReadPage, key: bytes, range_end: bytes) -> list[KeyValue]:
    """Returns all keys of [key, range_end), each page at the newest revision. The result is not a
    consistent view, but no compaction can interrupt it."""

    async def read_page(key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        return await read(key, range_end, **options | {"revision": 0})

    return (await read_all(read_page, key, range_end))[1]


def next_limit(sizes_bytes: Sequence[int], limit: int) -> int:
    """Returns the number of items to request next, given the sizes of the last page's items. The
    limit at most doubles, but shrinks at once, because large values may follow small ones."""
    count = len(sizes_bytes)
    fitting = PAGE_BYTES * count // (sum(sizes_bytes) + KEY_OVERHEAD_BYTES * count)
    return max(1, min(fitting, limit * 2, PAGE_KEYS_MAX))

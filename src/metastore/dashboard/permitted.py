"""Reads only what a user may read, so that a listing shows a part instead of being refused.

A token often covers a few prefixes, such as `_jobs/` or `_queues/mails/`. The node refuses a range
that goes beyond them.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from metastore.activity.reader import Item, Page, Reader
from metastore.transport.protocol.operations import Range

_NO_END = b"\0"


class KeyRange(NamedTuple):
    """The keys from `key` up to `end`, which is excluded. As in a request, b"\\0" is no end."""

    key: bytes
    end: bytes

    def reaches(self, key: bytes) -> bool:
        """Returns whether the range ends after this key."""
        return self.end == _NO_END or key < self.end


def parts_within(wanted: KeyRange, grants: Iterable[KeyRange]) -> list[KeyRange]:
    """Returns the parts of a range that the grants cover, in order and without overlaps."""
    parts: list[KeyRange] = []
    start = wanted.key
    for grant in sorted(grants):
        start = max(start, grant.key)
        if wanted.reaches(start) and grant.reaches(start):
            if grant.end == _NO_END or not wanted.reaches(grant.end):
                return [*parts, KeyRange(start, wanted.end)]
            parts.append(KeyRange(start, grant.end))
            start = grant.end
    return parts


def covers(grants: Iterable[KeyRange], wanted: KeyRange) -> bool:
    """Returns whether the grants together cover a range. An empty `end` means a single key."""
    wanted = _with_end(wanted)
    position = wanted.key
    for part in parts_within(wanted, map(_with_end, grants)):
        if part.key != position:
            return False
        if part.end == wanted.end:
            return True
        position = part.end
    return False


def _with_end(keys: KeyRange) -> KeyRange:
    return KeyRange(keys.key, keys.end or keys.key + b"\0")


class PermittedReader:
    """Implements Reader of activity/reader.py as if the store had no keys outside the grants."""

    def __init__(self, reader: Reader, grants: Sequence[KeyRange]) -> None:
        self._reader = reader
        self._grants = grants

    async def read(self, ranges: Sequence[Range]) -> list[Page]:
        groups = [self._parts_of(one) for one in ranges]
        pages = iter(await self._reader.read([part for group in groups for part in group]))
        return [
            _joined([next(pages) for _ in group], one.limit)
            for one, group in zip(ranges, groups, strict=True)
        ]

    async def checkpoint(self) -> None:
        await self._reader.checkpoint()

    def _parts_of(self, read: Range) -> list[Range]:
        wanted = _with_end(KeyRange(read.key, read.range_end))
        parts = parts_within(wanted, self._grants)
        return [replace(read, key=part.key, range_end=part.end) for part in parts]


def _joined(pages: Sequence[Page], limit: int) -> Page:
    items: list[Item] = [item for page in pages for item in page.items]
    more = any(page.more for page in pages) or 0 < limit < len(items)
    return Page(items[: limit or None], more, sum(page.total for page in pages))

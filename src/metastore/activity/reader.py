"""The interface for reading the store, implemented by the client, the dashboard and the node."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Range, prefix_end

PAGE_KEYS = 200


class Item(NamedTuple):
    """One key, with the fields of a row of the protocol."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


class Page(NamedTuple):
    """The result of one range. `total` counts the items, or the keys of a counted range."""

    items: Sequence[Item]
    more: bool
    total: int


class Reader(Protocol):
    async def read(self, ranges: Sequence[Range]) -> list[Page]:
        """Returns one page for each range. Two pages can be of different revisions."""
        ...

    async def checkpoint(self) -> None:
        """Lets a node do other work. Must be called before each stored value is parsed, and often
        during any other long computation."""
        ...


def first_keys(start: bytes, end: bytes, limit: int, *, keys_only: bool = False) -> Range:
    """Returns a range whose cost does not depend on the keys after the limit."""
    return schema.range_(start, end, limit=limit, keys_only=keys_only, no_count=True)


def first_with_prefix(prefix: bytes, limit: int, *, keys_only: bool = False) -> Range:
    """Returns `first_keys` for the keys with a prefix."""
    return first_keys(prefix, prefix_end(prefix), limit, keys_only=keys_only)


async def read_named[Name](reader: Reader, ranges: Mapping[Name, Range]) -> dict[Name, Page]:
    """Reads the ranges in one call, in order, and returns each page under the name of its range."""
    return dict(zip(ranges, await reader.read(list(ranges.values())), strict=True))


async def read_groups[Name](
    reader: Reader, groups: Mapping[Name, Sequence[Range]]
) -> dict[Name, list[Page]]:
    """Does the same as `read_named`, with several ranges for each name."""
    pages = iter(await reader.read([keys for group in groups.values() for keys in group]))
    return {name: [next(pages) for _ in group] for name, group in groups.items()}


async def read_prefix(
    reader: Reader, prefix: bytes, keys_max: int, *, keys_only: bool = False
) -> tuple[list[Item], bool]:
    """Returns at most `keys_max` keys with the prefix, and whether there are more."""
    items: list[Item] = []
    start, end = prefix, prefix_end(prefix)
    while (limit := min(PAGE_KEYS, keys_max - len(items))) > 0:
        (page,) = await reader.read([first_keys(start, end, limit, keys_only=keys_only)])
        items += page.items
        if not page.more:
            return items, False
        start = items[-1].key + b"\0"
    return items, True

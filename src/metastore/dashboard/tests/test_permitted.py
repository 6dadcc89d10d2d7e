"""A reader with a few grants sees a store that has no other keys."""

import asyncio
from collections.abc import Sequence
from itertools import combinations, product

from metastore.activity.reader import Item, Page, first_keys
from metastore.dashboard.permitted import KeyRange, PermittedReader, covers
from metastore.transport.protocol.operations import Range

KEYS = [b"a", b"a1", b"b", b"b1", b"c", b"d", b"d1"]
RANGES = [KeyRange(*ends) for ends in combinations([b"a", b"b", b"c", b"d", b"\0"], 2)]


class Store:
    def __init__(self, keys: list[bytes]) -> None:
        self._keys = keys

    async def read(self, ranges: Sequence[Range]) -> list[Page]:
        return list(map(self._page, ranges))

    def _page(self, read: Range) -> Page:
        keys = within(self._keys, [KeyRange(read.key, read.range_end or read.key + b"\0")])
        items = [Item(key, b"", 1, 1, 1, 0) for key in keys]
        return Page(items[: read.limit or None], 0 < read.limit < len(items), len(items))


def within(keys: list[bytes], ranges: Sequence[KeyRange]) -> list[bytes]:
    return [k for k in keys if any(a <= k and (k < b or b == b"\0") for a, b in ranges)]


def test_grants_cover_a_range_if_they_contain_all_its_keys() -> None:
    ranges = [*RANGES, KeyRange(b"b", b"b\0")]
    for wanted, *grants in product(ranges, repeat=3):
        is_covered = set(within(KEYS, [wanted])) <= set(within(KEYS, grants))
        assert covers(grants, wanted) == is_covered, (wanted, grants)
    assert covers([KeyRange(b"b", b"")], KeyRange(b"b", b""))
    assert not covers([KeyRange(b"b", b"")], KeyRange(b"b1", b""))


def test_each_read_returns_what_it_would_without_the_other_keys() -> None:
    wanted = [*RANGES, KeyRange(b"b", b"")]
    reads = [first_keys(*keys, limit) for keys, limit in product(wanted, (0, 1, 3))]

    async def compare() -> None:
        for grants in product(RANGES, repeat=2):
            found = await PermittedReader(Store(KEYS), grants).read(reads)
            assert found == await Store(within(KEYS, grants)).read(reads), grants

    asyncio.run(compare())

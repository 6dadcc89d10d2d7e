"""bbolt files: written data can be read again, and damaged files are reported as damaged."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from struct import pack_into, unpack_from

import pytest

from metastore.engines.contract import StorageDamaged
from metastore.offline.etcd import bolt
from metastore.offline.etcd.bolt import (
    BRANCH,
    PAGE_BYTES,
    BoltReader,
    BoltWriter,
    Meta,
    decode_meta_or_none,
    encode_meta,
    fnv_1a,
)

type Items = list[tuple[bytes, bytes]]


def numbered(count: int, value: bytes = b"value", key_bytes: int = 8) -> Items:
    return [(number.to_bytes(key_bytes, "big"), value) for number in range(1, count + 1)]


def write(path: Path, **buckets: Items) -> None:
    with path.open("wb+") as file:
        writer = BoltWriter(file)
        for name, items in buckets.items():
            writer.bucket(name.encode(), items)
        assert writer.finish() == path.stat().st_size


def read(path: Path) -> dict[str, Items]:
    with BoltReader(path) as reader:
        found = {name.decode(): list(reader.items(name)) for name in reader.buckets}
        assert reader.pages_read + 3 == reader.page_count  # all except meta and free pages
        return found


@pytest.mark.parametrize(
    "items",
    [
        [],
        numbered(1),
        numbered(3, bytes(1000)),  # too large for an inline bucket
        numbered(300),
        numbered(40_000),  # three levels
        numbered(2000, key_bytes=900),  # few children for each branch
        numbered(5, bytes(1_500_000)),
        [(b"a", b""), (b"b", bytes(4096 - 16 - 32 - 2)), (b"c", bytes(10_000)), (b"d", b"x")],
    ],
    ids=["none", "one", "three", "leaves", "levels", "long-keys", "large", "mixed"],
)
def test_written_buckets_can_be_read_again(tmp_path: Path, items: Items) -> None:
    write(tmp_path / "file", key=items, meta=[(b"term", b"1")])
    assert read(tmp_path / "file") == {"key": items, "meta": [(b"term", b"1")]}


def branches(data: bytes) -> list[int]:
    """Returns the number of children of each branch page."""
    return [
        unpack_from("<H", data, place + 10)[0]
        for place in range(3 * PAGE_BYTES, len(data), PAGE_BYTES)
        if unpack_from("<QH", data, place) == (place // PAGE_BYTES, BRANCH)
    ]


@pytest.mark.parametrize("key_bytes", [8, 300, 900, 3000])
@pytest.mark.parametrize("count", [7, 8, 9, 100, 101])
def test_no_branch_has_a_single_child(tmp_path: Path, count: int, key_bytes: int) -> None:
    items = numbered(count, bytes(4000), key_bytes)
    write(tmp_path / "file", key=items)
    children = branches((tmp_path / "file").read_bytes())
    assert children
    assert min(children) >= 2
    assert read(tmp_path / "file")["key"] == items


def test_keys_that_are_not_in_order_cannot_be_written(tmp_path: Path) -> None:
    with (tmp_path / "file").open("wb+") as file, pytest.raises(ValueError, match="comes after"):
        BoltWriter(file).bucket(b"key", [(b"b", b""), (b"a", b"")])


def test_the_checksum_is_fnv_1a() -> None:
    assert fnv_1a(b"") == 0xCBF29CE484222325
    assert fnv_1a(b"foobar") == 0x85944171F73967E8


def test_the_reader_uses_the_meta_page_of_the_newer_transaction(tmp_path: Path) -> None:
    path = tmp_path / "file"
    write(path, key=numbered(1000))
    data = bytearray(path.read_bytes())
    first = decode_meta_or_none(data)
    assert first is not None
    data[:PAGE_BYTES] = encode_meta(0, first._replace(root=1 << 40))  # the older meta page
    path.write_bytes(data)
    assert read(path)["key"] == numbered(1000)
    data[:PAGE_BYTES] = encode_meta(0, first._replace(root=1 << 40, transaction=9))
    path.write_bytes(data)
    with pytest.raises(StorageDamaged, match="missing from the file"):
        read(path)


@pytest.mark.parametrize("place", [0, PAGE_BYTES])
def test_a_file_is_readable_with_one_damaged_meta_page_but_not_with_two(
    tmp_path: Path, place: int
) -> None:
    path = tmp_path / "file"
    write(path, key=numbered(1000))
    data = bytearray(path.read_bytes())
    data[place + 40] ^= 1
    path.write_bytes(data)
    assert read(path)["key"] == numbered(1000)
    data[PAGE_BYTES - place + 40] ^= 1
    path.write_bytes(data)
    with pytest.raises(StorageDamaged, match="no valid bbolt meta page"):
        read(path)


# Files that were manipulated on purpose


def damaged(tmp_path: Path, change: Callable[[bytearray, Meta], None]) -> str:
    path = tmp_path / "file"
    write(path, key=numbered(2000), other=numbered(200))
    data = bytearray(path.read_bytes())
    meta = decode_meta_or_none(bytes(data[PAGE_BYTES : PAGE_BYTES * 2]))
    assert meta is not None
    change(data, meta)
    path.write_bytes(data)
    with pytest.raises(StorageDamaged) as caught:
        read(path)
    return str(caught.value)


def first_branch(data: bytearray) -> int:
    return next(
        place
        for place in range(3 * PAGE_BYTES, len(data), PAGE_BYTES)
        if unpack_from("<H", data, place + 8)[0] == BRANCH
    )


def change_metas(data: bytearray, meta: Meta) -> None:
    for number in (0, 1):
        data[number * PAGE_BYTES : (number + 1) * PAGE_BYTES] = encode_meta(number, meta)


def test_a_page_that_is_referred_to_twice_is_damage(tmp_path: Path) -> None:
    def repeat(data: bytearray, meta: Meta) -> None:
        branch = first_branch(data)
        pack_into("<Q", data, branch + 16 + 16 + 8, unpack_from("<Q", data, branch + 16 + 8)[0])

    assert "referenced twice" in damaged(tmp_path, repeat)


def test_a_branch_page_that_contains_itself_is_damage(tmp_path: Path) -> None:
    def loop(data: bytearray, meta: Meta) -> None:
        branch = first_branch(data)
        pack_into("<Q", data, branch + 16 + 8, branch // PAGE_BYTES)

    assert "referenced twice" in damaged(tmp_path, loop)


def test_pages_beyond_the_end_of_the_file_are_damage(tmp_path: Path) -> None:
    def promise_more(data: bytearray, meta: Meta) -> None:
        change_metas(data, meta._replace(page_count=meta.page_count + 1))

    assert "but the file has" in damaged(tmp_path, promise_more)

    def overflow(data: bytearray, meta: Meta) -> None:
        pack_into("<I", data, 3 * PAGE_BYTES + 12, 0xFFFFFFFF)

    assert "past the end" in damaged(tmp_path, overflow)


def test_an_impossible_page_size_is_damage(tmp_path: Path) -> None:
    def shrink(data: bytearray, meta: Meta) -> None:
        data[:PAGE_BYTES] = encode_meta(0, meta._replace(transaction=7))
        pack_into("<I", data, 16 + 8, 1)
        pack_into("<Q", data, 16 + 56, fnv_1a(bytes(data[16 : 16 + 56])))

    assert "page size of 1 bytes" in damaged(tmp_path, shrink)


def test_elements_that_overlap_are_damage(tmp_path: Path) -> None:
    """Otherwise a small file could expand to a large amount of data."""

    def overlap(data: bytearray, meta: Meta) -> None:
        leaf = 3 * PAGE_BYTES
        count = unpack_from("<H", data, leaf + 10)[0]
        for number in range(count):
            element = leaf + 16 + number * 16
            pack_into("<II", data, element + 8, 0, 16 + (count - number) * 16)
            pack_into("<I", data, element + 4, (count - number) * 16)

    assert "outside the page" in damaged(tmp_path, overlap)


@pytest.mark.parametrize(
    ("layout", "offset", "value", "message"),
    [
        ("<Q", 0, 4, "page number 4"),
        ("<H", 8, 0x10, "neither a leaf nor a branch"),
        ("<H", 10, 0xFFFF, "do not fit"),
        ("<I", 20, 1 << 31, "outside the page"),  # an element beyond its page
        ("<I", 20, 0, "outside the page"),  # an element inside the table of elements
    ],
)
def test_a_wrong_number_in_a_leaf_is_damage(
    tmp_path: Path, layout: str, offset: int, value: int, message: str
) -> None:
    place = 3 * PAGE_BYTES + offset
    assert message in damaged(tmp_path, lambda data, _: pack_into(layout, data, place, value))


@pytest.mark.parametrize(
    ("limit", "message"),
    [
        ("DEPTH_MAX", "deeper"),
        ("PAGE_RUN_BYTES_MAX", "too large"),
        ("BUCKETS_MAX", "too many buckets"),
    ],
)
def test_a_file_beyond_a_limit_is_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, message: str
) -> None:
    monkeypatch.setattr(bolt, limit, 1)
    assert message in damaged(tmp_path, lambda data, meta: None)


def test_keys_out_of_order_are_damage(tmp_path: Path) -> None:
    def swap(data: bytearray, meta: Meta) -> None:
        leaf = 3 * PAGE_BYTES
        position = unpack_from("<I", data, leaf + 16 + 4)[0]
        data[leaf + 16 + position] = 0xFF

    assert "not in order" in damaged(tmp_path, swap)


@pytest.mark.long
def test_a_file_with_flipped_bits_is_read_or_reported_as_damaged(tmp_path: Path) -> None:
    path = tmp_path / "file"
    write(path, key=numbered(600, b"v" * 30), lease=numbered(3), big=numbered(2, bytes(9000)))
    data = path.read_bytes()
    draw = Random(11)
    for _ in range(600):
        changed = bytearray(data)
        for _ in range(draw.randrange(1, 4)):
            changed[draw.randrange(len(data))] ^= 1 << draw.randrange(8)
        path.write_bytes(changed[: draw.choice((len(data), draw.randrange(len(data))))])
        with suppress(StorageDamaged), BoltReader(path) as reader:
            for name in reader.buckets:
                list(reader.items(name))

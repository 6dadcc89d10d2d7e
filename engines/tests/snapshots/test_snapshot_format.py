"""The format of snapshot files: readers get the written data, and refuse damaged files (A10,
A11).
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.records import KeyValue, record_bytes, tombstone
from metastore.engines.snapshots import snapshot_format
from metastore.engines.snapshots.snapshot_format import (
    BLOCK_BYTES,
    BLOCK_ITEMS_MAX,
    SnapshotFooter,
    SnapshotHeader,
    SnapshotReader,
    WritingStopped,
    check_bytes,
    encode_blocks,
    write_snapshot,
)

HEADER = SnapshotHeader(SnapshotMeta(9, 2, b"members"), 77, 5)
ORDER = [(7, [b"z", b"a"]), (9, [b"%05d" % place for place in range(700, 0, -1)])]
ROWS = [(b"row/%05d" % place, b"value") for place in range(600)]
WHOLE = [(1, (9, 2, b"members", 77, 5)), (5, (0, 0, 0))]


def read_whole(path: Path, files: Any) -> SnapshotHeader:
    with SnapshotReader(path, files) as reader:
        for part in (reader.versions(), reader.order(), reader.meta_rows()):
            list(part)
        return reader.header


def keys_with(versions: Sequence[int], count: int, value: bytes = b"v") -> list[KeyValue]:
    return [
        (b"k%05d" % place, value, 6, revision, 1, 0)
        for place in range(count)
        for revision in versions
    ]


def write(path: Path, versions: Any, order: Any = (), rows: Any = ()) -> Path:
    write_snapshot(path, Files(), HEADER, versions, order, rows)
    return path


def contents(path: Path) -> tuple[Any, ...]:
    with SnapshotReader(path, Files()) as reader:
        parts = list(reader.versions()), list(reader.order()), list(reader.meta_rows())
        return reader.header, *parts, reader.footer


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "snapshot"


@pytest.mark.parametrize("count", [0, 1, 255, 256, 257, 1000])
def test_a_snapshot_reads_back_as_it_was_written(path: Path, count: int) -> None:
    versions = keys_with([6, 8, 9], count)
    write(path, versions, ORDER, ROWS)
    size = sum(map(record_bytes, versions))
    footer = SnapshotFooter(count, count * 3, size)
    assert contents(path) == (HEADER, versions, ORDER, ROWS, footer)
    assert read_whole(path, Files()) == HEADER
    check_bytes(path, Files())


def test_a_snapshot_contains_only_versions_that_can_still_be_read(path: Path) -> None:
    a = [(b"a", b"", 2, revision, revision - 1, 0) for revision in (2, 3, 6, 77, 78)]
    b = [(b"b", b"", 2, 2, 1, 0), tombstone(b"b", 3)]
    c = [(b"c", b"", 2, 2, 1, 0), tombstone(b"c", 5)]
    write(path, [*a, *b, *c, (b"d", b"", 78, 78, 1, 0)])
    assert contents(path)[1] == [*a[1:4], *c[1:]]
    assert contents(path)[-1].key_count == 2


def test_a_block_has_a_limit_in_items_and_in_bytes(path: Path, monkeypatch: Any) -> None:
    blocks: list[Any] = []

    def spy(of_file: Any) -> Any:
        blocks.extend(of_file)
        return encode_blocks(blocks)

    monkeypatch.setattr(snapshot_format, "encode_blocks", spy)
    write(path, keys_with([6], 4, bytes(BLOCK_BYTES - 100)) + keys_with([6], 600))
    assert [len(content) for kind, content in blocks if kind == 2][:2] == [2, 2]
    assert max(len(content) for kind, content in blocks if kind == 2) == BLOCK_ITEMS_MAX


# Damage


def test_a_snapshot_file_with_a_flipped_or_missing_byte_is_refused(path: Path) -> None:
    whole = write(path, keys_with([6, 8], 3), ORDER[:1], ROWS[:2]).read_bytes()
    for place in range(len(whole)):
        flipped = whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :]
        for damaged in (flipped, whole[:place]):
            path.write_bytes(damaged)
            with pytest.raises(StorageDamaged, match=path.name):
                read_whole(path, Files())
            with pytest.raises(StorageDamaged, match=path.name):
                check_bytes(path, Files())
    path.write_bytes(whole + b"\x00")
    with pytest.raises(StorageDamaged, match="after the footer"):
        read_whole(path, Files())


def test_an_intact_block_of_another_snapshot_is_refused(tmp_path: Path) -> None:
    ours, theirs = (
        write(tmp_path / name, keys_with([6], 600, name.encode())).read_bytes() for name in "vw"
    )
    start, end = block_places(ours)[2:4]  # the second block of versions
    mixed = tmp_path / "mixed"
    mixed.write_bytes(ours[:start] + theirs[start:end] + ours[end:])
    with pytest.raises(StorageDamaged, match="checksum"):
        read_whole(mixed, Files())


RECORD = (b"k", b"", 6, 6, 1, 0)


@pytest.mark.parametrize(
    ("blocks", "problem"),
    [
        (WHOLE[1:], "kind 1"),
        (WHOLE[:1], "end of file"),
        ([(1, (9, 2, b"", 77)), WHOLE[1]], "invalid block of kind 1"),
        ([WHOLE[0], (5, (1, 0, 0))], "footer declares"),
        ([WHOLE[0], (2, [RECORD]), (5, (1, 2, 0))], "footer declares"),
        ([WHOLE[0], (2, 7), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, []), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [7]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [(*RECORD, 0)]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [("text", *RECORD[1:])]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [(*RECORD[:-1], True)]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, keys_with([6], BLOCK_ITEMS_MAX + 1)), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [RECORD[:-1]]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [(b"k", 1, 6, 6, 1, 0)]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (2, [RECORD, (b"a", b"", 6, 6, 1, 0)]), WHOLE[1]], "keys are not in order"),
        ([WHOLE[0], (2, [RECORD]), (2, [RECORD]), WHOLE[1]], "of a key are not in order"),
        ([WHOLE[0], (2, [(b"k", b"", 6, 78, 1, 0)]), WHOLE[1]], "of a key are not in order"),
        ([WHOLE[0], (3, 7), WHOLE[1]], "invalid order of changes"),
        ([WHOLE[0], (3, [7]), WHOLE[1]], "invalid order of changes"),
        ([WHOLE[0], (3, [[]]), WHOLE[1]], "invalid key list"),
        ([WHOLE[0], (3, [(7, *[b"k"] * (BLOCK_ITEMS_MAX + 1))]), WHOLE[1]], "invalid order"),
        ([WHOLE[0], (3, [(7,)]), WHOLE[1]], "invalid key list"),
        ([WHOLE[0], (3, [(7, 8)]), WHOLE[1]], "invalid key list"),
        ([WHOLE[0], (3, [(7, b"k"), (6, b"k")]), WHOLE[1]], "revisions are not in order"),
        ([WHOLE[0], (2, [(*RECORD[:-1], 2**63)]), WHOLE[1]], "invalid record"),
        ([WHOLE[0], (4, [(b"leased/12345678k", b"")]), WHOLE[1]], "leased key"),
        ([WHOLE[0], (4, [(b"k",)]), WHOLE[1]], "invalid meta row"),
        ([WHOLE[0], (4, [(b"k", b""), (b"k", b"")]), WHOLE[1]], "rows are not in order"),
        ([WHOLE[0], (4, [(b"k", b"")]), (2, [RECORD]), (5, (1, 1, 0))], "kind 5"),
    ],
)
def test_blocks_with_valid_checksums_but_invalid_content_are_refused(
    path: Path, blocks: Any, problem: str
) -> None:
    path.write_bytes(b"".join(encode_blocks(blocks)))
    with pytest.raises(StorageDamaged, match=problem):
        read_whole(path, Files())


@pytest.mark.parametrize(
    ("start", "problem"),
    [(b"OTHERS??\x02\x00", "not a snapshot file"), (b"MSTSNAP\xb5\x01\x00", "format 1")],
)
def test_another_kind_of_file_is_refused(path: Path, start: bytes, problem: str) -> None:
    whole = write(path, []).read_bytes()
    path.write_bytes(start + whole[len(start) :])
    with pytest.raises(StorageDamaged, match=problem):
        read_whole(path, Files())


# Writing


def test_writing_a_snapshot_can_be_stopped_and_leaves_no_file(path: Path) -> None:
    def endless() -> Any:
        place = 0
        while True:
            yield (b"k%09d" % place, b"", 6, 6, 1, 0)
            place += 1

    reported = iter([False, False, False, True])
    with pytest.raises(WritingStopped):
        write_snapshot(path, Files(), HEADER, endless(), (), (), lambda: next(reported))
    assert not list(path.parent.iterdir())


def block_places(data: bytes) -> list[int]:
    places = [10]
    while places[-1] < len(data):
        places.append(places[-1] + 9 + int.from_bytes(data[places[-1] :][:4], "little"))
    return places

"""A column family with unwritten changes returns the same rows as a sorted dictionary, even if
scans skip tombstone ranges."""

import random
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.rocksdb import rocksdict_binding
from metastore.engines.rocksdb.overlay import MANY, OverlaidFamily
from metastore.engines.tests.rocksdb_files import LOG, opened

pytest.importorskip("rocksdict")


def test_a_gap_found_by_a_scan_does_not_hide_a_row_of_the_unwritten_batch(tmp_path: Path) -> None:
    """Otherwise range reads would miss the row, and replicas would delete different keys."""
    deleted = [b"%04d" % number for number in range(4 * rocksdict_binding.SKIPPED_MAX)]
    with opened(tmp_path) as binding:
        binding.write([(LOG, key, b"old") for key in deleted])
        binding.write([(LOG, key, None) for key in deleted])
        family = OverlaidFamily(binding, LOG)
        family.set(deleted[len(deleted) // 2], b"new")
        expected = [(deleted[len(deleted) // 2], b"new")]
        assert list(family.iter_live(b"", None)) == expected
        binding.write(family.take())
        assert list(family.iter_live(b"", None)) == expected
        assert len(family.read(b"0", b"9", 0)) == 1


def test_many_rows_that_are_written_into_a_gap_are_found_and_cut_the_gap_once(
    tmp_path: Path,
) -> None:
    """A cut for each row doubled the time of a large delete in a range that was deleted before."""
    keys = [b"%04d" % number for number in range(4 * rocksdict_binding.SKIPPED_MAX)]
    with opened(tmp_path) as binding:
        binding.write([(LOG, key, b"old") for key in keys])
        binding.write([(LOG, key, None) for key in keys])
        family = OverlaidFamily(binding, LOG)
        assert family.read(b"0", b"9", 0) == []
        rows = dict.fromkeys(keys[300 : 300 + MANY], b"new")
        family.set_all(rows)
        binding.write(family.take())
        assert family._tombstones.pieces(b"0", b"9") == [(min(rows), max(rows) + b"\0")]
        assert dict(family.read(b"0", b"9", 0)) == rows


@pytest.mark.parametrize("seed", range(10))
def test_a_family_reads_like_a_sorted_dictionary(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rocksdict_binding, "SKIPPED_MAX", 2)
    monkeypatch.setattr(rocksdict_binding, "LAST_SKIPPED_MAX", 2)
    rng = random.Random(seed)
    expected: dict[bytes, bytes] = {}

    def key() -> bytes:
        return b"%03d" % rng.randrange(300)

    with opened(tmp_path) as binding:
        family = OverlaidFamily(binding, LOG)
        for _ in range(600):
            start, end = sorted((key(), key()))
            rows = [(one, expected[one]) for one in sorted(expected) if start <= one < end]
            match rng.randrange(10):
                case 0 | 1:
                    binding.write(family.take())
                case 2 | 3:
                    value = rng.randbytes(2)
                    family.set(start, value)
                    expected[start] = value
                case 4 | 5:
                    family.set(start, None)
                    expected.pop(start, None)
                case 6:
                    numbers = rng.sample(range(int(start), int(start) + MANY), MANY)
                    changes = {b"%03d" % n: b"v" if rng.random() < 0.03 else None for n in numbers}
                    family.set_all(changes)
                    expected = {k: v for k, v in (expected | changes).items() if v is not None}
                case 7:
                    assert list(family.iter_live(start, end)) == rows
                    assert family.read(start, end, 0) == rows
                    assert family.read(start, end, 3) == rows[:3]
                case _:
                    assert family.last(start, end) == (rows[-1] if rows else None)
        assert dict(family.iter_live(b"", None)) == expected


def test_rows_after_the_largest_possible_gap_end_are_found(tmp_path: Path) -> None:
    far = [b"\xff" * 17 + b"%04d" % number for number in range(4 * rocksdict_binding.SKIPPED_MAX)]
    with opened(tmp_path) as binding:
        binding.write([(LOG, key, b"v") for key in [*far, b"a"]])
        binding.write([(LOG, key, None) for key in far[:-1]])
        family = OverlaidFamily(binding, LOG)
        for _ in range(3):
            assert [key for key, _ in family.iter_live(b"", None)] == [b"a", far[-1]]
            assert [key for key, _ in family.read(b"", None, 0)] == [b"a", far[-1]]


def test_a_flush_between_the_two_iterators_of_a_read_loses_no_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flush removes deleted rows, so the second iterator can pass the position at which the first
    one gave up."""
    keys = [b"%04d" % number for number in range(200)]
    with opened(tmp_path) as binding:
        binding.write([(LOG, key, b"v") for key in keys])
        binding.write([(LOG, key, None) for key in keys])
        binding.write([(LOG, b"a%d" % number, b"v") for number in range(5)])
        first = [(LOG, b"-%d" % number, b"v") for number in range(rocksdict_binding.FEW_ROWS + 1)]
        binding.write(first)
        make_iterator, scans = rocksdict_binding._Scan.iterator, []

        def flushed_before(scan: Any) -> Any:
            if scans:
                binding.flush([LOG])
            scans.append(None)
            return make_iterator(scan)

        monkeypatch.setattr(rocksdict_binding._Scan, "iterator", flushed_before)
        assert len(OverlaidFamily(binding, LOG).read(b"-", b"b", 0)) == len(first) + 5

"""Sorting with files gives what sorting in memory gives, and leaves nothing behind."""

from pathlib import Path
from random import Random

import pytest

from metastore.base import external_sort
from metastore.base.external_sort import ExternalSorter, TooMuchToSort


def rows(count: int) -> list[tuple[bytes, int, tuple[bytes, int]]]:
    draw = Random(7)
    drawn = [(draw.randbytes(draw.randrange(9)), number, (b"v", number)) for number in range(count)]
    draw.shuffle(drawn)
    return drawn


@pytest.mark.parametrize("run_bytes", [1, 5000, external_sort.RUN_BYTES])
def test_the_output_is_sorted_for_every_run_size(tmp_path: Path, run_bytes: int) -> None:
    drawn = rows(200)
    with ExternalSorter(tmp_path, run_bytes=run_bytes) as sorter:
        for row in drawn:
            sorter.add(row, len(row[0]))
        assert (len(sorter._runs) > 1) == (run_bytes < external_sort.RUN_BYTES)
        assert list(sorter.sorted()) == sorted(drawn)


def test_no_temporary_file_is_visible_in_the_directory(tmp_path: Path) -> None:
    with ExternalSorter(tmp_path, run_bytes=1) as sorter:
        sorter.add((1,), 0)
        sorter.add((2,), 0)
        assert len(sorter._runs) == 2
        assert list(tmp_path.iterdir()) == []


def test_a_value_of_many_megabytes_is_returned_unchanged(tmp_path: Path) -> None:
    value = bytes(101 << 20)
    with ExternalSorter(tmp_path, run_bytes=1) as sorter:
        sorter.add((1, value), len(value))
        assert next(sorter.sorted()) == (1, value)


def test_more_runs_than_the_limit_of_open_files_raise_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(external_sort, "RUNS_MAX", 2)
    with ExternalSorter(tmp_path, run_bytes=1) as sorter:
        sorter.add((1,), 0)
        sorter.add((2,), 0)
        with pytest.raises(TooMuchToSort):
            sorter.add((3,), 0)

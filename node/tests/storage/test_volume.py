"""The disk space that a node measures."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from metastore.node.storage.volume import Volume, measure_disk_bytes

MIB = 1 << 20


@pytest.fixture
def reported(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    sizes = SimpleNamespace(f_frsize=MIB, f_blocks=100, f_bavail=50)
    monkeypatch.setattr(os, "statvfs", lambda path: sizes)
    return sizes


@pytest.mark.usefixtures("reported")
def test_only_own_files_count_and_a_hard_link_counts_once(tmp_path: Path) -> None:
    (folder := tmp_path / "rocksdb" / "database").mkdir(parents=True)
    for path in (folder / "1.sst", tmp_path / "monday.backup"):
        path.write_bytes(os.urandom(MIB))
    (folder.parent / "1.sst").hardlink_to(folder / "1.sst")
    assert measure_disk_bytes(tmp_path) // MIB == 51


@pytest.mark.parametrize(
    ("blocks", "free", "expected"), [(0, 0, 0), (100, 2**64 - 1, 0), (100, -1, 0), (100, 0, 1)]
)
def test_an_implausible_size_is_unknown_but_a_full_disk_is_not(
    reported: SimpleNamespace, tmp_path: Path, blocks: int, free: int, expected: int
) -> None:
    reported.f_blocks, reported.f_bavail = blocks, free
    assert measure_disk_bytes(tmp_path) == expected


def test_only_a_lasting_change_is_followed(reported: SimpleNamespace, tmp_path: Path) -> None:
    volume = Volume()
    seen = [volume.disk_bytes(tmp_path) // MIB]
    for reported.f_bavail in (10, 10, 50, 99, 50, 80, 80, 80, 80):
        seen.append(volume.disk_bytes(tmp_path) // MIB)
        volume._thread.join()
    assert (set(seen), seen[-1]) == ({50, 80}, 80)

"""RocksDB's hard links follow the folder's permissions, but a link to another file does not."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.embedded import files, permissions


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in ("database", "checkpoint"):
        (tmp_path / "folder" / files.DATA / name).mkdir(parents=True)
    (tmp_path / "folder").chmod(0o770)
    return tmp_path / "folder"


def test_a_file_gains_permissions_only_if_all_its_names_are_in_the_folder(folder: Path) -> None:
    table, victim = folder / files.DATA / "database/1.sst", folder.parent / "victim"
    for path in (table, victim):
        path.touch(0o600)
    os.link(table, folder / files.DATA / "checkpoint/1.sst")
    for name in ("database", "checkpoint"):
        os.link(victim, folder / files.DATA / name / "2.sst")
    files.correct_modes(folder)
    assert [stat.S_IMODE(path.stat().st_mode) for path in (table, victim)] == [0o660, 0o600]


def test_a_link_that_is_moved_during_the_count_is_not_counted_twice(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (victim := folder.parent / "victim").touch(0o600)
    os.link(victim, folder / files.LOG)
    walk = permissions._walk

    def walk_and_move(top: Path, names: list[str]) -> Iterator[tuple[int, str, os.stat_result]]:
        for entry in walk(top, names):
            yield entry
            if entry[1] == files.LOG:
                (folder / files.LOG).rename(folder / files.OLD_LOG)
            elif entry[1] == files.OLD_LOG:
                (folder / files.OLD_LOG).rename(folder / files.LOG)

    monkeypatch.setattr(permissions, "_walk", walk_and_move)
    files.correct_modes(folder)
    assert stat.S_IMODE(victim.stat().st_mode) == 0o600

"""A crash of `recover` leaves either the old data or the completely recovered data."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from metastore.node.offline import recover as recover_module
from metastore.node.offline.recover import RecoveryUnfinished
from metastore.node.offline.restore import opened_engine
from metastore.node.tests.data_directories import (
    CONTENTS,
    ENGINES,
    LAST_INDEX,
    TERM,
    damages,
)
from metastore.node.tests.recovering import AFTER_INDEX, keys, make, run, started

engines = pytest.mark.parametrize("engine", ENGINES)


class Crash(BaseException):
    pass


def crashing_at(monkeypatch: pytest.MonkeyPatch, where: str) -> None:
    """Makes `recover` crash `before` or `after` it installs the new state in the data directory."""

    @contextmanager
    def opened(path: Path, identity: Any) -> Iterator[Any]:
        with opened_engine(path, identity) as (store, log):
            if not path.name.startswith("recovery"):
                target, name = (store, "install_snapshot") if where == "before" else (log, "append")
                monkeypatch.setattr(target, name, _crash)
            yield store, log

    monkeypatch.setattr(recover_module, "opened_engine", opened)


def _crash(*_: object) -> None:
    raise Crash


@engines
def test_a_recovery_that_crashes_before_installing_the_new_state_keeps_the_old_data(
    tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = make(tmp_path / "data", engine)
    with monkeypatch.context() as patch:
        crashing_at(patch, "before")
        with pytest.raises(Crash):
            run(path)
    with started(path, engine) as (store, found):
        assert found.membership.configuration.voters == (1, 2, 3)
        assert found.mirror.last_index() == LAST_INDEX + 2
        assert b"late" not in keys(store)
    run(path)
    assert not damages(path)


@engines
def test_a_recovery_that_crashes_after_installing_the_new_state_takes_effect(
    tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = make(tmp_path / "data", engine)
    crashing_at(monkeypatch, "after")
    with pytest.raises(RecoveryUnfinished, match="node 1 IS recovered") as reported:
        run(path)
    (kept,) = path.glob("before-recovery-*")
    assert f"the directory as it was: {kept};" in str(reported.value)
    with started(path, engine) as (store, found):
        assert found.membership.removed == (2, 3, 9)
        assert found.mirror.initial_state()[0].term == TERM + 2
        assert keys(store) == CONTENTS | {b"late": b"yes"}


def test_recover_removes_the_unfinished_files_of_a_crashed_recovery(tmp_path: Path) -> None:
    path = make(tmp_path / "data", "memory")
    for name in ("recovery.unfinished", f"before-recovery-{AFTER_INDEX}.unfinished"):
        (path / name / "wal").mkdir(parents=True)
        (path / name / "wal" / "half").write_bytes(b"x")
    (path / "recovered.state").write_bytes(b"half")
    _, done = run(path)
    assert not damages(path)
    assert not (done.kept / "recovered.state").exists()
    assert [child.name for child in path.iterdir() if child.name.endswith(".unfinished")] == []


@pytest.mark.parametrize("full_from", [1, 2])
def test_a_recovery_that_finds_the_disk_full_leaves_no_copies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, full_from: int
) -> None:
    path = make(tmp_path / "data", "memory")
    before = {child.name for child in path.iterdir()}
    copy, copies = recover_module._copy, []

    def copy_until_full(source: Path, target: Path) -> None:
        copies.append(target)
        copy(source, target)
        if len(copies) == full_from:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(recover_module, "_copy", copy_until_full)
    with pytest.raises(OSError, match="No space"):
        run(path)
    assert {child.name for child in path.iterdir()} == before

"""Snapshot files of the memory engine: power failures, damaged files and failed operations (A14,
D5)."""

import errno
import queue
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.memory.store import MemoryStore
from metastore.engines.snapshots.directory import SNAPSHOTS_KEPT, snapshot_name
from metastore.engines.snapshots.snapshot_format import WritingStopped
from metastore.engines.tests.engines_under_test import apply_data, run_each
from metastore.engines.tests.memory_snapshots import (
    DIRECTORY,
    NEW,
    OLD,
    RECEIVED,
    REVISION,
    Answers,
    opened,
    write,
)
from metastore.transport.protocol.schema import Op, put

# Power cuts


@pytest.mark.parametrize("seed", [None, 1, 2, 3])
def test_a_power_loss_at_any_step_of_writing_leaves_the_old_or_the_new_snapshot(
    disk: Any, power_cuts: Callable[..., bool], seed: int | None
) -> None:
    seen = set()
    for cut_at in range(100):
        disk.__init__(random.Random(f"{seed}/{cut_at}"))
        write(disk.files, OLD, 300)
        disk.cut_power_after(cut_at)
        cut = power_cuts(lambda: write(disk.files, NEW, 600))
        disk.lose_power(keeps_nothing=seed is None)
        store = opened(disk.files)
        state = store.latest_snapshot(), store.applied, store.key_count
        assert state in [(OLD, OLD, 300), (NEW, NEW, 600)]
        assert cut or state[0] == NEW, "a finished snapshot was lost"
        assert not [path for path in disk.paths() if "unfinished" in path.name]
        seen.add(state[0])
        if not cut:
            break
    assert seen == {OLD, NEW}


def receive_without_sync(disk: Any) -> None:
    """Writes the snapshot NEW to the path RECEIVED. Only the name of the file is durable."""
    disk.files.make_directory(RECEIVED.parent)
    descriptor = disk.files.create(RECEIVED)
    disk.files.sync_directory(RECEIVED.parent)
    disk.files.write(descriptor, disk.read_file(write(disk.files, NEW, 6, Path("/made"))))
    disk.files.close(descriptor)
    disk.remove(Path("/made"))


@pytest.mark.parametrize("seed", [None, 1, 2, 3])
def test_a_power_loss_at_any_step_of_installing_leaves_the_old_or_the_new_state(
    disk: Any, power_cuts: Callable[..., bool], seed: int | None
) -> None:  # D5
    for cut_at in range(100):
        disk.__init__(random.Random(f"{seed}/{cut_at}"))
        write(disk.files, SnapshotMeta(3, 1), 2)
        write(disk.files, OLD, 3)
        receive_without_sync(disk)
        store = opened(disk.files)
        disk.cut_power_after(cut_at)

        def install(store: MemoryStore = store) -> None:
            store.prepare_snapshot(NEW, RECEIVED)
            store.install_snapshot(NEW, RECEIVED)

        cut = power_cuts(install)
        disk.lose_power(keeps_nothing=seed is None)
        again = opened(disk.files)
        state = again.latest_snapshot(), again.applied, again.key_count
        assert state in [(OLD, OLD, 3), (NEW, NEW, 6)]
        assert cut or state[0] == NEW, "a finished install was lost"
        if not cut:
            break
    assert cut_at == 4, "synced, renamed, directory synced, the oldest removed"


def test_a_damaged_newest_snapshot_is_not_replaced_by_an_older_one(disk: Any) -> None:  # A14
    write(disk.files, OLD, 1)
    path = write(disk.files, NEW, 1)
    disk.write_file(path, disk.read_file(path)[:-1])
    with pytest.raises(StorageDamaged, match=path.name):
        opened(disk.files)


def test_a_snapshot_file_with_the_name_of_another_snapshot_is_refused(disk: Any) -> None:
    write(disk.files, OLD, 1, DIRECTORY / snapshot_name(NEW))
    with pytest.raises(StorageDamaged, match="holds"):
        opened(disk.files)


@pytest.mark.parametrize(
    "changes",
    [
        {"meta_rows": [(b"what is this", b"")]},
        {"meta_rows": ()},
        {"order": [(3, [b"k00000", b"unknown"])]},
    ],
)
def test_a_snapshot_with_valid_checksums_but_invalid_content_is_refused(
    disk: Any, changes: Any
) -> None:
    path = write(disk.files, NEW, 2, **changes)
    with pytest.raises(StorageDamaged):
        opened(disk.files)
    store = opened(disk.files, Path("/other"))
    with pytest.raises(StorageDamaged):
        store.prepare_snapshot(NEW, path)


# Failures


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename"])
def test_a_failed_snapshot_write_is_reported_and_leaves_only_the_old_snapshot(
    disk: Any, operation: str
) -> None:
    old = write(disk.files, OLD, 3)
    store = opened(disk.files)
    store.skip(OLD.index + 1, OLD.term, b"")
    disk.fail_next(operation, OSError(errno.ENOSPC, "ENOSPC"))
    done: Answers = queue.Queue()
    store.save_snapshot(done.put)
    assert isinstance(done.get(timeout=30), OSError)
    assert store.latest_snapshot() == OLD
    assert disk.paths() == [old]
    assert opened(disk.files).applied == OLD
    store.close()
    store.save_snapshot(done.put)
    assert isinstance(done.get(timeout=30), WritingStopped), "a closed store writes no more"


@pytest.mark.parametrize("operation", ["rename", "sync_directory"])
def test_a_failed_snapshot_install_raises_an_error_and_keeps_the_state(
    disk: Any, operation: str
) -> None:
    write(disk.files, NEW, 6, RECEIVED)
    store = opened(disk.files)
    store.prepare_snapshot(NEW, RECEIVED)
    disk.fail_next(operation, OSError(errno.ENOSPC, "ENOSPC"))
    with pytest.raises(StorageFailed, match="ENOSPC"):
        store.install_snapshot(NEW, RECEIVED)
    assert (store.last_applied, store.key_count) == (0, 0)
    assert store.latest_snapshot() is None


def test_a_failed_sync_of_a_received_snapshot_is_not_reported_as_damage(disk: Any) -> None:
    write(disk.files, NEW, 6, RECEIVED)
    store = opened(disk.files)
    disk.fail_next("sync", OSError(errno.EIO, "EIO"))
    with pytest.raises(StorageFailed, match="EIO"):
        store.prepare_snapshot(NEW, RECEIVED)


def test_installing_a_prepared_snapshot_does_not_read_the_file_again(
    disk: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(disk.files, NEW, 6, RECEIVED)
    store = opened(disk.files)
    store.prepare_snapshot(NEW, RECEIVED)
    monkeypatch.setattr(disk.files, "open_read", None)
    store.install_snapshot(NEW, RECEIVED)
    assert (store.applied, store.key_count, store.revision) == (NEW, 6, REVISION)


def test_the_newest_snapshots_are_kept_and_no_more(disk: Any) -> None:
    store = opened(disk.files)
    done: Answers = queue.Queue()
    for _ in range(5):
        apply_data(store, b"", term=1)
        store.save_snapshot(done.put)
        assert done.get(timeout=30) is None
    kept = disk.paths()
    assert [path.name for path in kept] == [
        snapshot_name(SnapshotMeta(index, 1)) for index in range(6 - SNAPSHOTS_KEPT, 6)
    ]
    assert store.export_snapshot(SnapshotMeta(5, 1)) == kept[-1]


def test_the_size_of_a_restored_store_excludes_compacted_versions(disk: Any) -> None:
    store = opened(disk.files)
    run_each(store, put(b"k", b"1" * 100), put(b"k", b"2"), (Op.COMPACT, 3, False))
    done: Answers = queue.Queue()
    store.save_snapshot(done.put)
    assert done.get(timeout=30) is None
    again = opened(disk.files)
    while store.compact_step(10):
        pass
    assert (again.size_bytes, again.live_bytes) == (store.size_bytes, store.live_bytes)

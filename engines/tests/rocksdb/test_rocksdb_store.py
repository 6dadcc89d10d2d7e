"""Tests what is specific to the store of RocksDB: checkpoints, iterators and generations."""

import queue
import threading
from pathlib import Path
from typing import Any

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import StorageDamaged, StorageFailed
from metastore.engines.disk.files import UNFINISHED, Files
from metastore.engines.records import record_bytes
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.records import family_names
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.snapshots.snapshot_format import SnapshotReader, WritingStopped
from metastore.engines.tests.engines_under_test import (
    ALL,
    export,
    hash_of,
    install,
    run,
    run_each,
    save,
)
from metastore.engines.tests.rocks_crashes import Power, open_cut_store
from metastore.transport.protocol.operations import Compact, LeaseGrant, LeaseRevoke
from metastore.transport.protocol.schema import delete_range, put


def fill(store: Any) -> None:
    run(store, LeaseGrant(5, 60))
    run(store, *(put(b"k%d" % place, b"1", lease=5) for place in range(9)))
    run_each(store, *(put(b"k%d" % place, b"2") for place in range(5)), delete_range(b"k2", b"k4"))


def content(path: Path) -> tuple[Any, ...]:
    with SnapshotReader(path, Files()) as reader:
        parts = [reader.versions(), reader.order(), reader.meta_rows()]
        return (reader.header, *(list(part) for part in parts))


def test_a_snapshot_excludes_entries_applied_between_its_request_and_its_checkpoint(
    tmp_path: Path,
) -> None:
    quiet = RocksStore(tmp_path / "quiet", node_id=7)
    fill(quiet)
    expected = content(quiet.export_snapshot(save(quiet)))
    quiet.close()

    store, binding = open_cut_store(Power(tmp_path / "data", tmp_path / "left"))
    fill(store)

    def meanwhile() -> None:
        run(store, LeaseRevoke(5), LeaseGrant(6, 60))
        run(store, *(put(b"k%d" % place, b"3") for place in range(20)))
        run(store, Compact(store.revision, False))
        assert store.compact_step(100) is True
        run(store, Compact(store.revision, True), delete_range(*ALL))

    binding.before_checkpoint = meanwhile
    assert content(store.export_snapshot(save(store))) == expected
    store.close()


def test_a_checkpoint_waits_until_rocksdb_has_merged_its_files(tmp_path: Path) -> None:
    store, binding = open_cut_store(Power(tmp_path / "data", tmp_path / "left"))
    fill(store)
    answers, left_at_checkpoint = [True, True, False], list[int]()
    binding.is_compaction_behind = lambda: answers.pop(0)
    binding.before_checkpoint = lambda: left_at_checkpoint.append(len(answers))
    save(store)
    store.close()
    assert left_at_checkpoint == [0]


def test_closing_does_not_wait_until_rocksdb_has_merged_its_files(tmp_path: Path) -> None:
    power = Power(tmp_path / "data", tmp_path / "left")
    store, binding = open_cut_store(power)
    fill(store)
    is_waiting = threading.Event()
    answers = iter([True] * 200)  # limited, so that a failure does not hang the test

    def is_behind() -> bool:
        is_waiting.set()
        return next(answers, False)

    binding.is_compaction_behind = is_behind
    errors: list[Exception | None] = []
    store.save_snapshot(errors.append)
    assert is_waiting.wait(10)
    store.close()
    assert "checkpoint" not in power.steps
    assert [type(error) for error in errors] == [WritingStopped]


def test_a_compaction_delayed_by_a_snapshot_continues_afterwards(tmp_path: Path) -> None:
    store, binding = open_cut_store(Power(tmp_path / "data", tmp_path / "left"))
    fill(store)
    size_bytes = store.size_bytes

    def meanwhile() -> None:
        run(store, Compact(store.revision, True))

    binding.before_checkpoint = meanwhile
    save(store)
    assert store.size_bytes == size_bytes
    while store.compact_step(3):
        pass
    assert store.size_bytes < size_bytes
    store.close()


def test_a_snapshot_fails_and_leaves_no_files_if_another_one_is_installed_meanwhile(
    tmp_path: Path,
) -> None:
    source = RocksStore(tmp_path / "source", node_id=1)
    fill(source)
    run_each(source, *(put(b"more", b"") for _ in range(9)))
    store, binding = open_cut_store(Power(tmp_path / "data", tmp_path / "left"))
    fill(store)
    binding.before_checkpoint = lambda: install(source, store, tmp_path / "received")
    done: queue.Queue[Exception | None] = queue.Queue()
    meta = store.save_snapshot(done.put)
    assert "superseded" in str(done.get(timeout=30))
    assert store.latest_snapshot() == source.latest_snapshot()
    with pytest.raises(FileNotFoundError):
        store.export_snapshot(meta)
    assert not list((tmp_path / "data" / "snapshots").glob("*" + UNFINISHED))
    store.close()
    source.close()


def test_closing_a_store_ends_running_scans_and_releases_the_database(tmp_path: Path) -> None:
    store = RocksStore(tmp_path / "data", node_id=7)
    fill(store)
    scan, history = store._frozen_versions(), store.history(2, store.revision)
    next(scan)
    next(history)
    store.close()
    for walk in (scan, history):
        with pytest.raises(StorageFailed, match="closed"):
            next(walk)
    again = RocksStore(tmp_path / "data", node_id=7)
    assert len(items_of(again)) == again.key_count == 7
    again.close()


def test_a_finished_scan_returns_no_more_rows(tmp_path: Path) -> None:
    store = RocksStore(tmp_path / "data", node_id=7)
    fill(store)
    scan = store.history(2, store.revision)
    assert list(scan)
    assert list(scan) == []
    store.close()


def test_opening_a_store_does_not_scan_the_keys(tmp_path: Path) -> None:
    power = Power(tmp_path / "data", tmp_path / "left")
    store, _ = open_cut_store(power)
    fill(store)
    store.close()
    again, binding = open_cut_store(power)
    assert again.key_count == 7
    assert set(binding.iterated) == {"meta", family_names(1).meta_rows}
    again.close()


def test_preparing_a_snapshot_removes_an_earlier_one_that_was_never_installed(
    tmp_path: Path,
) -> None:
    source = RocksStore(tmp_path / "source", node_id=1)
    store = RocksStore(tmp_path / "data", node_id=7)
    for _ in range(3):
        fill(source)
        meta = save(source)
        store.prepare_snapshot(meta, export(source, meta, tmp_path / "received"))
        families = {name.rpartition(".")[2] for name in store._binding.families() if "." in name}
        assert len(families) == 2
    store.install_snapshot(meta, tmp_path / "received")
    assert hash_of(store) == hash_of(source)
    store.close()
    source.close()


def test_only_the_newest_checkpoint_is_kept(tmp_path: Path) -> None:
    store = RocksStore(tmp_path / "data", node_id=7)
    metas = []
    for _ in range(4):
        fill(store)
        metas.append(save(store))
        store.export_snapshot(metas[-1])
    left = sorted(path.name for path in (tmp_path / "data" / "snapshots").iterdir())
    assert [name.endswith(".state") for name in left] == [False, True]
    with pytest.raises(FileNotFoundError, match=f"no snapshot {metas[0].index}"):
        store.export_snapshot(metas[0])
    store.close()


def test_a_database_with_a_missing_column_family_is_refused_as_damaged(tmp_path: Path) -> None:
    store = RocksStore(tmp_path / "data", node_id=7)
    fill(store)
    store.close()
    binding = open_database(tmp_path / "data" / "database")
    binding.drop_family(family_names(1).past)
    binding.close()
    with pytest.raises(StorageDamaged, match=r"past\.1"):
        RocksStore(tmp_path / "data", node_id=7)
    open_database(tmp_path / "data" / "database").close()  # the lock is free again


def overwrite_one_key(store: RocksStore) -> None:
    run(store, LeaseGrant(5, 60))
    run_each(store, *(put(b"k", b"%d" % place, lease=5) for place in range(6)), put(b"l", b""))


def versions_bytes(store: RocksStore) -> int:
    return sum(map(record_bytes, store._opened.records.versions()))


def test_an_installed_snapshot_contains_no_compacted_versions(tmp_path: Path) -> None:
    source = RocksStore(tmp_path / "source", node_id=1)
    overwrite_one_key(source)
    run(source, Compact(source.revision, False))
    store = RocksStore(tmp_path / "data", node_id=7)
    install(source, store, tmp_path / "received")
    assert store.size_bytes == versions_bytes(store) < source.size_bytes
    assert [change[2] for change in store._opened.records._changes.between((0, 0), 99)] == [b"l"]
    again = RocksStore(tmp_path / "again", node_id=7)
    install(store, again, tmp_path / "received")
    assert again.size_bytes == store.size_bytes
    for opened in (source, store, again):
        opened.close()


def test_a_damaged_snapshot_leaves_no_data_in_the_database(tmp_path: Path) -> None:
    source = RocksStore(tmp_path / "source", node_id=1)
    overwrite_one_key(source)
    meta = save(source)
    received = export(source, meta, tmp_path / "received")
    received.write_bytes(received.read_bytes()[:-1])
    store = RocksStore(tmp_path / "data", node_id=7)
    with pytest.raises(StorageDamaged):
        store.prepare_snapshot(meta, received)
    data = [name for name in store._binding.families() if "." in name]
    assert data == sorted(family_names(1))
    store.close()
    source.close()


def test_a_snapshot_gets_its_final_name_after_the_database_is_synced(tmp_path: Path) -> None:
    power = Power(tmp_path / "data", tmp_path / "left")
    store, _ = open_cut_store(power)
    overwrite_one_key(store)
    power.steps.clear()
    save(store)
    made = power.steps.index("checkpoint")
    named = ["sync_directory", "sync", "rename", "sync_directory"]
    assert power.steps[made + 1 :] == named
    store.close()

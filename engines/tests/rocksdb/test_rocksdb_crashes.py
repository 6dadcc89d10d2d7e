"""Tests the store of RocksDB after a crash or a power loss at any step."""

import shutil
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from integration.support.hardware.open_directories import copy_open_directory
from integration.support.store_contents import items_of
from metastore.engines.contract import LogRecord, SnapshotMeta, StorageFailed
from metastore.engines.disk.files import Files
from metastore.engines.rocksdb import loading
from metastore.engines.rocksdb.opening import open_database
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.snapshots.verification import verify
from metastore.engines.tests.engines_under_test import ALL, export, hash_of, read, run, save
from metastore.engines.tests.rocks_crashes import (
    CutBinding,
    CutFiles,
    Power,
    PowerLoss,
    every_cut,
    open_cut_store,
)
from metastore.engines.tests.rocksdb_files import newest_wal
from metastore.transport.protocol.operations import CompareResult, CompareTarget, LeaseGrant
from metastore.transport.protocol.schema import (
    compare,
    delete_range,
    encode_batch,
    encode_request,
    put,
    range_,
    txn,
)

COUNTER = b"counter"  # its version shows whether a put was applied twice


def entry(index: int) -> LogRecord:
    """Returns the entry with this index. The requests of every third entry fail, but the entry
    counts as applied."""
    if index % 3 == 0:
        never = compare(CompareTarget.VALUE, CompareResult.EQUAL, COUNTER, b"never")
        request = encode_request([txn([never], [put(COUNTER, b"no")]), put(b"", b"no key")])
    else:
        request = encode_request([put(COUNTER, b"%d" % index), put(b"k%d" % (index % 4), b"v")])
    return LogRecord(2, index, 0, encode_batch([request]))


def counted(index: int) -> int:
    return sum(1 for applied in range(1, index + 1) if applied % 3)


def counter_of(store: Any) -> int:
    found: Sequence[Any] = read(store, range_(COUNTER))[2]
    return found[0][4] if found else 0


def check_all_there_is(directory: Path) -> None:
    """Checks that there are no column families of an old generation and no unfinished files."""
    binding = open_database(directory / "database", read_only=True)
    families = {name.partition(".")[2] for name in binding.families() if "." in name}
    binding.close()
    assert len(families) == 1
    assert not list((directory / "snapshots").glob("*.unfinished"))


def test_the_applied_index_matches_the_stored_data_after_a_crash_at_any_step(
    tmp_path: Path,
) -> None:
    batches = [range(1, 4), range(4, 5), range(5, 10), range(10, 13)]

    def apply_all(store: Any) -> None:
        for batch in batches:
            store.apply([entry(index) for index in batch])

    boundaries = set()
    for left in every_cut(tmp_path, lambda store: None, apply_all):
        store = RocksStore(left, node_id=7)
        boundaries.add(store.last_applied)
        assert counter_of(store) == counted(store.last_applied)
        store.apply([entry(index) for index in range(store.last_applied + 1, 13)])
        assert counter_of(store) == counted(12)
        assert (store.applied.term, store.key_count, store.revision) == (2, 5, 1 + 2 * counted(12))
        store.close()
    assert boundaries == {0, 3, 4, 9, 12}


def test_a_failed_write_stops_the_store_until_the_store_is_opened_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, binding = open_cut_store(Power(tmp_path / "data", tmp_path / "left"))
    store.apply([entry(1)])
    with monkeypatch.context() as full:
        full.setattr(binding.inner, "write", no_space)
        with pytest.raises(StorageFailed, match="no space"):
            store.apply([entry(2)])
    refused: list[Callable[[], object]] = [
        lambda: store.apply([entry(2)]),
        lambda: store.skip(2, 2, b""),
        lambda: store.read(encode_request([range_(COUNTER)])),
        lambda: store.compact_step(10),
    ]
    for work in refused:
        with pytest.raises(StorageFailed, match="no space"):
            work()
    store.close()
    again = RocksStore(tmp_path / "data", node_id=7)
    again.apply([entry(2)])
    assert counter_of(again) == 2
    again.close()


def no_space(*_: object, **__: object) -> None:
    raise StorageFailed("no space left")


def test_a_configuration_and_its_applied_index_are_stored_together(tmp_path: Path) -> None:
    def skip_and_apply(store: Any) -> None:
        store.skip(2, 2, b"three members")
        store.apply([entry(3)])

    for left in every_cut(tmp_path, lambda store: store.apply([entry(1)]), skip_and_apply):
        store = RocksStore(left, node_id=7)
        configuration = b"" if store.last_applied == 1 else b"three members"
        assert store.applied == SnapshotMeta(store.last_applied, 2, configuration)
        store.close()


def fill(store: Any) -> None:
    store.apply([entry(index) for index in range(1, 13)])
    run(store, delete_range(b"k1"))


def compact(store: Any) -> None:
    run(store, (6, store.revision - 1, False))
    while store.compact_step(2):
        pass


def test_an_interrupted_compaction_is_continued_and_does_not_change_the_hash(
    tmp_path: Path,
) -> None:
    states = set()
    for left in every_cut(tmp_path, fill, compact):
        store = RocksStore(left, node_id=7)
        if not store.compacted_revision:
            compact(store)
        while store.compact_step(1):
            pass
        states.add((hash_of(store), store.size_bytes, store.key_count))
        kept = list(store._opened.records.versions())
        sizes = sum(len(record[0]) + len(record[1]) + 64 for record in kept)
        assert store.size_bytes == sizes
        store.close()
    assert len(states) == 1


@pytest.fixture
def received(tmp_path: Path) -> tuple[SnapshotMeta, Path]:
    """Returns a snapshot of another node that has applied many more entries."""
    source = RocksStore(tmp_path / "source", node_id=1)
    source.apply([entry(index) for index in range(1, 30)])
    source.skip(30, 3, b"members")
    meta = save(source)
    path = export(source, meta, tmp_path / "received")
    source.close()
    return meta, path


@pytest.mark.long
def test_an_interrupted_snapshot_install_leaves_the_old_or_the_new_state(
    tmp_path: Path, received: tuple[SnapshotMeta, Path]
) -> None:
    meta, path = received

    def install(store: Any) -> None:
        there = store._directory / "arrived"
        shutil.copyfile(path, there)
        store.prepare_snapshot(meta, there)
        store.install_snapshot(meta, there)

    outcomes = []
    for left in every_cut(tmp_path / "cuts", fill, install):
        store = RocksStore(left, node_id=7)
        outcomes.append(store.last_applied)
        assert counter_of(store) == counted(
            min(store.last_applied, 29) - (store.last_applied == 13)
        )
        latest = store.latest_snapshot()
        assert latest is None or latest.index <= store.last_applied
        if store.last_applied != meta.index:
            install(store)
        assert (store.applied, counter_of(store)) == (meta, counted(29))
        assert verify(store.export_snapshot(meta), Files()).meta == meta
        store.close()
        check_all_there_is(left)
        again = RocksStore(left, node_id=7)
        assert (again.applied, again.latest_snapshot()) == (meta, meta)
        again.close()
    assert set(outcomes) == {13, 30}
    assert outcomes == sorted(outcomes)


def test_an_installed_snapshot_is_durable_before_the_old_data_is_deleted(
    tmp_path: Path, received: tuple[SnapshotMeta, Path]
) -> None:
    meta, path = received
    power = Power(tmp_path / "data", tmp_path / "left")
    store, _ = open_cut_store(power)
    fill(store)
    store.prepare_snapshot(meta, path)
    power.steps.clear()
    store.install_snapshot(meta, path)
    assert power.steps[:5] == ["rename", "sync_directory", "write", "sync", "drop_family"]
    store.close()


def test_preparing_a_snapshot_flushes_its_data_to_disk(
    tmp_path: Path, received: tuple[SnapshotMeta, Path]
) -> None:
    meta, path = received
    power = Power(tmp_path / "data", tmp_path / "left")
    store, _ = open_cut_store(power)
    store.prepare_snapshot(meta, path)
    assert power.steps[-2:] == ["load", "flush"]
    assert "sync_file" in power.steps
    store.close()


@pytest.mark.long
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_an_interrupted_snapshot_leaves_no_files_and_the_next_one_is_complete(
    tmp_path: Path,
) -> None:
    def save_and_export(store: Any) -> None:
        meta = store.save_snapshot(lambda problem: None)
        for thread in threading.enumerate():
            if thread.name == "snapshot-writer":
                thread.join()
        store._binding.power.step("nothing")  # raises PowerLoss if the power was cut in the thread
        store.export_snapshot(meta)

    expected = None
    for left in every_cut(tmp_path, fill, save_and_export):
        store = RocksStore(left, node_id=7)
        assert (store.last_applied, counter_of(store)) == (13, counted(12))
        meta = save(store)
        assert store.latest_snapshot() == meta
        file = store.export_snapshot(meta)
        assert verify(file, Files()).meta == meta
        expected = expected or file.read_bytes()
        assert file.read_bytes() == expected
        store.close()
        check_all_there_is(left)


def test_a_store_can_be_opened_after_a_crash_during_its_first_start(tmp_path: Path) -> None:
    cut_at = 0
    while True:
        power = Power(tmp_path / str(cut_at) / "data", tmp_path / str(cut_at) / "left", cut_at)
        try:
            store, _ = open_cut_store(power)
        except PowerLoss:
            pass
        else:
            store.close()
            break
        again = RocksStore(power.copy, node_id=7)
        run(again, put(b"k", b"v"), delete_range(*ALL))
        again.close()
        check_all_there_is(power.copy)
        cut_at += 1
    assert cut_at > 4


def test_a_delete_is_undone_after_a_crash_at_any_step_of_the_delete_and_of_the_undoing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loading, "UNDONE_AT_ONCE", 1)
    keys = [b"k%d" % number for number in range(4)]
    request = encode_request([put(b"k0", b"newer"), delete_range(*ALL)])

    def fill(store: Any) -> None:
        run(store, LeaseGrant(7, 60), *(put(key, b"v", lease=7) for key in keys))

    def delete_and_undo(store: Any) -> None:
        slices = store.apply_in_slices([LogRecord(2, 2, 0, encode_batch([request]))], 1)
        for _ in keys[1:]:
            next(slices)
        loading.open_state(store._binding, store._generations.names, len(keys))

    cuts = 0
    for left in every_cut(tmp_path, fill, delete_and_undo):
        cuts += 1
        with closing(RocksStore(left, node_id=7)) as store:
            assert items_of(store) == [(key, b"v") for key in keys]
            assert list(store._state.leases.keys_of(7)) == keys
            assert len(list(store._opened.records.versions())) == len(keys)
    assert cuts > 2 * len(keys)


LAST = 9


class ForgettingBinding(CutBinding):
    """Records how much of the WAL the last sync covered. The test discards the rest."""

    synced_bytes = 0

    def sync(self) -> None:
        super().sync()
        self.synced_bytes = newest_wal(self.power.directory / "database").stat().st_size


def append_sync_apply(store: Any, acknowledged: list[int]) -> None:
    """Works like a single node: acknowledged entries are in the log and synced."""
    for index in range(1, LAST + 1):
        store.raft_log.append([entry(index)], (2, 7, index), None)
        store.raft_log.sync()
        acknowledged.append(index)
        store.apply([entry(index)])


def problem_after_cut(at: Path, kind: type[ForgettingBinding], cut_at: int) -> tuple[str, bool]:
    """Cuts the power before the given step. Returns the first problem or "", and whether the step
    was reached.
    """
    power = Power(at / "data", at / "left")
    power.directory.mkdir(parents=True)
    binding = kind(open_database(power.directory / "database", cache_bytes=1 << 20), power)
    store = RocksStore(power.directory, node_id=7, binding=binding, files=CutFiles(power))
    store.raft_log.recover()
    acknowledged: list[int] = []
    binding.synced_bytes = newest_wal(power.directory / "database").stat().st_size
    power.cut_at = len(power.steps) + cut_at
    with suppress(PowerLoss):
        append_sync_apply(store, acknowledged)
    is_cut, power.is_cut, power.cut_at = power.is_cut, False, None
    if not is_cut:
        copy_open_directory(power.directory, power.copy)
    store.close()
    killed = shutil.copytree(power.copy, at / "killed")  # the kernel still has all written data
    wal = newest_wal(power.copy / "database")
    wal.write_bytes(wal.read_bytes()[: binding.synced_bytes])
    return problem(killed, acknowledged) or problem(power.copy, acknowledged), is_cut


def problem(left: Path, acknowledged: list[int]) -> str:
    store = RocksStore(left, node_id=7)
    try:
        logged = [found.index for found in store.raft_log.recover().entries]
        if logged[: len(acknowledged)] != acknowledged:
            return f"acknowledged {acknowledged}, in the log {logged}"
        store.apply([entry(index) for index in range(store.last_applied + 1, LAST + 1)])
        found = counter_of(store)
        return "" if found == counted(LAST) else f"counted {found} for {counted(LAST)}"
    finally:
        store.close()


def problems(tmp_path: Path, kind: type[ForgettingBinding]) -> set[str]:
    found, cut_at, is_cut = set(), 0, True
    while is_cut:
        text, is_cut = problem_after_cut(tmp_path / str(cut_at), kind, cut_at)
        found.add(text)
        cut_at += 1
    return found - {""}


@pytest.mark.extended
def test_a_crash_loses_no_acknowledged_entry_and_no_entry_is_applied_twice(tmp_path: Path) -> None:
    assert not problems(tmp_path, ForgettingBinding)


def test_a_waiting_export_keeps_its_checkpoint_when_a_newer_one_is_saved(tmp_path: Path) -> None:
    class SlowLock:
        """Lets the store save a snapshot just before the export gets the lock."""

        def __enter__(self) -> None:
            checkpoints._exporting = lock
            run(store, put(b"k", b"newer"))
            save(store)
            lock.acquire()

        def __exit__(self, *_: object) -> None:
            lock.release()

    with closing(RocksStore(tmp_path, node_id=7)) as store:
        run(store, put(b"k", b"older"))
        meta = save(store)
        checkpoints: Any = store._snapshots
        lock, checkpoints._exporting = checkpoints._exporting, SlowLock()
        exported = store.export_snapshot(meta)
        assert verify(exported, Files()).meta == meta
        assert not exported.with_suffix("").exists(), "the old checkpoint was not removed"

"""Tests how the memory engine writes, loads and installs snapshots, and frees replaced states."""

import errno
import gc
import queue
import random
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Event, current_thread
from typing import Any

import pytest

from metastore.base.decoding import unpack
from metastore.engines import sessions
from metastore.engines.contract import LogRecord, SnapshotMeta, StorageDamaged, StorageFailed
from metastore.engines.disk.files import Files
from metastore.engines.leases import table as leases
from metastore.engines.memory import records as records_module
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.memory.store import (
    Loaded,
    MemoryStore,
    SnapshotRejected,
    empty_state,
    load_state,
)
from metastore.engines.snapshots.background import BackgroundWork
from metastore.engines.snapshots.directory import SnapshotDirectory, snapshot_name
from metastore.engines.snapshots.snapshot_format import (
    SnapshotHeader,
    WritingStopped,
    write_snapshot,
)
from metastore.engines.snapshots.verification import verify
from metastore.engines.tests.engines_under_test import (
    OPEN,
    apply_data,
    hash_of,
    install,
    run,
    run_each,
    save,
)
from metastore.engines.tests.record_changes import put as put_record
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    Compact,
    ComputeDigest,
    DeleteRange,
    LeaseGrant,
    SessionOpen,
)
from metastore.transport.protocol.schema import encode_internal, put

DIRECTORY = Path("/state")
RECEIVED = Path("/received/snapshot")
OLD, NEW = SnapshotMeta(5, 1, b"members"), SnapshotMeta(9, 2, b"others")
REVISION = 77
type Answers = queue.Queue[Any]


def write(
    disk: Files, meta: SnapshotMeta, count: int, path: Path | None = None, **changes: Any
) -> Path:
    """Writes a snapshot with `count` keys. Returns its path."""
    path = path or DIRECTORY / snapshot_name(meta)
    disk.make_directory(path.parent)
    state = empty_state().state
    state.keys.revision = REVISION
    parts = {
        "versions": [(b"k%05d" % place, b"v", 2, 3, 1, 0) for place in range(count)],
        "order": (),
        "meta_rows": state.meta_rows(),
    }
    write_snapshot(path, disk, SnapshotHeader(meta, REVISION, 0), **(parts | changes))
    return path


def opened(disk: Files, directory: Path = DIRECTORY) -> MemoryStore:
    return MemoryStore(directory, node_id=1, files=disk)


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


@pytest.mark.parametrize("has_room", [True, False])
@pytest.mark.parametrize("seed", [None, 1, 2, 3])
def test_a_power_loss_at_any_step_of_installing_leaves_the_old_or_the_new_state(
    disk: Any, power_cuts: Callable[..., bool], seed: int | None, has_room: bool
) -> None:  # D5
    for cut_at in range(100):
        disk.__init__(random.Random(f"{seed}/{cut_at}"))
        write(disk.files, SnapshotMeta(3, 1), 2)
        write(disk.files, OLD, 3)
        receive_without_sync(disk)
        store = opened(disk.files)
        disk.cut_power_after(cut_at)

        def install(store: MemoryStore = store) -> None:
            store.prepare_snapshot(NEW, RECEIVED, has_room)
            store.install_snapshot(NEW, RECEIVED)

        cut = power_cuts(install)
        disk.lose_power(keeps_nothing=seed is None)
        again = opened(disk.files)
        state = again.latest_snapshot(), again.applied, again.key_count
        assert state in [(OLD, OLD, 3), (NEW, NEW, 6)]
        assert cut or state[0] == NEW, "a finished install was lost"
        if not cut:
            break
    assert cut_at == 5, "expected four steps: file sync, rename, directory sync and removal"


def test_a_damaged_newest_snapshot_is_not_replaced_by_an_older_one(disk: Any) -> None:  # A14
    write(disk.files, OLD, 1)
    path = write(disk.files, NEW, 1)
    disk.write_file(path, disk.read_file(path)[:-1])
    with pytest.raises(StorageDamaged, match=path.name):
        opened(disk.files)


def test_a_snapshot_file_with_the_name_of_another_snapshot_is_refused(disk: Any) -> None:
    write(disk.files, OLD, 1, DIRECTORY / snapshot_name(NEW))
    with pytest.raises(StorageDamaged, match="contains"):
        opened(disk.files)


@pytest.mark.parametrize(
    "changes",
    [
        {"meta_rows": [(b"what is this", b"")]},
        {"meta_rows": ()},
        {"versions": [(b"lease is missing", b"", 2, 3, 1, 7)]},
        {"order": [(3, [b"k00000", b"unknown"])]},
    ],
)
def test_a_snapshot_with_valid_checksums_but_invalid_content_is_refused(
    disk: Any, changes: Any
) -> None:
    path = write(disk.files, NEW, 2, **changes)
    with pytest.raises(StorageDamaged):
        opened(disk.files)
    with pytest.raises(StorageDamaged):
        verify(path, disk.files)
    store = opened(disk.files, Path("/other"))
    for has_room in (True, False):
        with pytest.raises(StorageDamaged):
            store.prepare_snapshot(NEW, path, has_room)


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
    assert isinstance(done.get(timeout=30), WritingStopped), "a closed store must not write"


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
    assert [path.name for path in kept] == [snapshot_name(SnapshotMeta(5, 1))]
    assert store.export_snapshot(SnapshotMeta(5, 1)) == kept[-1]


def test_the_size_of_a_restored_store_excludes_compacted_versions(disk: Any) -> None:
    store = opened(disk.files)
    run_each(store, put(b"k", b"1" * 100), put(b"k", b"2"), Compact(3, False))
    done: Answers = queue.Queue()
    store.save_snapshot(done.put)
    assert done.get(timeout=30) is None
    again = opened(disk.files)
    while store.compact_step(10):
        pass
    assert (again.size_bytes, again.live_bytes) == (store.size_bytes, store.live_bytes)


class HeldFiles(Files):
    """Stops the snapshot writer before an operation until the test sets `go_on`."""

    def __init__(self, operation: str = "sync") -> None:
        self.reached = Event()
        self.go_on = Event()
        go_ahead = getattr(self, operation)

        def wait(argument: Any) -> Any:
            if current_thread().name == "snapshot-writer":
                self.reached.set()
                self.go_on.wait(timeout=30)
            return go_ahead(argument)

        setattr(self, operation, wait)


@pytest.fixture
def saving(tmp_path: Path) -> Iterator[Callable[..., tuple[MemoryStore, HeldFiles, Answers]]]:
    stores: list[MemoryStore] = []

    def start(
        operation: str = "sync", work: Callable[[MemoryStore], object] = lambda store: None
    ) -> tuple[MemoryStore, HeldFiles, Answers]:
        files, done = HeldFiles(operation), queue.Queue[Any]()
        stores.append(opened(files, tmp_path / "state"))
        stores[-1].skip(1, 1, b"")
        work(stores[-1])
        stores[-1].save_snapshot(done.put)
        assert files.reached.wait(timeout=30)
        return stores[-1], files, done

    yield start
    for store in stores:
        store.close()


class WorkForLater(BackgroundWork):
    """Starts no thread. Keeps the work functions instead."""

    def __init__(self) -> None:
        super().__init__()
        self.kept: list[Callable[[], object]] = []

    def start[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        self.kept.append(work)


def test_snapshots_and_digests_encode_leases_and_sessions_in_a_background_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = WorkForLater()
    store = MemoryStore(tmp_path, node_id=1, work=work)
    run_each(store, *(LeaseGrant(lease, 60) for lease in range(1, 101)))
    run_each(store, *(SessionOpen(session) for session in range(100)))
    listed: list[object] = []
    for module in (leases, sessions):
        monkeypatch.setattr(module, "_encode", lambda kept: listed.append(kept) or b"row")
    store.save_snapshot(lambda _: None)
    store.report_digests(lambda _: None)
    store.apply([LogRecord(1, store.last_applied + 1, 0, encode_internal(1, [ComputeDigest()]))])
    assert (len(work.kept), listed) == (2, [])
    for function in work.kept:
        function()
    assert len(listed) == 2 * 200


def test_a_second_snapshot_is_refused_while_one_is_being_written(saving: Any) -> None:
    store, files, done = saving()
    with pytest.raises(ValueError, match="already being written"):
        store.save_snapshot(done.put)
    with pytest.raises(FileNotFoundError):
        store.export_snapshot(SnapshotMeta(1, 1))
    files.go_on.set()
    assert done.get(timeout=30) is None
    assert store.export_snapshot(SnapshotMeta(1, 1)).exists()


def test_compaction_removes_no_versions_while_a_snapshot_is_written(
    saving: Any, tmp_path: Path
) -> None:
    def fill(store: MemoryStore) -> None:
        run_each(store, put(b"k", b"1"), put(b"k", b"2"), put(b"gone", b""))

    store, files, done = saving("create", fill)  # not a byte is written yet
    expected, size = hash_of(store, 4), store.size_bytes
    run(store, DeleteRange(b"\x00", b"\x00", 0))
    run(store, Compact(store.revision, True))
    assert store.compact_step(100)
    assert store.size_bytes > size
    files.go_on.set()
    assert done.get(timeout=30) is None
    again = opened(Files(), tmp_path / "state")
    assert hash_of(again, 4) == expected
    store.compact_step(100)
    assert store.size_bytes < size


def test_compaction_removes_no_versions_while_a_hash_is_computed(tmp_path: Path) -> None:
    work = WorkForLater()
    store = MemoryStore(tmp_path, node_id=1, work=work)
    run_each(store, put(b"k", b"1"), put(b"k", b"2"), put(b"k", b"3"))
    for _ in range(2):
        store.hash_at(2, lambda _: None)
    first, second = work.kept
    expected, size = first(), store.size_bytes
    run(store, Compact(store.revision, True))
    assert store.compact_step(100)
    assert store.size_bytes == size
    assert second() == expected
    store.compact_step(100)
    assert store.size_bytes < size


def test_an_older_snapshot_that_ends_late_does_not_become_the_latest(
    saving: Any, tmp_path: Path
) -> None:
    received = write(Files(), NEW, 6, tmp_path / "received")
    store, files, done = saving()
    store.install_snapshot(NEW, received)
    files.go_on.set()
    assert done.get(timeout=30) is None
    assert store.latest_snapshot() == NEW


def test_the_callback_of_a_finished_snapshot_can_start_the_next_snapshot(disk: Any) -> None:
    store = opened(disk.files)
    store.skip(1, 1, b"")
    answers: Answers = queue.Queue()

    def again(problem: Exception | None) -> None:
        answers.put(problem)
        store.save_snapshot(answers.put)

    store.save_snapshot(again)
    assert [answers.get(timeout=30) for _ in range(2)] == [None, None]


def test_a_closed_store_answers_a_hash_with_an_error(disk: Any) -> None:
    store = opened(disk.files)
    run(store, put(b"k", b"v"))
    store.close()
    replies: Answers = queue.Queue()
    store.hash_at(0, replies.put)
    ((_, _, message, _),) = unpack(replies.get(timeout=30))
    assert "closed" in message


DEADLINE_S = 30.0


@pytest.fixture
def no_collector() -> Iterator[None]:
    """Disables the cyclic garbage collector. A node excludes its state from this collector."""
    gc.disable()
    yield
    gc.enable()


def wait_until_done(store: MemoryStore) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while store._work.count("reclaimer"):
        assert time.monotonic() < deadline
        time.sleep(0.001)


@pytest.mark.usefixtures("no_collector")
def test_a_replaced_state_is_freed_without_the_garbage_collector(
    open_store: OPEN, tmp_path: Path
) -> None:
    source, target = open_store("source"), open_store("target")
    run(source, put(b"new", b""))
    gone = [weakref.ref(target._state), weakref.ref(target._state.leases)]
    install(source, target, tmp_path / "received")
    assert [reference() for reference in gone] == [None, None]


def replaced(tmp_path: Path) -> tuple[MemoryStore, MemoryStore, MemoryRecords]:
    """Returns a store that sends a snapshot, a store that receives it, and the records of the
    second store. The snapshot will replace these records."""
    source = MemoryStore(tmp_path / "source", node_id=1)
    target = MemoryStore(tmp_path / "target", node_id=2)
    run(source, put(b"new", b""))
    run(source, put(b"newer", b""))
    run(target, *(put(b"k%d" % number, b"") for number in range(5)))
    return source, target, target._records


def test_replaced_records_are_kept_until_a_running_hash_is_finished(tmp_path: Path) -> None:
    source, target, before = replaced(tmp_path)
    may_end, has_ended = threading.Event(), threading.Event()
    target._start("hasher", lambda: may_end.wait(DEADLINE_S), lambda _: has_ended.set())
    install(source, target, tmp_path / "received")
    wait_until_done(target)
    assert len(before) == 5
    may_end.set()
    assert has_ended.wait(DEADLINE_S)
    assert len(before) == 0


@pytest.mark.parametrize(("readers", "kept"), [(0, 0), (1, 5)])
def test_without_room_the_old_records_are_freed_before_the_load_unless_a_thread_reads_them(
    disk: Any, monkeypatch: pytest.MonkeyPatch, readers: int, kept: int
) -> None:
    write(disk.files, OLD, 5)
    write(disk.files, NEW, 6, RECEIVED)
    store = opened(disk.files)
    before, counts = store._records, []
    store._state.keys.compaction_pauses += readers

    def load(path: Path, files: Files) -> Loaded:
        counts.append(len(before))
        return load_state(path, files)

    monkeypatch.setattr("metastore.engines.memory.store.load_state", load)
    with pytest.raises(StorageDamaged, match="expected"):
        store.prepare_snapshot(OLD, RECEIVED, has_room=False)
    store.prepare_snapshot(NEW, RECEIVED, has_room=False)
    store.discard_prepared()
    store.prepare_snapshot(NEW, RECEIVED, has_room=False)
    assert store.key_count == 5
    store.install_snapshot(NEW, RECEIVED)
    assert (counts, store.applied, store.key_count) == ([kept], NEW, 6)


def test_a_store_that_closes_does_not_wait_for_work_on_a_replaced_state(tmp_path: Path) -> None:
    source, target, before = replaced(tmp_path)
    target._state.keys.compaction_pauses += 1
    install(source, target, tmp_path / "received")
    target.close()
    assert len(before) == 5


class Clock:
    """Replaces the module `time`, with a different sleep function."""

    def __init__(self, sleep: Any) -> None:
        self.sleep = sleep


def test_replaced_records_are_freed_in_small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeing a million records at once would block every thread for longer than a heartbeat
    interval."""
    records, left = MemoryRecords(), list[int]()
    for number in range(10):
        put_record(records, b"k%d" % number, number + 2)
    monkeypatch.setattr(records_module, "FREED_AT_ONCE", 4)
    monkeypatch.setattr(records_module, "time", Clock(lambda _: left.append(len(records))))
    records.free_incrementally()
    assert left == [6, 2, 0]
    assert list(records.changes(0, 99)) == records.select(b"", None, 0) == []


@pytest.mark.parametrize("damage", ["versions", "order", "meta rows", "revision"])
def test_a_snapshot_that_could_not_be_loaded_does_not_replace_the_previous_one(
    disk: Any, damage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = opened(disk.files)
    run(store, schema.txn([], [schema.put(b"a", b""), schema.put(b"b", b"")]))
    previous = save(store)
    run(store, schema.put(b"c", b""))
    frozen, rows = store._records.freeze(store.revision), list(store._state.snapshot_rows())
    with monkeypatch.context() as patch:
        if damage == "versions":
            twice = sorted([*frozen.versions()] * 2)
            patch.setattr(type(frozen), "versions", lambda _: iter(twice))
        elif damage == "order":
            patch.setattr(type(frozen), "order", lambda *_: iter([(2, [b"a", b"x"])]))
        else:
            invalid = [(b"lease/1", b""), *rows] if damage == "meta rows" else []
            patch.setattr(store._state, "snapshot_rows", lambda: iter(invalid))
        done: Answers = queue.Queue()
        store.save_snapshot(done.put)
        error = done.get(timeout=30)
    assert isinstance(error, SnapshotRejected)
    assert not isinstance(error, StorageDamaged), "StorageDamaged would stop the node"
    assert store.latest_snapshot() == opened(disk.files).applied == previous
    assert save(store) == opened(disk.files).applied


def test_only_a_durable_snapshot_replaces_an_older_one(tmp_path: Path) -> None:
    """A received file can get its name while the store finishes a snapshot of its own."""
    directory = SnapshotDirectory(tmp_path, Files())
    paths = [directory.file_of(SnapshotMeta(index, 1)) for index in (1, 2, 3)]
    for path in paths:
        path.touch()
    directory.on_durable(SnapshotMeta(2, 1))
    assert directory.open() == paths[1:]

"""Tests which operations the memory engine delays, refuses or continues during a snapshot."""

import queue
from collections.abc import Callable, Iterator
from pathlib import Path
from threading import Event, current_thread
from typing import Any, TypeVar

import pytest

from metastore.engines import leases, sessions
from metastore.engines.contract import LogRecord, SnapshotMeta
from metastore.engines.files import Files
from metastore.engines.memory.store import MemoryStore
from metastore.engines.snapshots.background import BackgroundWork
from metastore.engines.tests.engines_under_test import hash_of, run, run_each
from metastore.engines.tests.memory_snapshots import NEW, Answers, opened, write
from metastore.transport.protocol.schema import Op, decode_results, encode_internal, put

T = TypeVar("T")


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

    def start(self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        self.kept.append(work)


def test_snapshots_and_digests_encode_leases_and_sessions_in_a_background_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = WorkForLater()
    store = MemoryStore(tmp_path, node_id=1, work=work)
    run_each(store, *((int(Op.LEASE_GRANT), lease, 60) for lease in range(1, 101)))
    run_each(store, *((int(Op.SESSION_OPEN), session) for session in range(100)))
    listed: list[object] = []
    for module in (leases, sessions):
        monkeypatch.setattr(module, "_encode", lambda kept: listed.append(kept) or b"row")
    store.save_snapshot(lambda _: None)
    store.report_digests(lambda _: None)
    store.apply([LogRecord(1, store.last_applied + 1, 0, encode_internal(1, [(int(Op.CHECK),)]))])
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
    run(store, (Op.DELETE_RANGE, b"\x00", b"\x00", 0))
    run(store, (Op.COMPACT, store.revision, True))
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
    run(store, (Op.COMPACT, store.revision, True))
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
    ((_, message),) = decode_results(replies.get(timeout=30))
    assert "closed" in message

"""Backups of a running node: their content, their maximum number, and their timeout."""

import hashlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from queue import Queue
from typing import Any

import msgpack
import pytest

from metastore.engines.contract import SnapshotMeta
from metastore.engines.memory.store import MemoryStore
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.store import Store
from metastore.node.member_record import Membership
from metastore.node.requests.backups import (
    BACKUPS_MAX,
    IDLE_MS_MAX,
    PIECES_MAX,
    Backups,
    BackupStepDone,
)
from metastore.node.storage.recovery import BOOTSTRAP_INDEX, BOOTSTRAP_TERM
from metastore.node.tests.data_directories import CONTENTS, LAST_INDEX, REVISION, entries, quiet
from metastore.offline.restore import check_backup
from metastore.transport.protocol.envelope import BackupRequest, Fetch

CHECK_MS = 100
CLIENT = b"client"


class Node:
    """`Backups` with a real store. `take` processes one item of the inbox, like the loop."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.inbox: Queue[BackupStepDone | Exception | None] = Queue()
        self.answers: list[tuple[bytes, list[Any]]] = []
        self.backups = Backups(store, self.save_now, self.answer, self.inbox.put, check_ms=CHECK_MS)
        self.is_saving = False
        store.skip(BOOTSTRAP_INDEX, BOOTSTRAP_TERM, Membership().encode())
        store.apply(entries())

    def save_now(self) -> SnapshotMeta | None:
        latest = self.store.latest_snapshot()
        if latest is not None and latest.index == self.store.last_applied:
            return latest
        if not self.is_saving:
            self.is_saving = True
            self.store.save_snapshot(self.inbox.put)
        return None

    def answer(self, identity: bytes, frame: bytes) -> None:
        self.answers.append((identity, msgpack.unpackb(frame)))

    def take(self) -> None:
        item = self.inbox.get(timeout=30)
        if isinstance(item, BackupStepDone):
            self.backups.on_done(item)
        else:
            self.is_saving = False
            self.backups.on_saved(item)

    def ask(self, request_id: int, identity: bytes = CLIENT) -> None:
        self.backups.on_frame(identity, BackupRequest(request_id))

    def ready(self, request_id: int = 1, identity: bytes = CLIENT) -> list[Any]:
        """Requests a backup. Returns [size, revision, index, sha256]."""
        self.ask(request_id, identity)
        return self.answer_to(request_id, identity)[3:]

    def answer_to(self, request_id: int, identity: bytes = CLIENT) -> list[Any]:
        while True:
            for place, (to, frame) in enumerate(self.answers):
                if (to, frame[2]) == (identity, request_id):
                    del self.answers[place]
                    return frame
            self.take()

    def fetch(
        self, request_id: int, at: int, backup: int = 1, identity: bytes = CLIENT
    ) -> list[Any]:
        self.backups.on_frame(identity, Fetch(request_id, backup, at, 100))
        return self.answer_to(request_id, identity)

    def fetch_all(self, size: int) -> bytes:
        return b"".join(self.fetch(100 + at, at)[3] for at in range(0, size, 100))


@pytest.fixture(params=["memory", "rocksdb"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Node]:
    if request.param == "rocksdb":
        pytest.importorskip("rocksdict")
    make: Callable[..., Any] = {"memory": MemoryStore, "rocksdb": RocksStore}[request.param]
    store = make(tmp_path / "store", node_id=1)
    made = Node(store)
    yield made
    store.close()
    made.backups.close()


def open_files() -> int:
    """Returns the number of snapshot files that this process has open. It is 0 before a backup."""
    links = [os.path.join("/proc/self/fd", name) for name in os.listdir("/proc/self/fd")]
    targets = [os.readlink(link) for link in links if os.path.islink(link)]
    return sum(target.removesuffix(" (deleted)").endswith(".state") for target in targets)


def test_a_backup_is_the_whole_state_as_of_one_index(node: Node, tmp_path: Path) -> None:
    size, revision, index, sha256 = node.ready()
    assert (revision, index) == (REVISION, LAST_INDEX)
    data = node.fetch_all(size)
    assert len(data) == size
    assert hashlib.sha256(data).digest() == sha256
    (tmp_path / "backup").write_bytes(data)
    header = check_backup(tmp_path / "backup", quiet)
    assert (header.meta.index, header.revision) == (LAST_INDEX, REVISION)
    assert all(value in data for value in CONTENTS.values())


def test_a_backup_does_not_contain_entries_applied_after_its_request(node: Node) -> None:
    node.ask(1)
    (more,) = entries()[:1]
    node.store.apply([type(more)(more.term, LAST_INDEX + 1, 0, more.data)])
    assert node.answer_to(1)[4:6] == [REVISION, LAST_INDEX]


def test_a_backup_does_not_use_a_snapshot_that_is_older_than_its_request(node: Node) -> None:
    """The store is already saving that snapshot when the client requests the backup."""
    node.save_now()
    (more,) = entries()[:1]
    node.store.apply([type(more)(more.term, LAST_INDEX + 1, 0, more.data)])
    assert node.ready()[2] == LAST_INDEX + 1


def test_a_backup_stays_whole_though_the_store_removes_its_file(node: Node, tmp_path: Path) -> None:
    size, _, _, sha256 = node.ready()
    for file in (tmp_path / "store").rglob("*.state"):
        file.unlink()
    assert hashlib.sha256(node.fetch_all(size)).digest() == sha256


def test_a_backup_request_is_refused_if_its_snapshot_fails(node: Node) -> None:
    node.is_saving = True  # the snapshot was started for another purpose
    node.ask(1)
    node.backups.on_saved(OSError("no space left"))
    frame = node.answer_to(1)
    assert frame[1] == 9
    assert frame[3] == "unavailable"
    assert "no space left" in frame[4]
    assert node.backups.count == 0


def test_a_backup_request_is_refused_if_the_export_of_its_snapshot_fails(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(meta: SnapshotMeta) -> Path:
        raise FileNotFoundError(f"no snapshot {meta.index}")

    monkeypatch.setattr(node.store, "export_snapshot", fail)
    node.ask(1)
    frame = node.answer_to(1)
    assert (frame[1], frame[3]) == (9, "unavailable")
    assert f"no snapshot {LAST_INDEX}" in frame[4]
    assert node.backups.count == 0


def test_simultaneous_backups_beyond_the_limit_are_refused(node: Node) -> None:
    for request_id in range(1, BACKUPS_MAX + 1):
        node.ready(request_id)
    node.ask(99, b"another")
    frame = node.answer_to(99, b"another")
    assert (frame[1], frame[3]) == (9, "unavailable")
    assert f"{BACKUPS_MAX} backups of this node are in progress" in frame[4]


@pytest.mark.linux  # open_files
def test_a_fetch_at_the_end_of_the_file_ends_the_backup(node: Node) -> None:
    for request_id in range(1, BACKUPS_MAX + 2):
        size = node.ready(request_id)[0]
        assert node.fetch(50, size, backup=request_id)[3] == b""
    assert node.backups.count == 0
    assert open_files() == 0


def test_a_second_backup_with_the_same_request_id_is_refused(node: Node) -> None:
    node.ready(1)
    node.ask(1)
    assert node.answer_to(1)[3] == "invalid"
    assert node.backups.count == 1


def test_a_backup_cannot_be_fetched_by_another_connection(node: Node) -> None:
    node.ready(1)
    frame = node.fetch(2, 0, identity=b"another")
    assert (frame[1], frame[3]) == (9, "invalid")
    assert "no backup 1" in frame[4]


def test_simultaneous_fetches_beyond_the_limit_are_refused(node: Node) -> None:
    node.ready(1)
    for request_id in range(10, 10 + PIECES_MAX + 1):
        node.backups.on_frame(CLIENT, Fetch(request_id, 1, 0, 10))
    refused = node.answer_to(10 + PIECES_MAX)
    assert (refused[1], refused[3]) == (9, "unavailable")
    for request_id in range(10, 10 + PIECES_MAX):
        assert node.answer_to(request_id)[1] == 8


@pytest.mark.linux  # open_files
def test_a_backup_is_dropped_after_a_time_without_fetches(node: Node) -> None:
    node.ready(1)
    assert open_files() == 1
    for _ in range(IDLE_MS_MAX // CHECK_MS):
        node.backups.on_check()
    assert node.fetch(2, 0)[1] == 8
    for _ in range(IDLE_MS_MAX // CHECK_MS):
        node.backups.on_check()
    assert node.backups.count == 1
    node.backups.on_check()
    assert node.backups.count == 0
    assert node.fetch(3, 0)[3] == "invalid"
    assert open_files() == 0


def test_a_backup_does_not_time_out_while_the_node_prepares_its_file(node: Node) -> None:
    node.ask(1)
    for _ in range(IDLE_MS_MAX // CHECK_MS + 1):
        node.backups.on_check()
    assert node.answer_to(1)[1] == 7


def test_the_file_of_a_backup_stays_open_until_all_its_reads_have_ended(node: Node) -> None:
    size = node.ready(1)[0]
    exported = next(iter(node.backups._backups.values())).exported
    assert exported is not None
    node.backups.on_frame(CLIENT, Fetch(2, 1, 0, 10))
    assert node.fetch(3, size)[3] == b""
    if node.backups.count:  # the loop has not processed the end of the read yet
        os.fstat(exported.descriptor)
    assert node.answer_to(2)[1] == 8
    assert node.backups.count == 0
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(exported.descriptor)


@pytest.mark.linux  # open_files
def test_closing_the_backups_closes_all_their_files(node: Node) -> None:
    node.ready(1)
    node.ask(2)
    node.store.close()
    node.backups.close()
    while not node.inbox.empty():
        item = node.inbox.get()
        if isinstance(item, BackupStepDone):
            node.backups.on_done(item)
    assert open_files() == 0

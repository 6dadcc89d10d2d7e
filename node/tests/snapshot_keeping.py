"""The snapshot components with a real store and log, and a sender that sends nothing."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from queue import Queue
from typing import Any, NamedTuple

from metastore.engines.contract import SnapshotMeta
from metastore.engines.disk.files import Files
from metastore.engines.memory.store import MemoryStore
from metastore.engines.snapshots.background import Pace
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.raft.model import Entry
from metastore.node.services.capacity import LOG_BYTES_MAX, Capacity
from metastore.node.settings.sources import load
from metastore.node.storage.recovery import InMemoryLog
from metastore.node.storage.snapshot_installer import SnapshotInstaller
from metastore.node.storage.snapshot_policy import SnapshotPolicy
from metastore.node.storage.snapshot_reports import Saved, Sent, SnapshotReceived, Unusable
from metastore.node.storage.snapshot_saver import SnapshotSaver
from metastore.node.storage.snapshot_transfers import SnapshotTransfers
from metastore.node.tests.bootstrap import bootstrapped_by, snapshot_of
from metastore.transport.protocol import schema

BOOTSTRAPPED = bootstrapped_by(1, 2, 3)
FIRST = snapshot_of(1, 1, BOOTSTRAPPED)
ADDRESS = "tcp://127.0.0.1:1"


class CountingStore(MemoryStore):
    """Records which snapshots were requested. The reports of the saving threads arrive later."""

    asked: list[int]
    pace: Callable[[], Pace]  # of the last snapshot

    def save_snapshot(
        self,
        done: Callable[[Exception | None], None],
        pace: Callable[[], Pace] = lambda: Pace.NORMAL,
    ) -> SnapshotMeta:
        self.asked.append(self.last_applied)
        self.pace = pace
        return super().save_snapshot(done, pace)

    def may_be_slow(self) -> bool:
        return self.pace() is Pace.THROTTLED


class Node:
    """The snapshot components with a real store and log. `apply` does the work of the loop."""

    def __init__(self, folder: Path, supported_bytes: int | None = 0, **limits: int | None) -> None:
        self.reports: Queue[Saved | Sent | SnapshotReceived | Unusable] = Queue()
        self.store = CountingStore(folder, node_id=1)
        self.store.asked = []
        self.store.skip(1, 1, BOOTSTRAPPED.encode())
        self.in_memory_log = InMemoryLog(FIRST)
        self.in_memory_log.apply_snapshot(FIRST)
        sizes = {"entries": 10, "bytes": 1 << 20, "trailing_entries": 3} | limits
        settings = load(["--node-id=2", f"--data-dir={folder}"], {})
        limited = replace(settings, **{f"snapshot_{name}": size for name, size in sizes.items()})
        policy = SnapshotPolicy(limited, self.store, LOG_BYTES_MAX)
        capacity = Capacity(0, supported_bytes=supported_bytes or 0)
        store, log, report = self.store, self.in_memory_log, self.reports.put
        self.transfers = SnapshotTransfers(limited, policy, store, log, report)
        self.saver = SnapshotSaver(policy, store, log, self.transfers, report)
        self.installer = SnapshotInstaller(
            limited.node_id, store, self.saver, report, Files(), capacity.has_room_for
        )

    def apply(self, count: int, value: bytes = b"v") -> None:
        for _ in range(count):
            index = self.store.last_applied + 1
            request = schema.encode_request([schema.put(b"%d" % index, value)])
            entry = Entry(1, index, data=schema.encode_batch([request]))
            self.in_memory_log.append([entry])
            self.store.apply([entry])
            self.saver.note_applied(len(entry.data))
            self.saver.maybe_save()

    def saved(self) -> Saved:
        report = self.reports.get(timeout=10)
        assert isinstance(report, Saved)
        return report

    def save_now(self) -> SnapshotMeta:
        """Applies entries until a snapshot is saved, and processes the report about it."""
        self.apply(10)
        meta = self.saver.on_saved(self.saved())
        assert meta is not None
        return meta


class Started(NamedTuple):
    to: int
    address: str
    metadata: dict[str, Any]
    find_path: Callable[[], Path]
    on_done: Callable[[bool, str], None]


class Sender:
    """Records the transfers. The test ends them."""

    def __init__(self) -> None:
        self.started: list[Started] = []

    def start(
        self,
        peer_id: int,
        address: str,
        meta: dict[str, Any],
        find_path: Callable[[], Path],
        on_done: Callable[[bool, str], None],
    ) -> None:
        self.started.append(Started(peer_id, address, meta, find_path, on_done))


def message_for(to: int, meta: SnapshotMeta) -> InstallSnapshot:
    snapshot = snapshot_of(meta.index, meta.term, BOOTSTRAPPED)
    return InstallSnapshot(sender=1, to=to, term=5, snapshot=snapshot)


def received_from(sender_node: Node, folder: Path, **changes: object) -> SnapshotReceived:
    """Returns what a node receives when `sender_node` sends its newest snapshot. `changes` replaces
    some of the metadata."""
    meta, sender = sender_node.save_now(), Sender()
    sender_node.transfers.send(message_for(2, meta), ADDRESS, sender)
    sender_node.transfers.on_sent(2, False)
    [started] = sender.started
    folder.mkdir()
    copy = folder / "file"
    copy.write_bytes(started.find_path().read_bytes())
    return SnapshotReceived(1, started.metadata | changes, copy)

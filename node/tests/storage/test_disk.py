"""The disk thread reports writes as durable only after a sync, and reports failures to the loop."""

import threading
from collections.abc import Sequence
from queue import Queue
from typing import Any

import pytest

from metastore.engines.contract import LogEntry, SnapshotMeta, StorageFailed
from metastore.node.raft.messages import StorageAppend
from metastore.node.raft.model import Entry, EntryType, HardState
from metastore.node.storage.disk import Append, Compact, DiskFailed, DiskThread, Durable


class RecordingLog:
    """Records the calls in order. The test can delay a sync or make it fail."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.may_sync = threading.Event()
        self.may_sync.set()
        self.in_sync = threading.Event()
        self.failure: Exception | None = None

    def append(
        self,
        entries: Sequence[LogEntry],
        hard_state: tuple[int, int, int] | None,
        snapshot: SnapshotMeta | None,
    ) -> None:
        self.calls.append(f"append {[e.index for e in entries]} {hard_state}")

    def sync(self) -> None:
        self.in_sync.set()
        self.may_sync.wait(10)
        if self.failure is not None:
            raise self.failure
        self.calls.append("sync")

    def compact(self, snapshot: SnapshotMeta) -> None:
        self.calls.append(f"compact {snapshot.index}")


def entry(index: int, hard_state: HardState | None = None) -> Append:
    return Append(StorageAppend(entries=(Entry(1, index),), hard_state=hard_state))


def started(log: RecordingLog, **options: Any) -> tuple[DiskThread, Queue[Durable | DiskFailed]]:
    reports: Queue[Durable | DiskFailed] = Queue()
    disk = DiskThread(log, reports.put, **options)
    disk.start()
    return disk, reports


def test_an_append_is_reported_only_after_its_sync() -> None:
    log = RecordingLog()
    log.may_sync.clear()
    disk, reports = started(log)
    disk.submit(entry(1))
    assert log.in_sync.wait(10)
    assert reports.empty()
    assert disk.outstanding == 1
    log.may_sync.set()
    report = reports.get(timeout=10)
    assert isinstance(report, Durable)
    assert log.calls == ["append [1] None", "sync"]
    assert disk.close(10)
    assert disk.outstanding == 0


def test_appends_submitted_during_a_sync_share_the_next_sync() -> None:
    log = RecordingLog()
    log.may_sync.clear()
    disk, reports = started(log)
    disk.submit(entry(1))
    assert log.in_sync.wait(10)
    for index in (2, 3, 4):
        disk.submit(entry(index))
    log.may_sync.set()
    first, second = reports.get(timeout=10), reports.get(timeout=10)
    assert isinstance(first, Durable)
    assert isinstance(second, Durable)
    assert [m.entries[0].index for m in second.messages] == [2, 3, 4]
    assert log.calls.count("sync") == 2
    assert disk.close(10)


def test_a_commit_index_alone_needs_no_sync_but_a_term_or_vote_does() -> None:
    log = RecordingLog()
    disk, reports = started(log)
    for state in (HardState(1, 0, 0), HardState(1, 0, 5), HardState(1, 2, 5), HardState(2, 0, 5)):
        disk.submit(Append(StorageAppend(hard_state=state)))
        reports.get(timeout=10)
    assert log.calls.count("sync") == 3
    assert log.calls[2:4] == ["append [] (1, 0, 5)", "append [] (1, 2, 5)"]
    assert disk.close(10)


@pytest.mark.parametrize("mode", ["always", "interval", "never"])
def test_a_commit_index_that_must_be_durable_is_synced(mode: str) -> None:
    log = RecordingLog()
    disk, reports = started(log, sync=mode, sync_interval_s=60.0)
    for commit_index, force_sync in ((1, False), (2, True), (3, False)):
        message = StorageAppend(hard_state=HardState(1, 0, commit_index))
        disk.submit(Append(message, force_sync=force_sync))
        reports.get(timeout=10)
    states = [f"append [] (1, 0, {commit_index})" for commit_index in (1, 2, 3)]
    assert log.calls[-5:] == [states[0], "sync", states[1], "sync", states[2]]
    assert disk.close(10)


@pytest.mark.parametrize("error", [StorageFailed("no"), OSError(28, "full")])
def test_a_failed_sync_reports_the_failure_and_never_the_append(error: Exception) -> None:
    log = RecordingLog()
    log.failure = error
    disk, reports = started(log)
    disk.submit(entry(1))
    report = reports.get(timeout=10)
    assert isinstance(report, DiskFailed)
    assert report.error is error
    assert disk.close(10)
    assert reports.empty()


def test_closing_the_disk_thread_completes_all_submitted_jobs() -> None:
    log = RecordingLog()
    disk, reports = started(log)
    disk.submit(entry(1))
    disk.submit(Compact(SnapshotMeta(1, 1)))
    assert disk.close(10)
    assert isinstance(reports.get(timeout=10), Durable)
    assert log.calls[-1] == "compact 1"


@pytest.mark.parametrize("mode", ["interval", "never"])
def test_a_vote_is_synced_in_every_mode(mode: str) -> None:
    log = RecordingLog()
    disk, reports = started(log, sync=mode, sync_interval_s=60.0)
    disk.submit(entry(1))
    assert isinstance(reports.get(timeout=10), Durable)
    assert "sync" not in log.calls
    disk.submit(Append(StorageAppend(hard_state=HardState(3, 2, 0))))
    assert isinstance(reports.get(timeout=10), Durable)
    assert log.calls[-1] == "sync"
    assert disk.close(10)


def test_with_sync_mode_interval_the_log_is_synced_at_an_orderly_stop() -> None:
    log = RecordingLog()
    disk, reports = started(log, sync="interval", sync_interval_s=60.0)
    disk.submit(entry(1))
    assert isinstance(reports.get(timeout=10), Durable)
    assert "sync" not in log.calls
    assert disk.close(10)
    assert log.calls[-1] == "sync"


def test_the_loop_can_submit_while_an_idle_log_is_synced() -> None:
    """A sync can take seconds. If `submit` waited for it, the node would send no heartbeats."""
    log = RecordingLog()
    log.may_sync.clear()
    disk, _ = started(log, sync="interval", sync_interval_s=0.2)
    disk.submit(entry(1))
    assert log.in_sync.wait(10)
    submitting = threading.Thread(target=disk.submit, args=(entry(2),), daemon=True)
    submitting.start()
    submitting.join(5)
    assert not submitting.is_alive()
    log.may_sync.set()
    assert disk.close(10)


def test_the_disk_thread_never_writes_a_commit_index_below_that_of_lost_entries() -> None:  # A4
    log = RecordingLog()
    disk, reports = started(log)
    disk.submit(Append(StorageAppend(hard_state=HardState(3, 0, 2)), durable_commit_index=9))
    disk.submit(Append(StorageAppend(hard_state=HardState(4, 0, 12)), durable_commit_index=9))
    disk.close(10)
    written = [call for call in log.calls if call.startswith("append")]
    assert written == ["append [] (3, 0, 9)", "append [] (4, 0, 12)"]
    assert reports.get(timeout=10)


@pytest.mark.parametrize("mode", ["interval", "never"])
def test_a_membership_change_is_synced_before_it_is_acknowledged(mode: str) -> None:
    log = RecordingLog()
    disk, reports = started(log, sync=mode, sync_interval_s=60.0)
    disk.submit(Append(StorageAppend(entries=(Entry(1, 1, EntryType.CONFIGURATION), Entry(1, 2)))))
    reports.get(timeout=10)
    assert log.calls == ["append [1, 2] None", "sync"]
    assert disk.close(10)

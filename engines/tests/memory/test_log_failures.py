"""A log whose disk fails, is full or loses power (A9, A10, A11)."""

import errno
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import (
    LogRecord,
    RecoveredLog,
    SnapshotMeta,
    StorageFailed,
)
from metastore.engines.memory.wal import WriteAheadLog

DIRECTORY = Path("/log")


def open_log(disk: Any, segment_bytes_max: int = 200) -> tuple[WriteAheadLog, RecoveredLog]:
    log = WriteAheadLog(DIRECTORY, files=disk.files, segment_bytes_max=segment_bytes_max)
    return log, log.recover()


def entry(index: int, term: int = 1, data: bytes = b"data") -> LogRecord:
    return LogRecord(term, index, 0, data)


@pytest.mark.parametrize("operation", ["write", "sync"])
def test_the_log_refuses_all_calls_after_a_failed_write_or_sync(disk: Any, operation: str) -> None:
    log, _ = open_log(disk)
    log.append([entry(1)], (1, 2, 0), None)
    log.sync()
    disk.fail_next(operation, OSError(errno.EIO, "EIO"))

    def append_and_sync() -> None:
        log.append([entry(2)], None, None)
        log.sync()

    with pytest.raises(StorageFailed, match="EIO"):
        append_and_sync()
    calls: list[Callable[[], None]] = [
        lambda: log.append([entry(2)], None, None),
        log.sync,
        lambda: log.compact(SnapshotMeta(1, 1)),
    ]
    for call in calls:
        with pytest.raises(StorageFailed, match=r"\.segment"):
            call()
    _, recovered = open_log(disk)
    assert list(recovered.entries) == [entry(1)]


def test_entries_recovered_after_a_failed_sync_are_not_lost_in_a_power_failure(
    disk: Any,
) -> None:
    """ext4 and XFS mark such pages as written. The next sync then succeeds without writing
    anything. Entries that the node acknowledged after it were lost in a power failure.
    """
    log, _ = open_log(disk, segment_bytes_max=1 << 20)
    entries = [entry(1), entry(2, data=b"x" * 20_000)]
    log.append(entries[:1], (1, 2, 0), None)
    log.sync()
    log.append(entries[1:], None, None)
    disk.fail_next("sync", OSError(errno.EIO, "EIO"), keeps_pages=True)
    with pytest.raises(StorageFailed, match="EIO"):
        log.sync()
    for end in (disk.kill, disk.lose_power, disk.kill):
        end()
        _, recovered = open_log(disk)
        assert list(recovered.entries) == entries


@pytest.mark.parametrize("operation", ["create", "rename", "sync_directory"])
def test_the_log_stops_if_a_segment_cannot_be_created_and_recovers_at_the_next_start(
    disk: Any, operation: str
) -> None:
    log, _ = open_log(disk, segment_bytes_max=1)
    log.append([entry(1)], None, None)
    log.sync()
    disk.fail_next(operation, OSError(errno.EIO, "EIO"))
    with pytest.raises(StorageFailed):
        log.append([entry(2)], None, None)
    with pytest.raises(StorageFailed):
        log.sync()
    log, recovered = open_log(disk)
    assert list(recovered.entries) == [entry(1)]
    assert not [path for path in disk.paths() if "unfinished" in path.name]
    log.append([entry(2)], None, None)


def test_a_full_disk_stops_the_log_until_a_restart_with_free_space(disk: Any) -> None:
    for free_bytes in range(120):
        disk.__init__(random.Random(0))
        log, _ = open_log(disk)
        log.append([entry(1)], (1, 1, 0), None)
        log.sync()
        disk.free_bytes = free_bytes
        with pytest.raises(StorageFailed, match="No space left"):
            log.append([entry(2, data=b"x" * 100)], None, None)
        disk.free_bytes = None
        log, recovered = open_log(disk)
        assert list(recovered.entries) == [entry(1)]
        log.append([entry(2)], None, None)
        log.sync()


def test_the_log_refuses_calls_before_recovery_and_after_close(disk: Any) -> None:
    log = WriteAheadLog(DIRECTORY, files=disk.files)
    with pytest.raises(StorageFailed, match="not recovered"):
        log.append([entry(1)], None, None)
    log.recover()
    log.close()
    with pytest.raises(StorageFailed, match="closed"):
        log.append([entry(1)], None, None)


def write_roll_and_compact(log: WriteAheadLog, promised: dict[str, Any]) -> None:
    """Appends, overwrites, starts new segments and compacts. `promised` contains what the last sync
    made durable.
    """
    term = 1
    for index in range(1, 12):
        term += index in (4, 8)
        at = index - 1 if index in (4, 8) else index  # a new term overwrites the last entry
        for position in range(at, index + 1):
            log.append([entry(position, term)], (term, index, position - 1), None)
            log.sync()
            promised.update(last=(position, term), hard=(term, index, position - 1))
        if index in (3, 7, 10):
            log.compact(SnapshotMeta(index - 1, term, b"configuration"))
            promised["snapshot"] = index - 1


def check_promises(recovered: RecoveredLog, promised: dict[str, Any]) -> None:
    assert recovered.snapshot.index >= promised.get("snapshot", 0)
    if "last" in promised:
        index, term = promised["last"]
        last = recovered.entries[-1] if recovered.entries else recovered.snapshot
        assert (last.term, last.index) >= (term, index)
        assert recovered.hard_state[0] >= promised["hard"][0]


def test_no_synced_entry_is_lost_in_a_power_failure_at_any_step(
    disk: Any, power_cuts: Callable[..., bool]
) -> None:
    for cut_at in range(1000):
        disk.__init__(random.Random(cut_at))
        disk.cut_power_after(cut_at)
        promised: dict[str, Any] = {}
        if not power_cuts(lambda p=promised: write_roll_and_compact(open_log(disk)[0], p)):
            break
        disk.lose_power(keeps_nothing=True)
        check_promises(open_log(disk)[1], promised)
    assert cut_at > 100, "the life ends before it began to roll and compact"


def test_no_synced_entry_is_lost_if_only_some_unsynced_pages_reach_the_disk(
    disk: Any, power_cuts: Callable[..., bool]
) -> None:
    for cut_at in range(1000):
        disk.__init__(random.Random(cut_at))
        disk.cut_power_after(cut_at)
        promised: dict[str, Any] = {}
        if not power_cuts(lambda p=promised: write_roll_and_compact(open_log(disk)[0], p)):
            break
        disk.lose_power()
        check_promises(open_log(disk)[1], promised)


def test_a_repair_cut_short_by_another_power_loss_is_repeated(
    disk: Any, power_cuts: Callable[..., bool]
) -> None:
    for cut_at in range(10):
        disk.__init__(random.Random(cut_at))
        log, _ = open_log(disk)
        log.append([entry(1)], (1, 1, 0), None)
        log.sync()
        log.append([entry(2)], None, None)
        (segment,) = disk.paths()
        disk.write_file(segment, disk.read_file(segment)[:-3])
        disk.kill()
        disk.cut_power_after(cut_at)
        cut = power_cuts(lambda: open_log(disk))
        disk.lose_power(keeps_nothing=True)
        assert list(open_log(disk)[1].entries) == [entry(1)]
        if not cut:
            break


def test_recovered_entries_are_durable_even_if_a_killed_process_never_synced_them(
    disk: Any,
) -> None:
    log, _ = open_log(disk)
    log.append([entry(1)], (1, 2, 0), None)
    _, recovered = open_log(disk)  # the process was killed, but the page cache remains
    assert list(recovered.entries) == [entry(1)]
    disk.lose_power(keeps_nothing=True)
    assert open_log(disk)[1] == recovered


def test_the_log_syncs_the_old_segment_before_starting_a_new_one(disk: Any) -> None:
    log, _ = open_log(disk, segment_bytes_max=1)
    log.append([entry(1)], None, None)
    log.append([entry(2)], None, None)  # begins a segment without a requested sync
    disk.lose_power(keeps_nothing=True)
    assert list(open_log(disk)[1].entries) == [entry(1)]


def test_recovery_makes_the_name_of_a_segment_durable_after_the_process_was_killed(
    disk: Any, power_cuts: Callable[..., bool]
) -> None:
    log, _ = open_log(disk, segment_bytes_max=1)
    log.append([entry(1)], None, None)
    log.sync()
    disk.cut_power_after(5)  # after sync, create, write, sync, rename; before the directory's sync
    assert power_cuts(lambda: log.append([entry(2)], None, None))
    disk.kill()  # the process was killed, the machine keeps running
    log, _ = open_log(disk)
    log.append([entry(2)], None, None)
    log.sync()
    disk.lose_power(keeps_nothing=True)
    assert list(open_log(disk)[1].entries) == [entry(1), entry(2)]

"""Tests what the log of the memory engine recovers after failures, crashes and power losses."""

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
    StorageDamaged,
    StorageFailed,
)
from metastore.engines.memory.segments import (
    RecordKind,
    SegmentStart,
    encode_hard_state,
    encode_record,
    encode_segment_start,
)
from metastore.engines.memory.wal import WriteAheadLog

DIRECTORY = Path("/log")


def open_log(disk: Any, segment_bytes_max: int = 200) -> tuple[WriteAheadLog, RecoveredLog]:
    log = WriteAheadLog(DIRECTORY, files=disk.files, segment_bytes_max=segment_bytes_max)
    return log, log.recover()


def entry(index: int, term: int = 1, data: bytes = b"data") -> LogRecord:
    return LogRecord(term, index, 0, data)


def test_a_torn_write_leaves_the_old_or_the_new_pair_of_term_and_vote(tmp_path: Path) -> None:
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([], (4, 2, 0), None)
    log.sync()
    start = log.size_bytes()
    log.append([], (5, 3, 0), None)
    log.close()
    (segment,) = tmp_path.glob("*.segment")
    whole = segment.read_bytes()
    for end in range(start, len(whole) + 1):
        segment.write_bytes(whole[:end])
        log = WriteAheadLog(tmp_path)
        found = log.recover().hard_state
        log.close()
        assert found == ((5, 3, 0) if end == len(whole) else (4, 2, 0))


def test_an_entry_is_never_durable_before_the_term_it_came_with(tmp_path: Path) -> None:
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([entry(1)], (1, 1, 0), None)
    log.sync()
    start = log.size_bytes()
    log.append([entry(2, term=5)], (5, 0, 0), None)
    log.close()
    (segment,) = tmp_path.glob("*.segment")
    whole = segment.read_bytes()
    for end in range(start, len(whole) + 1):
        segment.write_bytes(whole[:end])
        log = WriteAheadLog(tmp_path)
        recovered = log.recover()
        log.close()
        assert recovered.hard_state[0] >= recovered.entries[-1].term


OLD = [entry(index) for index in range(1, 5)]
OVERTAKEN = [
    # (existing entries, number of them that stay, snapshot, new entries that arrive with commit
    # index 4)
    (OLD[:2], 2, None, [entry(3, term=2), entry(4, term=2)]),
    (OLD, 1, None, [entry(2, term=2), entry(3, term=2), entry(4, term=2)]),
    (OLD, 1, SnapshotMeta(3, 2), [entry(4, term=2)]),
    (OLD, 1, SnapshotMeta(4, 2), []),
]


@pytest.mark.parametrize(("there", "staying", "snapshot", "new"), OVERTAKEN)
def test_a_commit_index_is_never_durable_before_the_entries_up_to_this_index(
    tmp_path: Path,
    there: list[LogRecord],
    staying: int,
    snapshot: SnapshotMeta | None,
    new: list[LogRecord],
) -> None:
    """After a torn write, the commit index could otherwise include entries that were about to be
    replaced. The node would then apply uncommitted entries. The simulator found this as a node that
    reported a truncated log.
    """
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append(there, (1, 1, 1), None)
    log.sync()
    start = log.size_bytes()
    log.append(new, (2, 0, 4), snapshot)
    log.close()
    (segment,) = tmp_path.glob("*.segment")
    whole = segment.read_bytes()
    committed = [*there[:staying], *new]
    for end in range(start, len(whole) + 1):
        segment.write_bytes(whole[:end])
        log = WriteAheadLog(tmp_path)
        found = log.recover()
        log.close()
        message, base = found.durable_commit_index, found.snapshot.index
        assert message <= base + len(found.entries), end
        assert all(one in committed for one in found.entries if one.index <= message), end
    assert found.hard_state == (2, 0, 4)


def test_a_commit_index_beyond_the_end_of_the_log_is_lowered_with_one_warning(disk: Any) -> None:
    log, _ = open_log(disk)
    log.append([entry(1), entry(2)], (1, 1, 110), None)
    log.sync()
    log, recovered = open_log(disk)
    assert recovered.hard_state == (1, 1, 2)
    assert len(recovered.warnings) == 1
    assert "110" in recovered.warnings[0]
    # The original number is also stored at the start of later segments.
    for index in range(3, 12):
        log.append([entry(index)], None, None)
    assert open_log(disk)[1].entries[-1] == entry(11)


def test_overwritten_entries_are_not_recovered_after_a_compaction(disk: Any) -> None:
    # etcd#22442: entry 5 of term 1 would win elections with a log that no other node has.
    log, _ = open_log(disk)
    log.append([entry(index) for index in range(1, 6)], None, None)
    log.append([entry(3, 2), entry(4, 2)], (2, 1, 4), None)
    log.compact(SnapshotMeta(4, 2))
    _, recovered = open_log(disk)
    assert list(recovered.entries) == []
    assert recovered.snapshot == SnapshotMeta(4, 2)


def test_an_installed_snapshot_removes_a_diverging_log_and_keeps_a_matching_one(
    disk: Any,
) -> None:
    log, _ = open_log(disk)
    log.append([entry(index) for index in range(1, 6)], None, None)
    log.append([], None, SnapshotMeta(3, 1))
    log.sync()
    assert [e.index for e in open_log(disk)[1].entries] == [4, 5]
    log, _ = open_log(disk)
    log.append([], None, SnapshotMeta(4, 7))
    log.sync()
    assert list(open_log(disk)[1].entries) == []
    log, _ = open_log(disk)
    log.append([entry(5, 7)], (7, 0, 4), None)
    log.sync()
    recovered = open_log(disk)[1]
    assert list(recovered.entries) == [entry(5, 7)]
    assert recovered.snapshot == SnapshotMeta(4, 7)


def test_an_outdated_snapshot_or_compaction_changes_nothing(disk: Any) -> None:
    log, _ = open_log(disk)
    log.append([entry(index) for index in range(1, 6)], None, None)
    log.compact(SnapshotMeta(3, 1, b"new"))
    log.compact(SnapshotMeta(2, 1, b"old"))
    log.append([], None, SnapshotMeta(3, 1, b"old"))
    log.sync()
    recovered = open_log(disk)[1]
    assert recovered.snapshot == SnapshotMeta(3, 1, b"new")
    assert [e.index for e in recovered.entries] == [4, 5]


@pytest.mark.parametrize(
    ("entries", "sentence"),
    [
        ([entry(7)], "cannot append"),
        ([entry(2)], "cannot append"),
        ([entry(6, 2), entry(8, 2)], "cannot append"),
        ([entry(6, 1)], "1, lower than the previous term 2"),
        ([entry(6, 3), entry(7, 2)], "2, lower than the previous term 3"),
    ],
)
def test_entries_that_do_not_continue_the_log_are_refused_before_they_are_written(
    disk: Any, entries: list[LogRecord], sentence: str
) -> None:
    log, _ = open_log(disk)
    log.append([entry(index, 2) for index in range(1, 6)], None, None)
    log.compact(SnapshotMeta(2, 2))
    size_bytes = log.size_bytes()
    with pytest.raises(ValueError, match=sentence):
        log.append(entries, None, None)
    assert log.size_bytes() == size_bytes
    log.append([entry(6, 2)], None, None)


def test_compaction_keeps_every_segment_that_holds_an_entry_after_the_snapshot(disk: Any) -> None:
    log, _ = open_log(disk)
    entries = [entry(index, data=b"x" * 50) for index in range(1, 20)]
    for item in entries:
        log.append([item], None, None)
    before = len(disk.paths())
    log.compact(SnapshotMeta(9, 1))
    assert 2 < len(disk.paths()) < before
    assert list(open_log(disk)[1].entries) == entries[9:]


def test_an_entry_with_a_lower_term_than_the_snapshot_before_is_refused(disk: Any) -> None:
    log, _ = open_log(disk)
    log.append([entry(index, 3) for index in range(1, 4)], None, None)
    with pytest.raises(ValueError, match="4, lower than the previous term 5"):
        log.append([entry(4, 4)], None, SnapshotMeta(3, 5))


def test_recovery_refuses_an_entry_that_the_snapshot_already_contains(
    disk: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, _ = open_log(disk)
    log.append([entry(1), entry(2), entry(3)], None, None)
    log.compact(SnapshotMeta(2, 1))
    monkeypatch.setattr("metastore.engines.disk.durable_log.check_order", lambda *_: None)
    log.append([entry(2)], None, None)
    log.sync()
    with pytest.raises(StorageDamaged, match="covered by snapshot"):
        open_log(disk)


@pytest.mark.parametrize("place", [0, 1])
def test_recovery_refuses_a_segment_with_a_missing_or_second_start_record(
    tmp_path: Path, place: int
) -> None:
    kinds = (
        [RecordKind.SEGMENT, RecordKind.SEGMENT]
        if place
        else [RecordKind.HARD_STATE, RecordKind.SEGMENT]
    )
    start = encode_segment_start(SegmentStart(1, (0, 0, 0), SnapshotMeta(), 0, 0))
    data = b""
    for kind in kinds:
        payload = start if kind == RecordKind.SEGMENT else encode_hard_state((1, 1, 0))
        data += encode_record(kind, payload, sequence=1, start=len(data), synced=0)
    (tmp_path / "log-0000000000000001.segment").write_bytes(data)
    with pytest.raises(
        StorageDamaged, match="inside a segment" if place else "missing segment header"
    ):
        WriteAheadLog(tmp_path).recover()


@pytest.mark.parametrize("second", [entry(3), entry(2, term=0)])
def test_recovery_refuses_entries_with_a_gap_or_a_decreasing_term(
    disk: Any, monkeypatch: pytest.MonkeyPatch, second: LogRecord
) -> None:
    log, _ = open_log(disk)
    monkeypatch.setattr("metastore.engines.disk.durable_log.check_order", lambda *_: None)
    log.append([entry(1), second], None, None)
    log.sync()
    with pytest.raises(StorageDamaged, match=f"entry {second.index}"):
        open_log(disk)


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


def test_a_recovery_makes_the_name_of_the_newest_segment_durable(disk: Any) -> None:
    log, _ = open_log(disk, segment_bytes_max=1)
    log.append([entry(1)], None, None)
    log.sync()
    disk.fail_next("sync_directory", OSError(errno.EIO, "EIO"))
    with pytest.raises(StorageFailed):
        log.append([entry(2)], None, None)
    disk.kill()

    log, _ = open_log(disk, segment_bytes_max=1 << 20)
    log.append([entry(2)], None, None)
    log.sync()
    disk.lose_power(keeps_nothing=True)
    _, recovered = open_log(disk)
    assert list(recovered.entries) == [entry(1), entry(2)]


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
    with pytest.raises(StorageFailed, match="not been recovered"):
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
        if index == 10:  # without new entries, a compaction starts no new segment
            log.compact(SnapshotMeta(index, term, b"configuration"))
            promised["snapshot"] = index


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
    assert cut_at > 100, "the workload is too short to roll and compact the log"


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
        (segment,) = (path for path in disk.paths() if path.suffix == ".segment")
        disk.write_file(segment, disk.read_file(segment)[: log.size_bytes() - 3])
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
    disk.cut_power_after(6)  # between the rename of the new segment and the directory's sync
    assert power_cuts(lambda: log.append([entry(2)], None, None))
    assert DIRECTORY / "log-0000000000000003.segment" in disk.paths()
    disk.kill()  # the process was killed, the machine keeps running
    log, _ = open_log(disk)
    log.append([entry(2)], None, None)
    log.sync()
    disk.lose_power(keeps_nothing=True)
    assert list(open_log(disk)[1].entries) == [entry(1), entry(2)]

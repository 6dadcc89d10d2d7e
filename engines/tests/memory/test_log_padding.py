"""The zeros at the end of the newest segment, which spare most syncs a journal commit."""

import errno
import random
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from metastore.engines.contract import LogRecord, RecoveredLog, StorageDamaged, StorageFailed
from metastore.engines.memory.segments import BLOCK_BYTES, HEADER_BYTES, encode_entry
from metastore.engines.memory.wal import WriteAheadLog

SEGMENT = Path("/log/log-0000000000000001.segment")
HARD_STATE = (1, 2, 0)
EMPTY_ENTRY_BYTES = HEADER_BYTES + len(encode_entry(1, 1, 0, b""))


def entry(index: int, size_bytes: int = 128) -> LogRecord:
    return LogRecord(1, index, 0, b"x" * size_bytes)


def padded_log(disk: Any, **options: int) -> WriteAheadLog:
    """Returns an open log with one synced entry."""
    log = WriteAheadLog(SEGMENT.parent, files=disk.files, **options)
    log.recover()
    log.append([entry(1)], HARD_STATE, None)
    log.sync()
    assert len(disk.read_file(SEGMENT)) == BLOCK_BYTES
    return log


def restart(disk: Any) -> RecoveredLog:
    disk.kill()
    return WriteAheadLog(SEGMENT.parent, files=disk.files).recover()


def test_a_real_file_grows_in_whole_blocks_and_keeps_all_entries(tmp_path: Path) -> None:
    entries = [entry(index) for index in range(1, 61)]
    sizes = set()
    with closing(WriteAheadLog(tmp_path)) as log:
        log.recover()
        for one in entries:
            log.append([one], None, None)
            sizes.add((tmp_path / SEGMENT.name).stat().st_size)
    assert sizes == {BLOCK_BYTES, 2 * BLOCK_BYTES, 3 * BLOCK_BYTES}
    with closing(WriteAheadLog(tmp_path)) as log:
        assert list(log.recover().entries) == entries


def test_an_append_avoids_ftruncate_which_waits_for_the_disk_on_xfs(tmp_path: Path) -> None:
    with closing(WriteAheadLog(tmp_path)) as log:
        log.recover()
        with patch("os.ftruncate") as ftruncate:
            log.append([entry(1, BLOCK_BYTES)], None, None)
    ftruncate.assert_not_called()


@pytest.mark.parametrize("bytes_left", [1, 0, -1])
def test_a_closed_segment_never_has_the_size_of_a_padded_copy(disk: Any, bytes_left: int) -> None:
    log = padded_log(disk)
    last = entry(2, BLOCK_BYTES - log.size_bytes() - EMPTY_ENTRY_BYTES - bytes_left)
    log.append([last], None, None)
    log.close()
    assert len(disk.read_file(SEGMENT)) % BLOCK_BYTES != 0
    recovered = restart(disk)
    assert list(recovered.entries) == [entry(1), last]
    assert recovered.hard_state == HARD_STATE


def test_closing_does_not_truncate_a_segment_that_was_overwritten(tmp_path: Path) -> None:
    segment, copy = tmp_path / SEGMENT.name, b"a longer log" * 100
    with closing(WriteAheadLog(tmp_path)) as log:
        log.recover()
        log.append([entry(1)], None, None)
        segment.write_bytes(copy)
    assert segment.read_bytes() == copy


def test_a_failed_log_is_neither_truncated_nor_synced_when_it_closes(
    disk: Any, power_cuts: Callable[..., bool]
) -> None:
    log = padded_log(disk)
    disk.fail_next("sync", OSError(errno.EIO, "EIO"))
    with pytest.raises(StorageFailed):
        log.sync()
    disk.cut_power_after(0)
    assert not power_cuts(log.close), "expected no operation on the disk"


def test_a_log_closes_even_if_its_padding_cannot_be_removed(disk: Any) -> None:
    log = padded_log(disk)
    disk.fail_next("truncate", OSError(errno.EIO, "EIO"))
    log.close()
    assert list(restart(disk).entries) == [entry(1)]


def test_a_log_that_cannot_add_padding_stops(disk: Any) -> None:
    log = padded_log(disk)
    disk.fail_next("pad", OSError(errno.ENOSPC, "ENOSPC"))
    with pytest.raises(StorageFailed, match="ENOSPC"):
        log.append([entry(2, BLOCK_BYTES)], None, None)
    with pytest.raises(StorageFailed, match="ENOSPC"):
        log.sync()


@pytest.mark.parametrize("operations", [0, 1, 2])
def test_a_kill_at_any_step_of_an_append_causes_no_warning(
    disk: Any, power_cuts: Callable[..., bool], operations: int
) -> None:
    log = padded_log(disk)
    disk.cut_power_after(operations)
    power_cuts(partial(log.append, [entry(2, 2 * BLOCK_BYTES)], None, None))
    recovered = restart(disk)
    assert recovered.entries[0] == entry(1)
    assert not recovered.warnings


@pytest.mark.parametrize(
    "end", [b"x", b"", bytes(1 + BLOCK_BYTES)], ids=["not zero", "too short", "too long"]
)
def test_any_other_tail_causes_a_warning(disk: Any, end: bytes) -> None:
    padded_log(disk)
    disk.write_file(SEGMENT, disk.read_file(SEGMENT)[:-1] + end)
    (warning,) = restart(disk).warnings
    assert "torn record" in warning


def test_a_synced_record_that_became_zeros_is_refused_if_a_record_follows(disk: Any) -> None:
    log = padded_log(disk)
    start = log.size_bytes()
    log.append([entry(2, 1500)], None, None)
    log.sync()
    end = log.size_bytes()
    log.append([entry(3)], None, None)
    data = disk.read_file(SEGMENT)
    disk.write_file(SEGMENT, data[:start] + bytes(end - start) + data[end:])
    with pytest.raises(StorageDamaged, match=f"byte {start}"):
        restart(disk)


def test_only_the_newest_segment_has_padding(disk: Any) -> None:
    log = padded_log(disk, segment_bytes_max=200)
    with_padding = disk.read_file(SEGMENT)
    log.append([entry(2)], None, None)
    disk.lose_power(keeps_nothing=True)
    assert list(restart(disk).entries) == [entry(1)]
    disk.write_file(SEGMENT, with_padding)
    with pytest.raises(StorageDamaged, match=SEGMENT.name):
        restart(disk)


def test_writes_that_are_torn_or_reordered_inside_the_padding_leave_a_prefix(disk: Any) -> None:
    counts = set()
    for seed in range(200):
        rng = random.Random(seed)
        disk.__init__(rng)
        log = padded_log(disk)
        unsynced = [entry(index, rng.randrange(1500)) for index in range(2, 6)]
        for one in unsynced:
            log.append([one], None, None)
        disk.lose_power()
        first, *others = restart(disk).entries
        assert first == entry(1)
        assert others == unsynced[: len(others)]
        counts.add(len(others))
    assert counts == {0, 1, 2, 3, 4}

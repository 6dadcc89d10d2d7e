"""Torn tails, which recovery removes, and damage, which recovery refuses (A7, A8). The tests change
single bytes of real files."""

from pathlib import Path

import pytest

from metastore.engines.contract import LogRecord, RecoveredLog, StorageDamaged
from metastore.engines.memory.segments import HEADER_BYTES, encode_entry
from metastore.engines.memory.wal import WriteAheadLog

ENTRIES = [LogRecord(1, index, 0, b"value %d" % index) for index in range(1, 7)]
LAST = LogRecord(1, 7, 0, b"the last one")


def write_log(directory: Path, *, synced: bool = True) -> tuple[Path, int]:
    """Writes six entries with a sync after each, and a last entry. Returns the segment and the
    position of the last record."""
    log = WriteAheadLog(directory)
    log.recover()
    for entry in ENTRIES:
        log.append([entry], (1, 1, 0), None)
        log.sync()
    start = log.size_bytes()
    log.append([LAST], None, None)
    if synced:
        log.sync()
    log.close()
    (segment,) = directory.glob("*.segment")
    return segment, start


def reopen(directory: Path) -> RecoveredLog:
    log = WriteAheadLog(directory)
    try:
        return log.recover()
    finally:
        log.close()


def test_a_log_cut_at_any_byte_of_its_last_record_loses_that_record_and_no_other(
    tmp_path: Path,
) -> None:
    segment, start = write_log(tmp_path)
    whole = segment.read_bytes()
    for end in range(start + 1, len(whole)):
        segment.write_bytes(whole[:end])
        recovered = reopen(tmp_path)
        assert list(recovered.entries) == ENTRIES
        assert f"byte {start}" in recovered.warnings[0]
        assert segment.stat().st_size == start


def test_a_last_record_with_zeros_from_any_byte_to_its_end_is_removed(tmp_path: Path) -> None:
    segment, start = write_log(tmp_path)
    whole = segment.read_bytes()
    for place in range(start, len(whole)):
        segment.write_bytes(whole[:place] + bytes(len(whole) - place))
        assert list(reopen(tmp_path).entries) == ENTRIES


def test_a_last_record_with_a_flipped_byte_is_removed(tmp_path: Path) -> None:
    segment, start = write_log(tmp_path)
    whole = segment.read_bytes()
    for place in range(start, len(whole)):
        segment.write_bytes(flipped(whole, place))
        assert list(reopen(tmp_path).entries) == ENTRIES


def test_a_flipped_byte_before_the_last_record_is_refused_with_file_and_position(
    tmp_path: Path,
) -> None:
    segment, start = write_log(tmp_path)
    whole = segment.read_bytes()
    for place in range(start):
        segment.write_bytes(flipped(whole, place))
        with pytest.raises(StorageDamaged, match=r"\.segment: byte \d+: ") as refusal:
            reopen(tmp_path)
        assert str(segment) in str(refusal.value)
        assert segment.stat().st_size == len(whole), "a refused file must not be truncated"


def test_an_entry_appended_after_a_repair_is_recovered_at_the_next_start(tmp_path: Path) -> None:
    segment, _ = write_log(tmp_path)
    segment.write_bytes(segment.read_bytes()[:-3])
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([LAST], None, None)
    log.sync()
    log.close()
    recovered = reopen(tmp_path)
    assert list(recovered.entries) == [*ENTRIES, LAST]
    assert not recovered.warnings


@pytest.mark.parametrize("zeros", [1, HEADER_BYTES, 511, 4096, 100_000])
def test_preallocated_zeros_after_the_last_record_are_cut(tmp_path: Path, zeros: int) -> None:
    segment, _ = write_log(tmp_path)
    size_bytes = segment.stat().st_size
    segment.write_bytes(segment.read_bytes() + bytes(zeros))
    assert list(reopen(tmp_path).entries) == [*ENTRIES, LAST]
    assert segment.stat().st_size == size_bytes


def test_unsynced_entries_in_and_after_a_lost_page_are_removed(
    tmp_path: Path,
) -> None:
    segment, start = write_log(tmp_path)
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([LogRecord(1, 8, 0, b"x" * 3000), LogRecord(1, 9, 0, b"y")], None, None)
    log.append([LogRecord(1, 10, 0, b"z")], None, None)  # no sync between the two appends
    log.close()
    data = bytearray(segment.read_bytes())
    data[1024:2048] = bytes(1024)
    segment.write_bytes(data)
    assert start < 1024
    assert list(reopen(tmp_path).entries) == [*ENTRIES, LAST]


@pytest.mark.parametrize("sliver", [1, 4, HEADER_BYTES - 1])
@pytest.mark.parametrize("is_synced", [False, True])
def test_a_lost_page_with_only_the_first_bytes_of_a_record_is_detected(
    tmp_path: Path, sliver: int, is_synced: bool
) -> None:
    """Found with simulated disks. Such a log was refused after an ordinary power failure."""
    log = WriteAheadLog(tmp_path)
    log.recover()
    (segment,) = tmp_path.glob("*.segment")
    page_end = 2048
    empty = HEADER_BYTES + len(encode_entry(1, 1, 0, b""))
    first = LogRecord(1, 1, 0, b"x" * (page_end - sliver - log.size_bytes() - empty))
    log.append([first], None, None)
    log.sync()
    assert log.size_bytes() == page_end - sliver
    log.append([LogRecord(1, 2, 0, b"y" * 100), LogRecord(1, 3, 0, b"z")], None, None)
    if is_synced:
        log.sync()
        log.append([LogRecord(1, 4, 0, b"")], None, None)
    log.close()
    data = bytearray(segment.read_bytes())
    data[page_end - sliver : page_end] = bytes(sliver)
    segment.write_bytes(data)
    if is_synced:
        with pytest.raises(StorageDamaged):
            reopen(tmp_path)
    else:
        assert list(reopen(tmp_path).entries) == [first]


def test_a_lost_page_of_synced_entries_is_refused(tmp_path: Path) -> None:
    segment, _ = write_log(tmp_path)
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([LogRecord(1, 8, 0, b"x" * 3000), LogRecord(1, 9, 0, b"y")], None, None)
    log.sync()
    log.append([LogRecord(1, 10, 0, b"z")], None, None)
    log.close()
    data = bytearray(segment.read_bytes())
    data[1024:2048] = bytes(1024)
    segment.write_bytes(data)
    with pytest.raises(StorageDamaged):
        reopen(tmp_path)


def test_a_lost_page_that_an_earlier_process_synced_is_refused(tmp_path: Path) -> None:
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([LogRecord(1, 1, 0, b"x" * 3000)], None, None)
    log.sync()
    log.close()
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([LogRecord(1, 2, 0, b"y")], None, None)
    log.close()
    (segment,) = tmp_path.glob("*.segment")
    data = bytearray(segment.read_bytes())
    data[1024:2048] = bytes(1024)
    segment.write_bytes(data)
    with pytest.raises(StorageDamaged):
        reopen(tmp_path)


@pytest.mark.parametrize("size_bytes", [0, 1, HEADER_BYTES, 100])
def test_a_segment_without_a_complete_start_record_is_refused(
    tmp_path: Path, size_bytes: int
) -> None:
    reopen(tmp_path)
    (segment,) = tmp_path.glob("*.segment")
    segment.write_bytes(segment.read_bytes()[:size_bytes])
    with pytest.raises(StorageDamaged, match="byte 0"):
        reopen(tmp_path)


def test_a_flipped_byte_in_an_unsynced_batch_is_not_treated_as_a_lost_page(tmp_path: Path) -> None:
    log = WriteAheadLog(tmp_path)
    log.recover()
    start = log.size_bytes()
    log.append(ENTRIES, None, None)
    log.close()
    (segment,) = tmp_path.glob("*.segment")
    segment.write_bytes(flipped(segment.read_bytes(), start + HEADER_BYTES))
    with pytest.raises(StorageDamaged, match=f"byte {start}"):
        reopen(tmp_path)


def test_a_segment_copy_inside_a_torn_value_is_not_treated_as_intact_records(
    tmp_path: Path,
) -> None:
    segment, _ = write_log(tmp_path)
    copy = segment.read_bytes()
    log = WriteAheadLog(tmp_path)
    log.recover()
    log.append([LogRecord(1, 8, 0, copy)], None, None)
    log.close()
    segment.write_bytes(segment.read_bytes()[:-1])
    assert list(reopen(tmp_path).entries) == [*ENTRIES, LAST]


def test_only_the_newest_segment_may_have_a_torn_tail(tmp_path: Path) -> None:
    log = WriteAheadLog(tmp_path, segment_bytes_max=300)
    log.recover()
    for entry in ENTRIES:
        log.append([entry], None, None)
        log.sync()
    log.close()
    first, *_, last = sorted(tmp_path.glob("*.segment"))
    assert first != last
    first.write_bytes(first.read_bytes()[:-1])
    with pytest.raises(StorageDamaged, match=first.name):
        reopen(tmp_path)


def test_a_missing_segment_is_refused(tmp_path: Path) -> None:
    log = WriteAheadLog(tmp_path, segment_bytes_max=1)
    log.recover()
    for entry in ENTRIES:
        log.append([entry], None, None)
        log.sync()
    log.close()
    paths = sorted(tmp_path.glob("*.segment"))
    middle = paths[2].read_bytes()
    paths[2].unlink()
    with pytest.raises(StorageDamaged, match="preceding segment"):
        reopen(tmp_path)
    paths[2].write_bytes(middle)
    for path in paths[:3]:
        path.unlink()
    with pytest.raises(StorageDamaged, match="missing from both"):
        reopen(tmp_path)


def test_a_segment_of_another_log_is_refused(tmp_path: Path) -> None:
    for name, term in (("ours", 1), ("theirs", 2)):
        log = WriteAheadLog(tmp_path / name, segment_bytes_max=1)
        log.recover()
        for index in (1, 2, 3):
            log.append([LogRecord(term, index, 0, b"")], None, None)
            log.sync()
        log.close()
    name = sorted(path.name for path in (tmp_path / "ours").iterdir())[-1]
    (tmp_path / "ours" / name).write_bytes((tmp_path / "theirs" / name).read_bytes())
    with pytest.raises(StorageDamaged, match="does not start where"):
        reopen(tmp_path / "ours")


def flipped(data: bytes, place: int) -> bytes:
    return data[:place] + bytes([data[place] ^ 0x40]) + data[place + 1 :]

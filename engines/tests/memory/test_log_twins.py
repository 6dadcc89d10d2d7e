"""Scenarios of the memory engine's log (A2, A5, A7, A8, A10, A12). Each twin test removes one
protection and shows the harm."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from metastore.engines.contract import LogEntry, LogRecord, SnapshotMeta, StorageDamaged
from metastore.engines.files import Files
from metastore.engines.memory import recovery
from metastore.engines.memory.recovery import Replay
from metastore.engines.memory.wal import WriteAheadLog

HardState = tuple[int, int, int]


def entry(index: int, term: int = 1) -> LogRecord:
    return LogRecord(term, index, 0, b"value %d" % index)


def reopened(directory: Path) -> tuple[HardState, list[LogEntry]]:
    log = WriteAheadLog(directory)
    try:
        found = log.recover()
    finally:
        log.close()
    return found.hard_state, list(found.entries)


def segment_of(directory: Path) -> Path:
    [segment] = directory.glob("*.segment")
    return segment


# A2 and A5: a file that was cut at any byte of one append


class VoteApart(WriteAheadLog):
    """Writes a new term before its vote."""

    def append(
        self,
        entries: Sequence[LogEntry],
        hard_state: HardState | None,
        snapshot: SnapshotMeta | None,
    ) -> None:
        if hard_state is not None:
            super().append([], (hard_state[0], self._hard_state[1], hard_state[2]), None)
        super().append(entries, hard_state, snapshot)


class EntriesFirst(WriteAheadLog):
    """Writes entries before the term of the same append."""

    def append(
        self,
        entries: Sequence[LogEntry],
        hard_state: HardState | None,
        snapshot: SnapshotMeta | None,
    ) -> None:
        super().append(entries, None, snapshot)
        super().append([], hard_state, None)


def left_at_every_cut(
    kind: type[WriteAheadLog], directory: Path
) -> Iterator[tuple[HardState, list[LogEntry]]]:
    """Appends term 5 with a vote for node 3 and an entry. The log already contains term 4 with a
    vote for node 2, and an entry of term 1. Cuts the file at every byte of the append, and yields
    what recovery returns."""
    log = kind(directory)
    log.recover()
    log.append([entry(1)], (4, 2, 0), None)
    log.sync()
    start = log.size_bytes()
    log.append([entry(2, term=5)], (5, 3, 0), None)
    log.close()
    segment = segment_of(directory)
    whole = segment.read_bytes()
    for end in range(start, len(whole) + 1):
        segment.write_bytes(whole[:end])
        yield reopened(directory)


def test_term_and_vote_are_written_together_and_before_their_entry(tmp_path: Path) -> None:
    found = list(left_at_every_cut(WriteAheadLog, tmp_path))
    assert {state for state, _ in found} == {(4, 2, 0), (5, 3, 0)}
    assert all(state[0] >= entries[-1].term for state, entries in found)


def test_twin_a_vote_written_after_its_term_can_leave_the_old_vote_in_the_new_term(
    tmp_path: Path,
) -> None:
    assert (5, 2, 0) in {state for state, _ in left_at_every_cut(VoteApart, tmp_path)}


def test_twin_an_entry_written_before_its_term_can_be_durable_without_the_term(
    tmp_path: Path,
) -> None:
    found = list(left_at_every_cut(EntriesFirst, tmp_path))
    assert any(state[0] < entries[-1].term for state, entries in found)


# A7 and A8: torn tails and damage


def with_six_entries(directory: Path) -> Path:
    log = WriteAheadLog(directory)
    log.recover()
    for index in range(1, 7):
        log.append([entry(index)], None, None)
        log.sync()
    log.close()
    return segment_of(directory)


def test_twin_a_log_that_takes_a_torn_tail_for_damage_does_not_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    segment = with_six_entries(tmp_path)
    whole = segment.read_bytes()
    segment.write_bytes(whole[:-3])
    assert len(reopened(tmp_path)[1]) == 5
    segment.write_bytes(whole[:-3])
    monkeypatch.setattr(recovery, "is_torn", lambda *where: False)
    with pytest.raises(StorageDamaged):
        reopened(tmp_path)


def test_twin_a_log_that_treats_damage_as_a_torn_tail_loses_acknowledged_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    segment = with_six_entries(tmp_path)
    damaged = segment.read_bytes().replace(b"value 3", b"value 8")
    segment.write_bytes(damaged)
    with pytest.raises(StorageDamaged):
        reopened(tmp_path)
    monkeypatch.setattr(recovery, "is_torn", lambda *where: True)
    assert reopened(tmp_path)[1] == [entry(1), entry(2)]


# A10


def two_segments_and_a_power_loss(disk: Any) -> list[LogEntry]:
    """Writes two synced entries in two segments. Returns the entries that are recovered after a
    power failure."""
    log = WriteAheadLog(Path("/log"), files=disk.files, segment_bytes_max=1)
    log.recover()
    for index in (1, 2):
        log.append([entry(index)], None, None)
        log.sync()
    disk.lose_power(keeps_nothing=True)
    again = WriteAheadLog(Path("/log"), files=disk.files, segment_bytes_max=1)
    return list(again.recover().entries)


def test_the_file_name_of_a_segment_with_synced_entries_is_durable(disk: Any) -> None:
    assert two_segments_and_a_power_loss(disk) == [entry(1), entry(2)]


def test_twin_without_directory_syncs_a_power_failure_loses_synced_entries(
    disk: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forget(files: Files, directory: Path) -> None:
        """Replaces sync_directory, and does nothing."""

    monkeypatch.setattr(type(disk.files), "sync_directory", forget)
    assert two_segments_and_a_power_loss(disk) == []


# A12


def three_entries_and_two_in_their_place(directory: Path) -> list[LogEntry]:
    log = WriteAheadLog(directory)
    log.recover()
    log.append([entry(index) for index in (1, 2, 3, 4, 5)], (1, 1, 0), None)
    log.append([entry(3, term=2), entry(4, term=2)], (2, 1, 0), None)
    log.sync()
    log.close()
    return reopened(directory)[1]


def test_overwriting_an_entry_removes_all_later_entries(tmp_path: Path) -> None:
    found = three_entries_and_two_in_their_place(tmp_path)
    assert found == [entry(1), entry(2), entry(3, term=2), entry(4, term=2)]


def test_twin_a_replay_that_replaces_only_single_entries_keeps_an_overwritten_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    take_entry = Replay._take_entry

    def replaces(self: Replay, record: LogRecord) -> None:
        if record.index <= self.last_index:
            self.entries[record.index - self.first_index] = record
        else:
            take_entry(self, record)

    monkeypatch.setattr(Replay, "_take_entry", replaces)
    assert three_entries_and_two_in_their_place(tmp_path)[-1] == entry(5)

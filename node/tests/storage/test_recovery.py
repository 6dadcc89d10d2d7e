"""Starts from disk after a crash. If the log and the snapshot do not match, the node repairs the
log or refuses to start."""

import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from metastore.engines.contract import EntryUnreadable, LogRecord, SnapshotMeta, StorageDamaged
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.member_record import encode_edits
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    Entry,
    EntryType,
    HardState,
)
from metastore.node.storage.recovery import (
    BOOTSTRAP_INDEX,
    BOOTSTRAP_TERM,
    Recovered,
    recover,
    to_meta,
)
from metastore.node.tests.bootstrap import initial_members, record_of, snapshot_of
from metastore.node.tests.restarts import BOOTSTRAPPED, THREE, Disk, entries, entry, indexes


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(tmp_path)


def snapshot_ahead_of_the_log(disk: Disk, log: Sequence[Entry], applied: Sequence[Entry]) -> None:
    """Simulates a crash after saving the snapshot of `applied`, before the log recorded it."""
    disk.start()
    disk.write(log, (1, 2, 3))
    disk.store.apply(applied)
    disk.save_snapshot()
    disk.crash()


def test_a_new_node_starts_from_the_initial_state_that_all_initial_members_share(
    disk: Disk,
) -> None:
    found = disk.start()
    assert found.in_memory_log.newest == snapshot_of(BOOTSTRAP_INDEX, BOOTSTRAP_TERM, BOOTSTRAPPED)
    assert found.in_memory_log.initial_state() == (HardState(1, 0, 1), THREE)
    assert found.last_applied == disk.store.last_applied == 1
    assert found.membership == BOOTSTRAPPED
    assert indexes(found) == []
    assert found.in_memory_log.term(1) == 1
    assert not found.warnings


def test_a_second_start_finds_the_initial_state_of_the_first_start(disk: Disk) -> None:
    first = disk.start()
    disk.crash()
    again = disk.start()
    assert again.in_memory_log.initial_state() == first.in_memory_log.initial_state()
    assert (again.last_applied, indexes(again)) == (first.last_applied, indexes(first))
    assert disk.store.last_applied == 1


def test_a_membership_change_that_precedes_another_one_in_the_log_counts_as_committed(
    disk: Disk,
) -> None:
    """One append contained several membership changes, and the power failed before their commit
    index was written. The node then used the members from before these changes, and elected a
    second leader."""
    disk.start()
    add = ConfigurationChange((Change(ChangeType.ADD_VOTER, 4),)).encode()
    changes = [Entry(1, index, EntryType.CONFIGURATION, add) for index in (3, 5, 6)]
    disk.write([entry(2), changes[0], entry(4), *changes[1:], entry(7)])
    disk.crash()
    assert disk.start().in_memory_log.initial_state()[0] == HardState(1, 0, 5)


def test_a_bootstrap_seal_that_is_committed_but_not_applied_is_found_at_the_start(
    disk: Disk,
) -> None:
    initial_member = disk.start().membership.members[0]
    change = ConfigurationChange(
        (Change(ChangeType.UPDATE, 1),),
        context=encode_edits([replace(initial_member, directory_id=77)]),
    )
    sealing = Entry(1, 2, EntryType.CONFIGURATION, change.encode())
    for commit_index, seal in ((1, 0), (2, 77)):
        disk.write([sealing], (1, 0, commit_index))
        disk.crash()
        found = disk.start()
        assert found.membership.bootstrap == BOOTSTRAPPED.bootstrap
        assert found.committed.bootstrap == BOOTSTRAPPED.bootstrap._replace(seal=seal)


def test_an_entry_type_of_a_later_release_is_refused_with_advice_to_upgrade(
    disk: Disk,
) -> None:  # I3
    disk.start()
    disk.log.append([LogRecord(1, 2, 3, b"")], (1, 0, 1), None)
    disk.crash()
    with pytest.raises(EntryUnreadable, match=r"entry 2 .* upgrade MetaStore"):
        disk.start()


def test_the_first_start_syncs_the_log(disk: Disk) -> None:
    store = MemoryStore(disk.snapshots, node_id=1)
    synced: list[int] = []
    log = WriteAheadLog(disk.wal, sync=synced.append)
    recover(log, store, initial_members([1]))
    assert len(synced) == 1


def test_a_restart_finds_term_vote_commit_and_every_entry(disk: Disk) -> None:
    disk.start()
    disk.write(entries(2, 5), (4, 3, 4))
    disk.crash()
    found = disk.start()
    assert found.in_memory_log.initial_state() == (HardState(4, 3, 4), THREE)
    assert found.in_memory_log.entries(2, 6, 1 << 20) == entries(2, 5)
    assert found.last_applied == 1


def test_the_members_of_the_settings_never_override_those_of_the_log(disk: Disk) -> None:
    disk.start()
    disk.crash()
    store, log = MemoryStore(disk.snapshots, node_id=1), WriteAheadLog(disk.wal)
    assert recover(log, store, initial_members([1])).membership == BOOTSTRAPPED


def test_a_snapshot_newer_than_the_beginning_of_the_log_becomes_its_new_beginning(
    disk: Disk,
) -> None:
    snapshot_ahead_of_the_log(disk, entries(2, 6), entries(2, 4))
    found = disk.start()
    assert found.in_memory_log.newest.index == found.last_applied == 4
    assert indexes(found) == [5, 6]
    hard_state, _ = found.in_memory_log.initial_state()
    assert hard_state == HardState(1, 2, 4)  # the entries in a snapshot are committed


def test_log_entries_that_conflict_with_an_installed_snapshot_are_dropped(
    disk: Disk,
) -> None:
    """D2: if the log has another term at the index of the snapshot, the later entries of the log
    would never match the leader's log."""
    snapshot_ahead_of_the_log(disk, entries(2, 6), entries(2, 4, term=2))
    for _ in range(2):  # the first start corrects the log
        found = disk.start()
        assert found.in_memory_log.newest.term == 2
        assert indexes(found) == []
        assert found.in_memory_log.last_index() == found.last_applied == 4
        disk.crash()


def test_a_log_that_ends_before_an_installed_snapshot_continues_after_the_snapshot(
    disk: Disk,
) -> None:
    snapshot_ahead_of_the_log(disk, entries(2, 3), entries(2, 9))
    found = disk.start()
    assert (indexes(found), found.in_memory_log.last_index()) == ([], 9)
    disk.write([entry(10)])
    disk.crash()
    assert indexes(disk.start()) == [10]


def test_the_vote_is_cleared_if_the_snapshot_has_a_later_term(disk: Disk) -> None:
    snapshot_ahead_of_the_log(disk, entries(2, 3), entries(2, 9, term=7))
    hard_state, _ = disk.start().in_memory_log.initial_state()
    assert (hard_state.term, hard_state.voted_for) == (7, 0)


def write_and_compact(disk: Disk, rounds: int) -> None:
    """Each round replaces the only segment with the next one."""
    for index in range(2, 2 + rounds):
        disk.write([entry(index)], (1, 0, index))
        disk.store.apply([entry(index)])
        disk.log.compact(disk.save_snapshot())
    disk.write([entry(2 + rounds)], (1, 2, 1 + rounds))
    disk.crash()


@pytest.mark.parametrize("rounds", [1, 3], ids=["incomplete segment", "missing segments"])
def test_a_copy_over_an_earlier_copy_starts_once_it_is_complete(
    tmp_path: Path, rounds: int
) -> None:
    original, copy = Disk(tmp_path / "original"), Disk(tmp_path / "copy")
    original.start()
    shutil.copytree(original.wal, copy.wal)
    (obsolete,) = copy.wal.glob("*.segment")
    write_and_compact(original, rounds)
    shutil.copytree(original.wal, copy.wal, dirs_exist_ok=True)
    with pytest.raises(StorageDamaged, match="a snapshot file is missing"):
        copy.start()
    copy.crash()
    assert obsolete.exists()

    shutil.copytree(original.snapshots, copy.snapshots, dirs_exist_ok=True)
    found = copy.start()
    assert (found.last_applied, indexes(found)) == (1 + rounds, [2 + rounds])
    assert found.in_memory_log.initial_state()[0] == HardState(1, 2, 1 + rounds)
    assert not obsolete.exists()


@pytest.mark.parametrize("rounds", [1, 3])
def test_a_copy_over_a_directory_with_later_segments_is_refused(
    tmp_path: Path, rounds: int
) -> None:
    """The earlier copy was used, or the original was restored. The highest numbers are stale."""
    copy, original = Disk(tmp_path / "copy"), Disk(tmp_path / "original")
    copy.start()
    write_and_compact(copy, rounds)
    original.start()
    shutil.copytree(original.wal, copy.wal, dirs_exist_ok=True)
    with pytest.raises(StorageDamaged, match="segment"):
        copy.start()


@pytest.mark.parametrize("index", [5, 9], ids=["within the log", "after the log"])
def test_a_copy_does_not_adopt_a_later_snapshot_of_another_store(
    tmp_path: Path, index: int
) -> None:
    copy, original = Disk(tmp_path / "copy"), Disk(tmp_path / "original")
    snapshot_ahead_of_the_log(copy, entries(2, index), entries(2, index))
    original.start()
    write_and_compact(original, 3)
    shutil.copytree(tmp_path / "original", tmp_path / "copy", dirs_exist_ok=True)
    with pytest.raises(StorageDamaged, match="copied over another store"):
        copy.start()


def test_a_start_never_falls_back_to_obsolete_segments(disk: Disk) -> None:
    disk.start()
    disk.crash()
    (disk.wal / "first-segment").write_text("5")
    with pytest.raises(StorageDamaged, match="segment 5 is missing"):
        disk.start()


def test_a_start_without_the_snapshot_at_which_the_log_begins_is_refused(disk: Disk) -> None:
    disk.start()
    disk.write(entries(2, 6), (1, 0, 6))
    disk.store.apply(entries(2, 4))
    disk.log.compact(disk.save_snapshot())
    disk.crash()
    for path in disk.snapshots.iterdir():
        path.unlink()
    with pytest.raises(StorageDamaged, match="a snapshot file is missing"):
        disk.start()


def test_a_start_with_a_snapshot_but_without_a_log_is_refused(disk: Disk) -> None:
    snapshot_ahead_of_the_log(disk, entries(2, 6), entries(2, 4))
    shutil.rmtree(disk.wal)
    with pytest.raises(StorageDamaged, match="the log is missing"):
        disk.start()
    disk.log.close()
    with pytest.raises(StorageDamaged, match="the log is missing"):
        disk.start()  # a refusal writes nothing that a second start would take for a log


def test_a_log_without_its_beginning_is_refused(disk: Disk) -> None:
    log = WriteAheadLog(disk.wal)
    log.recover()
    log.append([entry(1)], (1, 0, 1), None)
    log.sync()
    log.close()
    with pytest.raises(StorageDamaged, match="initial snapshot record"):
        disk.start()


def test_a_member_list_that_cannot_be_read_is_reported_as_damage(disk: Disk) -> None:
    disk.start()
    disk.write(entries(2, 3), (1, 0, 3))
    disk.log.append((), None, SnapshotMeta(3, 1, b"nobody's record"))
    disk.store.apply(entries(2, 3))
    disk.save_snapshot()
    disk.crash()
    with pytest.raises(StorageDamaged, match="member list at index 3"):
        disk.start()


def test_a_commit_index_beyond_the_end_of_the_log_is_reduced_with_a_warning(disk: Disk) -> None:
    disk.start()
    disk.write(entries(2, 5), (1, 0, 110))
    disk.crash()
    found = disk.start()
    hard_state, _ = found.in_memory_log.initial_state()
    assert hard_state.commit_index == 5
    assert len(found.warnings) == 1
    assert "110" in found.warnings[0]
    assert found.durable_commit_index == 110, "the node must remember that it has lost entries"


def test_a_commit_index_of_dropped_entries_is_reduced(disk: Disk) -> None:
    disk.start()
    disk.write(entries(2, 6), (1, 0, 6))
    disk.store.apply(entries(2, 4, term=2))
    disk.save_snapshot()
    disk.crash()
    hard_state, _ = disk.start().in_memory_log.initial_state()
    assert hard_state.commit_index == 4


class DurableStore(MemoryStore):
    """A store that keeps its state over restarts, like a database. It has no snapshot."""

    def latest_snapshot(self) -> SnapshotMeta | None:
        return None


class DurableDisk(Disk):
    """A disk whose store still contains all applied entries after a crash."""

    def start(self) -> Recovered:
        if not hasattr(self, "store"):
            self.store = DurableStore(self.snapshots, node_id=1)
        self.log = WriteAheadLog(self.wal)
        return recover(self.log, self.store, initial_members([3, 1, 2]))

    def crash(self) -> None:
        self.log.close()


@pytest.fixture
def durable(tmp_path: Path) -> DurableDisk:
    return DurableDisk(tmp_path)


def test_entries_that_a_durable_store_has_applied_are_not_applied_again(
    durable: DurableDisk,
) -> None:
    durable.start()
    durable.write(entries(2, 6), (1, 0, 2))
    durable.store.apply(entries(2, 4))
    durable.crash()
    found = durable.start()
    assert (found.last_applied, indexes(found)) == (4, [2, 3, 4, 5, 6])
    hard_state, _ = found.in_memory_log.initial_state()
    assert hard_state.commit_index == 4, "applied entries must count as committed"


def test_the_members_are_those_of_the_last_entry_that_a_durable_store_has_applied(
    durable: DurableDisk,
) -> None:
    """The node does not apply the membership changes up to last_applied again."""
    durable.start()
    durable.write(entries(2, 3), (1, 0, 3))
    changed = ConfigurationState(voters=(1, 2, 3, 4))
    durable.store.skip(2, 1, record_of(changed, 2).encode())
    durable.store.apply([entry(3)])
    durable.crash()
    found = durable.start()
    assert found.in_memory_log.initial_state()[1] == found.membership.configuration == changed
    assert found.in_memory_log.newest.configuration == THREE


def test_the_log_begins_at_the_stored_state_if_its_entries_conflict_with_that_state(
    durable: DurableDisk,
) -> None:
    durable.start()
    durable.write(entries(2, 6), (1, 2, 3))
    durable.store.apply(entries(2, 4, term=2))
    for _ in range(2):  # the first start corrects the log
        durable.crash()
        found = durable.start()
        assert (found.in_memory_log.newest.index, found.in_memory_log.newest.term) == (4, 2)
        assert (indexes(found), found.in_memory_log.last_index()) == ([], 4)


def test_a_log_that_ends_before_the_installed_state_continues_after_that_state(
    durable: DurableDisk,
) -> None:
    durable.start()
    durable.write(entries(2, 3), (1, 2, 3))
    durable.store.apply(entries(2, 9))
    durable.crash()
    found = durable.start()
    assert (indexes(found), found.in_memory_log.last_index(), found.last_applied) == ([], 9, 9)
    durable.write([entry(10)])
    durable.crash()
    assert indexes(durable.start()) == [10]


def test_a_crash_between_the_first_writes_to_the_log_and_the_store_is_repaired(
    durable: DurableDisk,
) -> None:
    first = durable.start()
    durable.crash()
    durable.store = DurableStore(durable.snapshots / "empty", node_id=1)
    found = durable.start()
    assert (found.last_applied, found.membership) == (1, first.membership)
    assert durable.store.applied == to_meta(snapshot_of(1, 1, BOOTSTRAPPED))


def test_a_store_that_is_behind_the_beginning_of_the_log_is_refused(durable: DurableDisk) -> None:
    durable.start()
    durable.write(entries(2, 6), (1, 0, 6))
    durable.log.append((), None, to_meta(snapshot_of(4, 1, BOOTSTRAPPED)))
    durable.store.apply(entries(2, 3))
    durable.crash()
    with pytest.raises(StorageDamaged, match="a snapshot file is missing"):
        durable.start()

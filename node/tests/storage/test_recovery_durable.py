"""Starts from disk with a store that is itself durable, like a database. If the log does not match
the applied entries, the node repairs the log or refuses to start."""

from pathlib import Path

import pytest

from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.raft.model import ConfigurationState
from metastore.node.storage.recovery import Recovered, recover, to_meta
from metastore.node.tests.bootstrap import initial_members, record_of, snapshot_of
from metastore.node.tests.restarts import BOOTSTRAPPED, THREE, Disk, entries, entry, indexes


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
    hard_state, _ = found.mirror.initial_state()
    assert hard_state.commit_index == 4, "what was applied is committed"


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
    assert found.mirror.initial_state()[1] == found.membership.configuration == changed
    assert found.mirror.newest.configuration == THREE


def test_the_log_begins_at_the_stored_state_if_its_entries_conflict_with_that_state(
    durable: DurableDisk,
) -> None:
    durable.start()
    durable.write(entries(2, 6), (1, 2, 3))
    durable.store.apply(entries(2, 4, term=2))
    for _ in range(2):  # the first start corrects the log
        durable.crash()
        found = durable.start()
        assert (found.mirror.newest.index, found.mirror.newest.term) == (4, 2)
        assert (indexes(found), found.mirror.last_index()) == ([], 4)


def test_a_log_that_ends_before_the_installed_state_continues_after_that_state(
    durable: DurableDisk,
) -> None:
    durable.start()
    durable.write(entries(2, 3), (1, 2, 3))
    durable.store.apply(entries(2, 9))
    durable.crash()
    found = durable.start()
    assert (indexes(found), found.mirror.last_index(), found.last_applied) == ([], 9, 9)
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

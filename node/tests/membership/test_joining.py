"""A node that joins starts without data, keeps its promised term and vote, and begins its log with
the leader's snapshot. Tested with both engines and with a crash at every intermediate step.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from queue import Queue

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.memory.store import MemoryStore
from metastore.engines.store import Store
from metastore.node.member_record import Membership
from metastore.node.raft.messages import Message
from metastore.node.raft.model import (
    Change,
    ChangeType,
    ConfigurationChange,
    ConfigurationState,
    HardState,
    Snapshot,
)
from metastore.node.settings.sources import load
from metastore.node.storage.identity import Identity
from metastore.node.storage.recovery import BOOTSTRAP_TERM, recover
from metastore.node.storage.snapshot_reports import SnapshotReceived
from metastore.node.tests.bootstrap import bootstrapped_by, initial_members
from metastore.node.tests.data_directories import ENGINES
from metastore.node.tests.driven_node import Runtime, ask, put
from metastore.node.tests.restarts import entries, entry, indexes
from metastore.offline.restore import opened_engine

LEADERS = bootstrapped_by(1, 2, 3)
type Opened = AbstractContextManager[tuple[Store, DurableLog]]


@pytest.fixture(params=ENGINES)
def opened(tmp_path: Path, request: pytest.FixtureRequest) -> Callable[[], Opened]:
    """Returns a function that opens the same directory repeatedly, like restarts."""
    if request.param == "rocksdb":
        pytest.importorskip("rocksdict")
    identity = Identity(7, 4, request.param)

    @contextmanager
    def opened() -> Iterator[tuple[Store, DurableLog]]:
        (tmp_path / "own").mkdir(exist_ok=True)
        with opened_engine(tmp_path / "own", identity) as engine:
            yield engine

    return opened


def leaders_snapshot(folder: Path, index: int) -> tuple[SnapshotMeta, Path]:
    """Returns the leader's snapshot at `index` as the joining node receives it."""
    store = MemoryStore(folder / "leader", node_id=1)
    store.skip(1, 1, LEADERS.encode())
    store.apply(entries(2, index))
    done: Queue[Exception | None] = Queue()
    meta = store.save_snapshot(done.put)
    assert done.get(timeout=10) is None
    received = folder / "received"
    received.write_bytes(store.export_snapshot(meta).read_bytes())
    return meta, received


def test_a_joining_node_starts_without_data_even_after_a_restart(
    opened: Callable[[], Opened],
) -> None:
    for _ in range(2):
        with opened() as (store, log):
            found = recover(log, store, None)
            assert found.in_memory_log.newest == Snapshot()
            initial_state = (HardState(BOOTSTRAP_TERM), ConfigurationState())
            assert found.in_memory_log.initial_state() == initial_state
            assert (found.last_applied, indexes(found)) == (0, [])
            assert found.membership == Membership()


def test_a_joining_node_keeps_its_term_and_vote_from_before_the_first_snapshot(
    opened: Callable[[], Opened],
) -> None:
    with opened() as (store, log):
        recover(log, store, None)
        log.append((), (5, 2, 0), None)
        log.sync()
    with opened() as (store, log):
        assert recover(log, store, None).in_memory_log.initial_state()[0] == HardState(5, 2, 0)


def test_the_leaders_snapshot_becomes_the_beginning_of_an_empty_log(
    opened: Callable[[], Opened], tmp_path: Path
) -> None:
    meta, received = leaders_snapshot(tmp_path, 9)
    with opened() as (store, log):
        recover(log, store, None)
        log.append((), (5, 0, 0), None)
        store.prepare_snapshot(meta, received)
        store.install_snapshot(meta, received)
        log.append((), (5, 0, 9), meta)
        log.append([entry(10), entry(11)], (5, 0, 10), None)
        log.sync()
    with opened() as (store, log):
        found = recover(log, store, None)
        assert found.membership == LEADERS
        assert (found.last_applied, indexes(found)) == (9, [10, 11])
        assert found.in_memory_log.initial_state() == (HardState(5, 0, 10), LEADERS.configuration)


def test_a_crash_before_the_first_snapshot_is_recorded_in_the_log_is_repaired(
    opened: Callable[[], Opened], tmp_path: Path
) -> None:
    meta, received = leaders_snapshot(tmp_path, 9)
    with opened() as (store, log):
        recover(log, store, None)
        log.append((), (5, 2, 0), None)  # promised to the leader that sent the snapshot
        log.sync()
        store.prepare_snapshot(meta, received)
        store.install_snapshot(meta, received)
    for _ in range(2):  # afterwards the log itself contains the snapshot
        with opened() as (store, log):
            found = recover(log, store, None)
            assert (found.in_memory_log.newest.index, found.last_applied, indexes(found)) == (
                9,
                9,
                [],
            )
            assert found.in_memory_log.initial_state() == (
                HardState(5, 2, 9),
                LEADERS.configuration,
            )


def test_a_joined_node_with_a_state_but_an_empty_log_is_refused(
    opened: Callable[[], Opened], tmp_path: Path
) -> None:
    """The log contains no term and no vote, so it is lost or belongs to another node."""
    meta, received = leaders_snapshot(tmp_path, 9)
    with opened() as (store, log):
        store.prepare_snapshot(meta, received)
        store.install_snapshot(meta, received)
    with opened() as (store, log), pytest.raises(StorageDamaged, match="the log is missing"):
        recover(log, store, None)


def test_an_initial_member_whose_log_contains_only_a_term_and_a_vote_is_refused(
    opened: Callable[[], Opened], tmp_path: Path
) -> None:
    """An initial member's log has a beginning since its first start."""
    meta, received = leaders_snapshot(tmp_path, 9)
    with opened() as (store, log):
        log.recover()
        log.append((), (5, 2, 0), None)
        store.prepare_snapshot(meta, received)
        store.install_snapshot(meta, received)
    with opened() as (store, log), pytest.raises(StorageDamaged, match="the log is missing"):
        recover(log, store, initial_members([4]))


# --- with a leader


def make_joiner(folder: Path) -> Runtime:
    settings = load(["--node-id", "4", "--data-dir", str(folder / "data")], {})
    return Runtime(settings, folder, None)


def let_in(leader: Runtime) -> None:
    change = ConfigurationChange((Change(ChangeType.ADD_LEARNER, 4),))
    leader.core.propose_change(change)
    leader.settle()


def talk(leader: Runtime, joiner: Runtime) -> None:
    """Exchanges messages until neither node has any left or the leader requests a snapshot
    transfer.
    """
    while not leader.snapshots_asked:
        to_joiner = leader.sent()
        to_leader: list[Message] = []
        for message in to_joiner:
            joiner.step(message)
            joiner.settle()
            to_leader += joiner.sent()
        for message in to_leader:
            leader.step(message)
        leader.settle()
        if not to_joiner and not to_leader:
            return


def hand_over_snapshot(leader: Runtime, joiner: Runtime) -> None:
    """Saves the leader's snapshot and passes it to the joining node."""
    message = leader.snapshots_asked.pop()
    done: Queue[Exception | None] = Queue()
    meta = leader.store.save_snapshot(done.put)
    assert done.get(timeout=10) is None
    metadata = {"message_term": message.term, "index": meta.index, "term": meta.term}
    metadata["configuration"] = meta.configuration
    received = joiner.snapshot_installer.to_message(
        SnapshotReceived(1, metadata, leader.store.export_snapshot(meta))
    )
    assert received is not None
    joiner.step(received)
    joiner.settle()


def test_a_node_that_joins_gets_the_leaders_snapshot_and_then_its_entries(
    alone: Runtime, tmp_path: Path
) -> None:
    joiner = make_joiner(tmp_path / "joiner")
    ask(alone, 1, put(1))
    let_in(alone)
    talk(alone, joiner)
    assert alone.snapshots_asked, "a node with an empty log must be sent a snapshot"
    assert joiner.store.last_applied == 0
    hand_over_snapshot(alone, joiner)
    assert joiner.store.last_applied == alone.store.last_applied
    assert joiner.membership == alone.membership
    assert joiner.core.raft.configuration.learners == {4}
    for message in joiner.sent():
        alone.step(message)
    ask(alone, 2, put(2))
    alone.settle()
    alone.core.report_snapshot(4, ok=True)
    alone.settle()
    talk(alone, joiner)
    alone.core.tick()  # the next heartbeat carries the commit index
    alone.settle()
    talk(alone, joiner)
    assert [key for key, _ in items_of(joiner.store)] == [b"k1", b"k2"]

"""When snapshots are due by default, with a real store."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.engines.disk.costs import ENTRY_DISK_BYTES, ENTRY_MEMORY_BYTES
from metastore.engines.snapshots.background import Pace
from metastore.node.raft.model import Entry
from metastore.node.storage.snapshot_policy import OVERDUE, WRITE_AMPLIFICATION_MAX
from metastore.node.tests.snapshot_keeping import ADDRESS, Node, Sender, message_for
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import Compact, Operation

MIB = 1 << 20


class Driver(Node):
    """A node with the default rule. Its floor is a hundredth of the real one, or 100 entries."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, entries=None, bytes=None)
        self.saver.policy.replay_s_min /= 100
        self.log_bytes = 0

    def do(self, *operations: Operation) -> None:
        data = schema.encode_batch([schema.encode_request(operations)])
        entry = Entry(1, self.store.last_applied + 1, data=data)
        self.in_memory_log.append([entry])
        self.store.apply([entry])
        self.log_bytes += len(data) + ENTRY_DISK_BYTES
        self.saver.note_applied(len(data))

    def rest(self) -> None:
        for _ in range(300):
            self.saver.policy.on_tick()

    def entries_until_saved(self, value: bytes = b"") -> int:
        """Overwrites one key, without a history, until a snapshot begins."""
        asked, first = len(self.store.asked), self.store.last_applied
        while len(self.store.asked) == asked:
            self.do(schema.put(b"key", value), Compact(self.store.revision + 1, True))
            self.saver.maybe_save()
        return self.store.last_applied - first

    def finish(self) -> None:
        assert self.saver.on_saved(self.saved()) is not None

    def fill(self, count: int, value: bytes = b"") -> None:
        """Adds keys, and takes a snapshot of them."""
        for start in range(0, count, 100):
            self.do(*(schema.put(b"fill/%d" % (start + one), value) for one in range(100)))
        self.saver.save_now()
        self.finish()
        self.rest()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Driver]:
    made = Driver(tmp_path)
    yield made
    made.store.close()


def compact(node: Driver) -> None:
    store = node.store
    node.do(schema.put(b"key", b""), Compact(store.revision + 1, False))
    while store.compact_step(10_000):
        pass


def test_a_small_store_takes_snapshots_often_and_a_large_one_rarely(node: Driver) -> None:
    assert 50 < node.entries_until_saved(bytes(1000)) < 150
    node.finish()
    node.fill(20_000)
    assert 600 < node.entries_until_saved(bytes(1000)) < 1200


def test_a_busy_node_waits_until_the_log_has_used_up_its_memory(node: Driver) -> None:
    node.saver.policy.bytes_max = MIB
    node.entries_until_saved()
    node.finish()
    count = node.entries_until_saved(bytes(1000))
    assert count * (1000 + ENTRY_MEMORY_BYTES) == pytest.approx(MIB, rel=0.05)


def test_a_snapshot_that_was_postponed_begins_without_new_entries(node: Driver) -> None:
    due = node.entries_until_saved()
    node.finish()
    node.apply(2 * due, bytes(100))
    assert len(node.store.asked) == 1
    for _ in range(20):
        node.saver.on_tick(had_requests=True)
    assert len(node.store.asked) == 2


@pytest.mark.parametrize(
    ("had_requests", "entries", "is_idle"), [(False, 0, True), (True, 0, False), (False, 1, False)]
)
def test_only_an_idle_node_spends_all_its_time_on_a_due_snapshot(
    node: Driver, had_requests: bool, entries: int, is_idle: bool
) -> None:
    def tick() -> None:
        node.apply(entries)
        node.saver.on_tick(had_requests=had_requests)

    due = node.entries_until_saved()
    tick()
    tick()
    assert node.store.may_be_slow() != is_idle
    node.saver.on_tick(had_requests=True)
    assert node.store.may_be_slow()
    node.finish()
    node.saver.policy.on_begun()
    node.apply(2 * due, bytes(100))
    tick()
    tick()
    assert len(node.store.asked) == 1 + is_idle


def test_a_throttled_snapshot_hurries_before_the_log_runs_away(node: Driver) -> None:
    node.saver.policy.replay_s_min = 0.05
    due = node.entries_until_saved()
    node.apply(due)
    assert node.store.may_be_slow()
    node.apply(OVERDUE * due)
    assert not node.store.may_be_slow()


def test_the_limit_on_written_bytes_postpones_a_snapshot(node: Driver) -> None:
    node.fill(100, bytes(4000))
    before = node.log_bytes
    node.entries_until_saved()
    written = WRITE_AMPLIFICATION_MAX * (node.log_bytes - before)
    assert written == pytest.approx(node.store.size_bytes, rel=0.01)


@pytest.mark.parametrize("floor_s", [0.005, 100], ids=["long replay", "short replay"])
def test_small_entries_are_limited_by_their_memory(node: Driver, floor_s: float) -> None:
    node.fill(100, bytes(4000))
    policy = node.saver.policy
    policy.replay_s_min, policy.bytes_max = floor_s, node.store.size_bytes // 4
    assert node.entries_until_saved() * ENTRY_MEMORY_BYTES <= policy.bytes_max


def test_a_log_of_large_values_is_limited_although_its_replay_is_quick(node: Driver) -> None:
    node.saver.policy.replay_s_min = 0.5
    assert node.entries_until_saved(bytes(MIB)) == 16


def test_one_small_entry_that_deletes_many_keys_is_worth_a_snapshot_at_a_stop(node: Driver) -> None:
    node.fill(25_000)
    node.do(schema.put(b"key", b""))
    assert not node.saver.policy.is_due_at_stop()
    node.do(schema.delete_range(b"fill/", b"fill0"))
    assert node.saver.save_before_stop()
    assert node.store.pace() is Pace.FULL
    node.finish()
    assert not node.saver.save_before_stop()


def test_a_stop_waits_for_a_snapshot_that_has_already_begun(node: Driver) -> None:
    node.apply(1)
    node.saver.save_now()
    assert not node.saver.policy.is_due_at_stop()
    assert node.saver.save_before_stop()
    assert node.store.pace() is Pace.FULL
    node.finish()
    assert not node.saver.save_before_stop()


def test_a_stop_takes_only_one_snapshot_while_entries_keep_arriving(node: Driver) -> None:
    node.saver.policy.replay_s_min = 100
    node.apply(3000)
    assert node.saver.save_before_stop()
    node.apply(3000)
    node.finish()
    assert not node.saver.save_before_stop()


@pytest.mark.parametrize(("count", "size", "floor_s"), [(5000, 0, 0.005), (100, 200_000, 0.5)])
def test_a_drained_store_replaces_its_large_snapshot_without_more_log(
    node: Driver, count: int, size: int, floor_s: float
) -> None:
    node.saver.policy.replay_s_min = floor_s
    node.do(schema.put(b"stays", bytes(10_000)))
    node.fill(count, bytes(size))
    node.do(schema.delete_range(b"fill/", b"fill0"))
    node.saver.save_now()
    node.finish()
    node.rest()
    compact(node)
    node.saver.on_tick(had_requests=True)
    assert node.store.asked[-1] == node.store.last_applied


@pytest.mark.parametrize(("behind", "kept"), [(0, 3), (30, 30), (1000, 50)])
def test_a_leader_keeps_the_entries_that_a_follower_lacks_since_the_previous_snapshot(
    node: Driver, behind: int, kept: int
) -> None:
    node.fill(1000)
    node.apply(50)
    node.saver.save_now()
    last = node.store.last_applied
    node.saver.on_saved(node.saved(), {1: last, 2: last - behind})
    assert node.in_memory_log.first_index() == last - kept + 1


def save_after(node: Driver, count: int, follower_index: int) -> int:
    """Takes a snapshot after more entries. Returns the index up to which the log is compacted."""
    for _ in range(count):
        node.do(schema.put(b"key", bytes(1000)))
    node.saver.save_now()
    node.saver.on_saved(node.saved(), {2: follower_index})
    return node.in_memory_log.first_index() - 1


def send_slowly(node: Driver) -> int:
    """Sends a snapshot while the log grows beyond its limit. Returns the index of the snapshot."""
    node.saver.policy.bytes_max = 50_000
    node.fill(1000)
    meta = node.store.latest_snapshot()
    assert meta is not None
    node.transfers.send(message_for(2, meta), ADDRESS, Sender())
    for _ in range(3):
        save_after(node, 30, 0)
    node.transfers.on_sent(2, True)
    return meta.index


def test_a_leader_keeps_the_log_until_the_receiver_of_a_snapshot_has_caught_up(
    node: Driver,
) -> None:
    sent = send_slowly(node)
    assert save_after(node, 10, 0) == sent, "the log must be kept while the snapshot is installed"
    for index in range(sent + 20, sent + 140, 20):
        assert save_after(node, 10, index) == index
    caught_up = node.store.last_applied + 10
    save_after(node, 10, caught_up)
    save_after(node, 10, caught_up)
    assert save_after(node, 10, caught_up) > caught_up


def test_a_leader_drops_the_log_of_a_receiver_that_stalls(node: Driver) -> None:
    sent = send_slowly(node)
    assert save_after(node, 30, sent) == sent
    previous = node.store.last_applied
    assert save_after(node, 30, sent) == previous

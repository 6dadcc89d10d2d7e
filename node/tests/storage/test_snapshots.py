"""When snapshots are taken, sent and installed. The transfer of files is tested elsewhere."""

import gc
import weakref
from pathlib import Path

import pytest

from integration.support.store_contents import items_of
from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.node.codec import MalformedMessage
from metastore.node.member_record import Membership
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.storage.recovery import to_meta
from metastore.node.storage.snapshot_installer import NotNow
from metastore.node.storage.snapshot_reports import Saved, Sent, SnapshotReceived, Unusable
from metastore.node.tests.bootstrap import snapshot_of
from metastore.node.tests.snapshot_keeping import (
    ADDRESS,
    BOOTSTRAPPED,
    FIRST,
    Node,
    Sender,
    message_for,
    received_from,
)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path / "snapshots")


# --- saving


def test_a_save_starts_when_the_log_has_grown_by_enough_entries(node: Node) -> None:
    node.apply(9)
    assert node.store.asked == []
    node.apply(1)
    assert node.saved() == Saved(None)
    assert node.store.latest_snapshot() == to_meta(snapshot_of(11, 1, BOOTSTRAPPED))


def test_a_save_starts_when_the_log_has_grown_by_enough_bytes(tmp_path: Path) -> None:
    node = Node(tmp_path, bytes=1000)
    node.apply(2, b"x" * 600)
    meta = node.saver.on_saved(node.saved())
    assert meta == to_meta(snapshot_of(3, 1, BOOTSTRAPPED))
    node.apply(1, b"x" * 600)
    assert node.store.asked == [3], "the byte count must restart at each snapshot"


def test_no_second_save_starts_while_one_is_under_way(node: Node) -> None:
    node.apply(25)  # the first save has not been reported yet
    assert node.store.asked == [11]


@pytest.mark.parametrize(("count", "value"), [(10, b"v"), (2, b"x" * 600)], ids=["count", "bytes"])
def test_a_save_is_slow_until_the_next_one_is_due(tmp_path: Path, count: int, value: bytes) -> None:
    node = Node(tmp_path, bytes=1000)
    node.apply(count, value)
    node.apply(count - 1, value)
    assert node.store.may_be_slow()
    node.apply(1, value)
    assert not node.store.may_be_slow()


def test_a_save_is_not_slow_while_a_backup_waits(node: Node) -> None:
    node.apply(11)
    assert node.store.may_be_slow()
    assert node.saver.save_now() is None
    assert not node.store.may_be_slow()
    node.saver.on_saved(node.saved())
    assert node.saver.save_now() is None
    assert not node.store.may_be_slow()
    node.saver.on_saved(node.saved())
    node.apply(10)
    assert node.store.may_be_slow()


def test_a_save_is_not_slow_while_an_idle_stop_waits(node: Node) -> None:
    assert not node.saver.finish_soon()
    node.apply(10)
    assert node.store.may_be_slow()
    assert node.saver.finish_soon()
    assert not node.store.may_be_slow()
    node.saver.on_saved(node.saved())
    assert not node.saver.finish_soon()


def test_a_saved_snapshot_compacts_the_log_down_to_the_trailing_entries(node: Node) -> None:
    meta = node.save_now()
    assert meta.index == 11
    assert node.in_memory_log.newest == snapshot_of(11, 1, BOOTSTRAPPED)
    assert (node.in_memory_log.first_index(), node.in_memory_log.last_index()) == (9, 11)


def test_a_log_with_fewer_entries_than_the_trailing_entries_is_not_compacted(
    tmp_path: Path,
) -> None:
    node = Node(tmp_path, trailing_entries=100)
    node.save_now()
    assert node.in_memory_log.first_index() == 2


def test_trailing_entries_are_also_bounded_by_their_bytes(tmp_path: Path) -> None:
    """Five thousand entries of one megabyte each would exceed the data of many nodes."""
    node = Node(tmp_path, trailing_entries=100, entries=10, bytes=100_000)
    node.apply(10, b"x" * 9_000)
    node.saver.on_saved(node.saved())
    assert (node.in_memory_log.first_index(), node.in_memory_log.last_index()) == (10, 11)


def test_entries_that_follow_a_snapshot_under_way_to_a_peer_are_kept(node: Node) -> None:
    """Otherwise, continuous writes would require one snapshot after another (D7)."""
    node.transfers.send(message_for(2, node.save_now()), ADDRESS, Sender())
    node.save_now()
    assert node.in_memory_log.first_index() == 12
    node.transfers.on_sent(2, False)
    node.save_now()
    assert node.in_memory_log.first_index() == 29


def test_a_save_that_ends_after_a_newer_snapshot_was_installed_changes_nothing(node: Node) -> None:
    node.apply(10)
    saved = node.saved()
    installed = snapshot_of(50, 2, BOOTSTRAPPED)
    node.in_memory_log.apply_snapshot(installed)
    node.in_memory_log.newest = installed
    assert node.saver.on_saved(saved) is None
    assert node.in_memory_log.newest == installed


def test_a_failed_save_compacts_nothing_and_is_tried_again_later(node: Node) -> None:
    """The next attempt comes only after more entries. Copying the whole state for every entry would
    block a node with a full disk.
    """
    node.apply(10)
    node.saved()
    assert node.saver.on_saved(Saved(OSError(28, "full"))) is None
    assert (node.in_memory_log.newest, node.in_memory_log.first_index()) == (FIRST, 2)
    node.apply(9)
    assert node.store.asked == [11]
    node.apply(1)
    assert node.store.asked == [11, 21]


# --- sending


def test_a_snapshot_is_sent_with_its_metadata_and_its_outcome_reported(node: Node) -> None:
    meta, sender = node.save_now(), Sender()
    node.transfers.send(message_for(2, meta), ADDRESS, sender)
    [(to, address, metadata, find_path, on_done)] = sender.started
    assert (to, address, find_path()) == (2, ADDRESS, node.store.export_snapshot(meta))
    configuration = BOOTSTRAPPED.encode()
    assert metadata == {
        "message_term": 5,
        "index": meta.index,
        "term": meta.term,
        "configuration": configuration,
    }
    assert node.reports.empty()
    on_done(True, "")
    assert node.reports.get_nowait() == Sent(2, True, "")


def test_a_missing_snapshot_file_raises_an_error_in_the_transfer_and_not_in_the_loop(
    node: Node,
) -> None:
    sender = Sender()
    node.transfers.send(message_for(2, SnapshotMeta(1, 1)), ADDRESS, sender)
    [started] = sender.started
    with pytest.raises(FileNotFoundError):
        started.find_path()


@pytest.mark.parametrize(("index", "reason"), [(1, ""), (7, "no file")])
def test_only_the_missing_file_of_the_bootstrap_snapshot_is_no_reason_for_a_warning(
    node: Node, index: int, reason: str
) -> None:
    sender = Sender()
    node.transfers.send(message_for(2, SnapshotMeta(index, 1)), ADDRESS, sender)
    [(*_, find_path, on_done)] = sender.started
    with pytest.raises(FileNotFoundError):
        find_path()
    on_done(False, "no file")
    assert node.reports.get_nowait() == Sent(2, False, reason)


def test_damage_that_is_found_while_a_snapshot_is_sent_stops_the_node(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Found by seed 11039 of the simulator. A leader with a damaged block kept running, so the node
    that needed its snapshot never received one.
    """
    error, sender = StorageDamaged("a block is damaged"), Sender()

    def export(meta: SnapshotMeta) -> Path:
        raise error

    monkeypatch.setattr(node.store, "export_snapshot", export)
    node.transfers.send(message_for(2, SnapshotMeta(1, 1)), ADDRESS, sender)
    with pytest.raises(StorageDamaged):
        sender.started[0].find_path()
    assert node.reports.get_nowait() == Unusable(error)


def test_a_new_snapshot_is_saved_soon_if_a_peer_needs_one_and_there_is_no_file(
    node: Node,
) -> None:
    """Otherwise the peer would wait until the log has grown enough for the next regular
    snapshot."""
    sender = Sender()
    node.apply(1)
    node.transfers.send(message_for(2, to_meta(node.in_memory_log.newest)), ADDRESS, sender)
    with pytest.raises(FileNotFoundError):
        sender.started[0].find_path()
    node.saver.maybe_save()
    assert node.store.asked == [2]


def test_a_save_is_not_slow_while_a_peer_has_no_file_to_receive(node: Node) -> None:
    sender = Sender()
    node.apply(11)
    node.transfers.send(message_for(2, to_meta(node.in_memory_log.newest)), ADDRESS, sender)
    assert node.store.may_be_slow()
    with pytest.raises(FileNotFoundError):
        sender.started[0].find_path()
    node.saver.maybe_save()  # as the loop does when the transfer has ended
    assert not node.store.may_be_slow()
    node.saver.on_saved(node.saved())
    node.saver.maybe_save()
    assert node.store.asked == [11, 12]
    assert not node.store.may_be_slow()


def test_a_damaged_snapshot_that_a_peer_needs_is_saved_again_without_new_writes(
    node: Node, tmp_path: Path
) -> None:
    """Otherwise the peer would wait for the next write, and the leader would keep sending an
    unusable snapshot.
    """
    meta, sender = node.save_now(), Sender()
    node.transfers.send(message_for(2, meta), ADDRESS, sender)
    find_path = sender.started[0].find_path
    whole = find_path().read_bytes()
    find_path().write_bytes(whole[:-1])
    with pytest.raises(FileNotFoundError, match="end of file"):
        find_path()
    node.saver.maybe_save()
    node.saver.on_saved(node.saved())
    assert find_path().read_bytes() == whole
    node.saver.maybe_save()
    assert node.store.asked == [11, 11]


def test_a_missing_snapshot_that_cannot_be_saved_is_not_tried_again_immediately(node: Node) -> None:
    """Each attempt copies the list of keys, and a peer asks ten times a second."""
    sender = Sender()
    node.apply(1)
    node.transfers.send(message_for(2, to_meta(node.in_memory_log.newest)), ADDRESS, sender)
    with pytest.raises(FileNotFoundError):
        sender.started[0].find_path()
    node.saver.maybe_save()
    node.saved()
    node.saver.on_saved(Saved(OSError(28, "full")))
    with pytest.raises(FileNotFoundError):
        sender.started[0].find_path()
    node.saver.maybe_save()
    assert node.store.asked == [2]
    node.apply(1)
    assert node.store.asked == [2, 3]


def test_a_missing_snapshot_is_not_saved_again_if_there_is_a_newer_one(node: Node) -> None:
    node.save_now()
    node.apply(1)
    sender = Sender()
    node.transfers.send(message_for(2, SnapshotMeta(3, 1)), ADDRESS, sender)
    with pytest.raises(FileNotFoundError):
        sender.started[0].find_path()
    node.saver.maybe_save()
    assert node.store.asked == [11]


def test_a_snapshot_to_a_node_without_an_address_is_reported_as_failed(node: Node) -> None:
    sender = Sender()
    node.transfers.send(message_for(9, node.save_now()), None, sender)
    assert node.reports.get_nowait() == Sent(9, False, "no snapshot address")
    assert sender.started == []


def test_the_next_transfer_waits_for_the_report_of_a_missing_address(node: Node) -> None:
    sender, message = Sender(), message_for(9, node.save_now())
    node.transfers.send(message, None, sender)
    node.transfers.send(message, ADDRESS, sender)
    assert sender.started == []
    node.transfers.on_sent(9, False)
    node.transfers.send(message, ADDRESS, sender)
    assert len(sender.started) == 1


def test_each_peer_gets_one_transfer_at_a_time(node: Node) -> None:
    meta, sender = node.save_now(), Sender()
    for to in (2, 2, 3):
        node.transfers.send(message_for(to, meta), ADDRESS, sender)
    assert [started[0] for started in sender.started] == [2, 3]


# --- for a backup


def test_a_snapshot_for_a_backup_contains_all_applied_entries(node: Node) -> None:
    node.apply(2)
    assert node.saver.save_now() is None
    assert node.saver.on_saved(node.saved()) == to_meta(snapshot_of(3, 1, BOOTSTRAPPED))
    assert node.saver.save_now() == to_meta(snapshot_of(3, 1, BOOTSTRAPPED)), (
        "the existing snapshot must be reused"
    )
    assert node.store.asked == [3]


def test_a_backup_starts_no_second_save_while_one_is_under_way(node: Node) -> None:
    node.apply(10)
    node.apply(1)
    assert node.saver.save_now() is None
    assert node.store.asked == [11]


def prepare(follower: Node, received: SnapshotReceived) -> None:
    follower.installer.prepare(received.sender, received.metadata, received.path)


@pytest.fixture
def follower(tmp_path: Path) -> Node:
    return Node(tmp_path / "follower")


def test_a_received_snapshot_is_passed_to_the_core_and_then_installed(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received")
    prepare(follower, received)
    message = follower.installer.to_message(received)
    assert message == InstallSnapshot(
        sender=1, to=2, term=5, snapshot=snapshot_of(11, 1, BOOTSTRAPPED)
    )
    meta = follower.installer.install(message.snapshot)
    assert meta == to_meta(message.snapshot)
    assert follower.store.last_applied == 11
    assert items_of(follower.store) == items_of(node.store)
    follower.installer.discard_unused()
    assert follower.store.export_snapshot(meta).exists()


def test_a_snapshot_that_the_core_ignores_does_not_stay_in_memory(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received")
    prepare(follower, received)
    *_, loaded = follower.store._prepared  # type: ignore[attr-defined]
    state = weakref.ref(loaded.state)
    del loaded
    assert follower.installer.to_message(received) is not None
    gc.disable()  # a node excludes lasting objects from garbage collection
    try:
        follower.installer.discard_unused()
        follower.store.close()  # waits for the thread that frees the records
        assert state() is None
    finally:
        gc.enable()


def test_a_store_that_fails_while_it_prepares_a_snapshot_stops_the_node(
    node: Node, follower: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Found by seed 2845 of the simulator. The disk was full for a moment while the node prepared a
    snapshot. RocksDB accepted no writes after that, but the node did not stop, and the leader sent
    one snapshot after the other."""
    error = StorageFailed("the disk is full")

    def fail(meta: SnapshotMeta, path: Path, has_room: bool) -> None:
        raise error

    monkeypatch.setattr(follower.store, "prepare_snapshot", fail)
    with pytest.raises(StorageFailed):
        prepare(follower, received_from(node, tmp_path / "received"))
    assert follower.reports.get_nowait() == Unusable(error)


@pytest.mark.parametrize(
    ("supported_bytes", "own_keys", "has_room"),
    [(0, 9, True), (10_000, 9, True), (2_000, 9, False), (2_000, 0, True), (100, 0, False)],
)
def test_a_snapshot_is_loaded_beside_the_store_only_if_both_fit_into_memory(
    node: Node,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    supported_bytes: int,
    own_keys: int,
    has_room: bool,
) -> None:
    follower, calls = Node(tmp_path / "follower", supported_bytes), []
    follower.apply(own_keys)
    monkeypatch.setattr(follower.store, "prepare_snapshot", lambda *given: calls.append(given[2]))
    prepare(follower, received_from(node, tmp_path / "received"))
    assert calls == [has_room]
    assert not follower.installer.must_save_first()
    follower.apply(10)
    assert follower.installer.must_save_first() == (not has_room)
    follower.saver.on_saved(follower.saved())
    assert not follower.installer.must_save_first()


def test_an_installed_snapshot_resets_the_byte_count_that_starts_the_next_save(
    node: Node, tmp_path: Path
) -> None:
    follower = Node(tmp_path / "follower", bytes=1000)
    follower.saver.note_applied(900)
    received = received_from(node, tmp_path / "received")
    message = follower.installer.to_message(received)
    assert message is not None
    follower.installer.install(message.snapshot)
    follower.in_memory_log.apply_snapshot(message.snapshot)
    follower.in_memory_log.newest = message.snapshot
    follower.apply(1, b"x" * 200)
    assert follower.store.asked == []


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("index", 0),
        ("index", -1),
        ("index", "11"),
        ("index", float("inf")),
        ("term", 6),  # later than the message's own term
        ("term", None),
        ("message_term", 0),
        ("message_term", 1 << 70),
        ("configuration", 5),
        ("configuration", b"\xc1"),
        ("configuration", b"\x05"),
        ("configuration", b"\x95\x01\x90\x90\x90\xc2"),
        ("configuration", Membership().encode()),
    ],
)
def test_a_snapshot_with_malformed_metadata_is_refused_and_deleted(
    node: Node, follower: Node, tmp_path: Path, name: str, value: object
) -> None:
    received = received_from(node, tmp_path / "received", **{name: value})
    assert follower.installer.to_message(received) is None
    assert not received.path.exists()


@pytest.mark.parametrize("name", ["index", "term", "message_term", "configuration"])
def test_a_snapshot_with_missing_metadata_is_refused_and_deleted(
    node: Node, follower: Node, tmp_path: Path, name: str
) -> None:
    received = received_from(node, tmp_path / "received")
    del received.metadata[name]
    assert follower.installer.to_message(received) is None
    assert not received.path.exists()


def test_a_received_snapshot_that_the_core_ignores_is_deleted(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received")
    assert follower.installer.to_message(received) is not None
    follower.installer.discard_unused()
    assert not received.path.exists()


def test_a_snapshot_file_that_does_not_match_its_metadata_is_refused(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received", index=12)
    with pytest.raises(StorageDamaged):
        prepare(follower, received)
    assert follower.store.last_applied == 1


def test_the_metadata_of_a_snapshot_are_checked_before_its_file_is_loaded(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received", term=6)
    with pytest.raises(MalformedMessage):
        prepare(follower, received)


def test_a_received_snapshot_is_refused_until_the_previous_one_is_installed(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    first = received_from(node, tmp_path / "first")
    second = received_from(node, tmp_path / "second")
    prepare(follower, first)
    with pytest.raises(NotNow):
        prepare(follower, second)
    message = follower.installer.to_message(first)
    assert message is not None
    follower.installer.install(message.snapshot)
    follower.installer.discard_unused()
    prepare(follower, second)


def test_a_refused_snapshot_does_not_block_the_next_one(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    bad = received_from(node, tmp_path / "bad", index=12)
    with pytest.raises(StorageDamaged):
        prepare(follower, bad)
    prepare(follower, received_from(node, tmp_path / "good"))

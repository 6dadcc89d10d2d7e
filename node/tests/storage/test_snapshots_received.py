"""A received snapshot file replaces the state of the node, after its metadata were checked."""

import gc
import weakref
from pathlib import Path

import pytest

from metastore.engines.contract import SnapshotMeta, StorageDamaged, StorageFailed
from metastore.node.codec import MalformedMessage
from metastore.node.member_record import Membership
from metastore.node.raft.messages import InstallSnapshot
from metastore.node.storage.recovery import to_meta
from metastore.node.storage.snapshots import NotNow, Received, Unusable
from metastore.node.tests.bootstrap import snapshot_of
from metastore.node.tests.snapshot_keeping import BOOTSTRAPPED, Node, received_from


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path / "snapshots")


def prepare(follower: Node, received: Received) -> None:
    follower.manager.prepare(received.sender, received.facts, received.path)


@pytest.fixture
def follower(tmp_path: Path) -> Node:
    return Node(tmp_path / "follower")


def test_a_received_snapshot_is_passed_to_the_core_and_then_installed(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received")
    prepare(follower, received)
    message = follower.manager.to_message(received)
    assert message == InstallSnapshot(
        sender=1, to=2, term=5, snapshot=snapshot_of(11, 1, BOOTSTRAPPED)
    )
    meta = follower.manager.install(message.snapshot)
    assert meta == to_meta(message.snapshot)
    assert follower.store.last_applied == 11
    assert list(follower.store.scan()) == list(node.store.scan())
    follower.manager.discard_unused()
    assert follower.store.export_snapshot(meta).exists()


def test_a_snapshot_that_the_core_ignores_does_not_stay_in_memory(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received")
    prepare(follower, received)
    _, loaded = follower.store._prepared  # type: ignore[attr-defined]
    state = weakref.ref(loaded.state)
    del loaded
    assert follower.manager.to_message(received) is not None
    gc.disable()  # a node excludes lasting objects from garbage collection
    try:
        follower.manager.discard_unused()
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

    def fail(meta: SnapshotMeta, path: Path) -> None:
        raise error

    monkeypatch.setattr(follower.store, "prepare_snapshot", fail)
    with pytest.raises(StorageFailed):
        prepare(follower, received_from(node, tmp_path / "received"))
    assert follower.reports.get_nowait() == Unusable(error)


def test_an_installed_snapshot_resets_the_byte_count_that_starts_the_next_save(
    node: Node, tmp_path: Path
) -> None:
    follower = Node(tmp_path / "follower", bytes=1000)
    follower.manager.note_applied(900)
    received = received_from(node, tmp_path / "received")
    message = follower.manager.to_message(received)
    assert message is not None
    follower.manager.install(message.snapshot)
    follower.mirror.apply_snapshot(message.snapshot)
    follower.mirror.newest = message.snapshot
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
    assert follower.manager.to_message(received) is None
    assert not received.path.exists()


@pytest.mark.parametrize("name", ["index", "term", "message_term", "configuration"])
def test_a_snapshot_with_missing_metadata_is_refused_and_deleted(
    node: Node, follower: Node, tmp_path: Path, name: str
) -> None:
    received = received_from(node, tmp_path / "received")
    del received.facts[name]
    assert follower.manager.to_message(received) is None
    assert not received.path.exists()


def test_a_received_snapshot_that_the_core_ignores_is_deleted(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    received = received_from(node, tmp_path / "received")
    assert follower.manager.to_message(received) is not None
    follower.manager.discard_unused()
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
    message = follower.manager.to_message(first)
    assert message is not None
    follower.manager.install(message.snapshot)
    follower.manager.discard_unused()
    prepare(follower, second)


def test_a_refused_snapshot_does_not_block_the_next_one(
    node: Node, follower: Node, tmp_path: Path
) -> None:
    bad = received_from(node, tmp_path / "bad", index=12)
    with pytest.raises(StorageDamaged):
        prepare(follower, bad)
    prepare(follower, received_from(node, tmp_path / "good"))

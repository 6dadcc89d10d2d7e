"""Tests that the Store of every engine must pass: Raft status, applying entries and reading
(scenarios A13, I5; behaviour as in etcd)."""

from typing import Any

import pytest

from metastore.engines.contract import (
    EntryUnreadable,
    LogRecord,
    RaftNode,
    RaftStatus,
    SnapshotMeta,
    StorageFailed,
)
from metastore.engines.tests.engines_under_test import ALL, OPEN, StubNode, apply_data, read, run
from metastore.transport.protocol.schema import (
    encode_batch,
    encode_request,
    put,
    range_,
)

# Raft status


@pytest.mark.parametrize("state", ["follower", "pre-candidate", "candidate", "leader"])
def test_get_raft_status_returns_term_leader_and_state_of_the_node(
    open_store: OPEN, state: str
) -> None:
    node = StubNode(RaftStatus(7, 5, 1, state, 12, 13))
    store = open_store(raft=node)
    assert store.get_raft_status() == RaftStatus(7, 5, 1, state, 12, 13)
    assert (node.term(), node.leader(), node.state()) == (5, 1, state)
    assert isinstance(node, RaftNode)


def test_a_raft_node_set_later_provides_the_raft_status_of_the_store(store: Any) -> None:
    store.set_raft_node(StubNode(RaftStatus(7, 5, 1, "follower", 12, 13)))
    assert store.get_raft_status() == RaftStatus(7, 5, 1, "follower", 12, 13)


def test_a_store_without_a_raft_node_reports_the_state_standalone(store: Any) -> None:
    run(store, put(b"k", b"v"))
    assert store.get_raft_status() == RaftStatus(7, 0, 0, "standalone", 1, 1)


# Applying


def test_an_entry_of_a_later_release_is_not_applied(store: Any) -> None:  # I3
    run(store, put(b"k", b"v"))
    later = LogRecord(1, 2, 0, encode_batch([encode_request([(99, b"k")])]))
    with pytest.raises(EntryUnreadable, match=r"entry 2 .* upgrade this node"):
        store.apply([later])
    assert store.last_applied == 1


def test_an_entry_without_requests_advances_the_applied_index(store: Any) -> None:
    store.apply([LogRecord(1, 1, 0, b"")])
    assert store.last_applied == 1
    assert store.revision == 1


@pytest.mark.parametrize("index", [1, 3])
def test_a_store_refuses_an_entry_that_does_not_follow_the_last_applied_one(
    store: Any, index: int
) -> None:
    run(store, put(b"k", b"v"))
    with pytest.raises(StorageFailed, match=f"entry {index}"):
        store.apply([LogRecord(1, index, 0, b"")])
    with pytest.raises(StorageFailed, match=f"entry {index}"):
        store.skip(index, 1, b"")
    assert store.last_applied == 1


def test_a_skipped_entry_advances_the_applied_index_and_sets_the_configuration(store: Any) -> None:
    assert store.applied == SnapshotMeta()
    store.skip(1, 2, b"members")
    assert store.applied == SnapshotMeta(1, 2, b"members")
    apply_data(store, b"", term=4)
    assert store.applied == SnapshotMeta(2, 4, b"members")
    store.skip(3, 5, b"")
    assert store.applied == SnapshotMeta(3, 5, b"members"), "nothing about the configuration"
    store.skip(4, 5, b"others")
    assert store.applied == SnapshotMeta(4, 5, b"others")
    assert store.last_applied == 4


# Reading


@pytest.fixture
def filled(store: Any) -> Any:
    run(store, *(put(key, b"v") for key in (b"a", b"b", b"b\x00", b"c", b"d")))
    return store


@pytest.mark.parametrize(
    ("key", "range_end", "keys"),
    [
        (b"b", b"", [b"b"]),
        (b"x", b"", []),
        (b"b", b"d", [b"b", b"b\x00", b"c"]),
        (b"b", b"\x00", [b"b", b"b\x00", b"c", b"d"]),
        (*ALL, [b"a", b"b", b"b\x00", b"c", b"d"]),
        (b"d", b"b", []),
        (b"b", b"b", []),
    ],
)
def test_a_range_has_the_keys_from_its_start_up_to_its_end(
    filled: Any, key: bytes, range_end: bytes, keys: list[bytes]
) -> None:
    code, revision, found, more, count = read(filled, range_(key, range_end))
    assert [kv[0] for kv in found] == keys
    assert (code, revision, more, count) == (0, 6, False, len(keys))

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
    FUTURE_REVISION,
    KEY_NOT_PROVIDED,
    Code,
    decode_results,
    delete_range,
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


def test_each_put_of_a_request_creates_its_own_revision_beginning_with_2(store: Any) -> None:
    assert store.revision == 1
    assert run(store, put(b"a", b"1"), put(b"b", b"2")) == ((0, 2, None), (0, 3, None))
    assert store.revision == 3


def test_a_put_keeps_the_create_revision_and_increments_the_version(store: Any) -> None:
    run(store, put(b"k", b"1"), put(b"k", b"2"))
    assert run(store, put(b"k", b"2", prev_kv=True)) == ((0, 4, (b"k", b"2", 2, 3, 2, 0)),)
    assert run(store, range_(b"k")) == ((0, 4, ((b"k", b"2", 2, 4, 3, 0),), False, 1),)


def test_a_recreated_key_has_version_1_and_a_new_create_revision(store: Any) -> None:
    run(store, put(b"k", b"1"), put(b"k", b"2"), delete_range(b"k"), put(b"k", b"3"))
    assert run(store, range_(b"k"))[0][2] == ((b"k", b"3", 5, 5, 1, 0),)


def test_a_delete_creates_one_revision_for_all_its_keys_and_none_without_keys(store: Any) -> None:
    run(store, put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3"))
    assert run(store, delete_range(b"x", b"z")) == ((0, 4, 0, ()),)
    assert run(store, delete_range(b"a", b"c", prev_kv=True)) == (
        (0, 5, 2, ((b"a", b"1", 2, 2, 1, 0), (b"b", b"2", 3, 3, 1, 0))),
    )
    assert run(store, delete_range(b"c")) == ((0, 6, 1, ()),)
    assert store.key_count == 0


def test_a_refused_request_gets_a_reply_and_the_next_request_is_applied(store: Any) -> None:
    requests = [encode_request([put(key, b"v")]) for key in (b"", b"k")]
    (applied,) = store.apply([LogRecord(1, 1, 0, encode_batch(requests))])
    replies = [decode_results(reply)[0][0] for reply in applied.replies]
    assert replies == [Code.INVALID_ARGUMENT, Code.OK]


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


def test_an_empty_key_is_refused_by_every_operation(store: Any) -> None:
    refusal = (Code.INVALID_ARGUMENT, KEY_NOT_PROVIDED)
    assert run(store, put(b"", b"v"), delete_range(b""), range_(b"")) == (refusal,) * 3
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


def test_the_same_entries_give_the_same_replies_and_the_same_state(open_store: OPEN) -> None:
    requests = [
        encode_request([put(b"k%d" % (place % 7), b"v%d" % place, prev_kv=True)])
        for place in range(50)
    ]
    requests.append(encode_request([delete_range(b"k2", b"k5", prev_kv=True)]))
    one, other = open_store("one"), open_store("other")
    together = one.apply([LogRecord(1, 1, 0, encode_batch(requests))])
    assert list(other.apply([LogRecord(1, 1, 0, encode_batch(requests))])) == list(together)
    assert list(one.scan()) == list(other.scan())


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


@pytest.mark.parametrize(("limit", "more"), [(1, True), (4, True), (5, False), (9, False)])
def test_a_limit_cuts_the_keys_but_not_the_count(filled: Any, limit: int, more: bool) -> None:
    result = read(filled, range_(*ALL, limit=limit))
    assert (len(result[2]), result[3], result[4]) == (min(limit, 5), more, 5)


@pytest.mark.parametrize("limit", [0, -1])
def test_a_limit_of_zero_or_less_returns_all_keys(filled: Any, limit: int) -> None:
    assert len(read(filled, range_(*ALL, limit=limit))[2]) == 5


def test_keys_only_drops_values_and_count_only_drops_keys(filled: Any) -> None:
    assert read(filled, range_(b"a", keys_only=True))[2] == ((b"a", b"", 2, 2, 1, 0),)
    assert read(filled, range_(*ALL, count_only=True, limit=1)) == (0, 6, (), False, 5)


@pytest.mark.parametrize("revision", [0, 6, -1])
def test_the_current_revision_can_be_read(filled: Any, revision: int) -> None:
    assert read(filled, range_(b"a", revision=revision))[0] == Code.OK


def test_a_read_at_a_future_revision_is_refused(filled: Any) -> None:
    assert read(filled, range_(b"a", revision=7)) == (Code.OUT_OF_RANGE, FUTURE_REVISION)


@pytest.mark.parametrize("request_", [b"\xc1", encode_request([put(b"k", b"v")])])
def test_the_read_method_refuses_writes_and_malformed_requests(
    filled: Any, request_: bytes
) -> None:
    (result,) = decode_results(filled.read(request_))
    assert result[0] == Code.INVALID_ARGUMENT
    assert filled.revision == 6

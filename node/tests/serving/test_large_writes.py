"""Requests that delete or read many keys delay all other requests, so the leader limits them."""

from collections.abc import Callable
from typing import Any

import pytest
from leader_messages import append, normal
from runtime import Runtime, ask, errors, put, results

from metastore.engines import admission
from metastore.node.raft.messages import AppendEntriesReply
from metastore.transport.protocol import schema
from metastore.transport.protocol.framing import ErrorCode
from metastore.transport.protocol.schema import Op

DELETE_ALL = schema.encode_request([schema.delete_range(b"\0", b"\0")])
MAX = 3


@pytest.fixture
def node(alone: Runtime, monkeypatch: pytest.MonkeyPatch) -> Runtime:
    """A leader whose store contains as many keys as one request may delete."""
    monkeypatch.setattr(type(alone.store), "deleted_keys_max", MAX)
    for number in range(MAX):
        ask(alone, number, put(number))
    alone.settle()
    alone.answers()
    return alone


def test_a_request_that_would_delete_too_many_keys_is_refused(node: Runtime) -> None:
    ask(node, 1, put(9))
    node.settle()
    node.answers()
    ask(node, 2, DELETE_ALL)
    [refused] = errors(node)
    assert (refused.request_id, refused.code) == (2, ErrorCode.INVALID)
    assert "more than 3 keys" in refused.message
    assert node.store.key_count == MAX + 1


def test_large_writes_are_carried_out_in_their_order(node: Runtime) -> None:
    """A refused request would be sent again, after later writes of the same client."""
    ask(node, 1, DELETE_ALL)
    ask(node, 2, DELETE_ALL)
    ask(node, 3, put(1))
    node.settle()
    assert results(node) == [1, 2, 3]
    assert node.store.key_count == 1


def test_large_deletes_get_an_entry_each(node: Runtime) -> None:
    """Otherwise, every node would apply all deletes in a single step."""
    before = node.core.last_index
    for number in range(4):
        ask(node, number, DELETE_ALL)
    for number in range(4, 8):
        ask(node, number, put(1))
    node.settle()
    assert node.core.last_index == before + 4


def test_a_limited_read_of_an_old_revision_counts_as_a_read_of_every_key(node: Runtime) -> None:
    ask(node, 1, put(8))
    ask(node, 2, put(9))
    node.settle()
    node.answers()
    page = schema.range_(b"\0", b"\0", limit=1, revision=node.store.revision - 1)
    ask(node, 2, schema.encode_request([schema.put(b"a", b""), page]))
    assert [error.code for error in errors(node)] == [ErrorCode.INVALID]


@pytest.mark.parametrize(
    "request_",
    [
        [schema.put(b"a", b""), schema.range_(b"\0", b"\0")],
        [schema.txn((), [schema.put(b"a", b""), schema.range_(b"\0", b"\0")])],
        [schema.txn([schema.compare(0, 0, b"\0", 1, b"\0")], [schema.put(b"a", b"")])],
    ],
    ids=["range", "transaction", "comparison"],
)
def test_a_write_that_also_reads_too_much_is_refused(node: Runtime, request_: Any) -> None:
    """Every replica would create the reply, and run out of memory again after each restart."""
    ask(node, 1, put(9))
    node.settle()
    node.answers()
    ask(node, 2, schema.encode_request(request_))
    [refused] = errors(node)
    assert (refused.code, "also read more than 3 keys" in refused.message) == (
        ErrorCode.INVALID,
        True,
    )


def test_a_write_that_returns_too_many_bytes_is_refused(
    alone: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "READ_BYTES_MAX", 1_000)
    ask(alone, 1, schema.encode_request([schema.put(b"a", bytes(1_000))]))
    alone.settle()
    alone.answers()
    ask(alone, 2, schema.encode_request([schema.put(b"a", b"", prev_kv=True)]))
    assert [error.code for error in errors(alone)] == [ErrorCode.INVALID]
    ask(alone, 3, schema.encode_request([schema.put(b"a", b"")]))
    alone.settle()
    assert results(alone) == [3]


def test_a_lease_gets_only_as_many_keys_as_can_be_deleted_at_once(node: Runtime) -> None:
    keys = [schema.put(b"leased%d" % number, b"", lease=7) for number in range(MAX + 1)]
    ask(node, 1, schema.encode_request([(int(Op.LEASE_GRANT), 7, 60), *keys[:-1]]))
    node.settle()
    node.answers()
    ask(node, 2, schema.encode_request(keys[-1:]))
    [refused] = errors(node)
    assert (refused.code, "the lease has 3 keys" in refused.message) == (ErrorCode.INVALID, True)
    ask(node, 3, schema.encode_request(keys[:1]))
    node.settle()
    assert results(node) == [3], "a key that the lease has already"


def test_a_new_leader_checks_writes_only_after_it_has_applied_all_older_entries(
    make_runtime: Callable[..., Runtime], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before that, a delete of a million keys looks cheap."""
    node = make_runtime((1, 2, 3))
    monkeypatch.setattr(type(node.store), "deleted_keys_max", MAX)
    node.step(append([normal(index, put(index)) for index in range(2, MAX + 3)]))
    node.settle()
    node.lead()
    ask(node, 1, DELETE_ALL)
    ask(node, 2, put(1))
    last = node.core.last_index
    node.settle()
    assert (node.store.key_count, node.core.last_index, node.answers()) == (0, last, [])
    node.core.step(AppendEntriesReply(sender=2, to=1, term=node.core.term, index=last))
    node.effects.carry_out()
    assert node.writes.has_more
    node.settle()
    [refused] = errors(node)
    assert (refused.request_id, refused.code) == (1, ErrorCode.INVALID)
    assert node.core.last_index == last + 1
    assert not node.writes.has_more

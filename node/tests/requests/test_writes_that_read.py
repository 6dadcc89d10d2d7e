"""Writes that read many keys delay all other requests on every node, so the leader limits them."""

from collections.abc import Callable
from typing import Any

import pytest

from metastore.engines import store as admission
from metastore.node.raft.messages import AppendEntriesReply
from metastore.node.tests.driven_node import Runtime, ask, errors, put, results
from metastore.node.tests.leader_messages import append, normal
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode

READ_ALL = schema.encode_request([schema.range_(b"\0", b"\0"), schema.put(b"k0", b"")])
MAX = 3


@pytest.fixture
def node(alone: Runtime, monkeypatch: pytest.MonkeyPatch) -> Runtime:
    """A leader whose store contains as many keys as one write may read."""
    monkeypatch.setattr(admission, "READ_KEYS_MAX", MAX)
    for number in range(MAX):
        ask(alone, number, put(number))
    alone.settle()
    alone.answers()
    return alone


def test_writes_that_read_much_are_checked_one_per_turn_and_keep_their_order(node: Runtime) -> None:
    """A refused request would be sent again, after later writes of the same client."""
    before = node.core.last_index
    for number, request in enumerate([READ_ALL, READ_ALL, READ_ALL, put(1)]):
        ask(node, number, request)
    node.turn()
    assert node.core.last_index == before + 2
    node.settle()
    assert results(node) == [0, 1, 2, 3]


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
        [schema.delete_range(b"\0", b"\0", prev_kv=True)],
    ],
    ids=["range", "transaction", "comparison", "delete"],
)
def test_a_write_that_also_reads_too_much_is_refused(node: Runtime, request_: Any) -> None:
    """Every replica would create the reply, and run out of memory again after each restart."""
    ask(node, 1, put(9))
    node.settle()
    node.answers()
    ask(node, 2, schema.encode_request(request_))
    [refused] = errors(node)
    assert (refused.code, "also read or return more" in refused.message) == (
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


def test_a_new_leader_checks_writes_only_after_it_has_applied_all_older_entries(
    make_runtime: Callable[..., Runtime], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before that, a read of a million keys looks cheap."""
    node = make_runtime((1, 2, 3))
    monkeypatch.setattr(admission, "READ_KEYS_MAX", MAX)
    node.step(append([normal(index, put(index)) for index in range(2, MAX + 3)]))
    node.settle()
    node.lead()
    ask(node, 1, READ_ALL)
    ask(node, 2, put(1))
    last = node.core.last_index
    node.settle()
    assert (node.store.key_count, node.core.last_index, node.answers()) == (0, last, [])
    node.core.step(AppendEntriesReply(sender=2, to=1, term=node.core.term, index=last))
    node.carry_out()
    assert node.writes.has_more
    node.settle()
    node.settle()
    [refused] = errors(node)
    assert (refused.request_id, refused.code) == (1, ErrorCode.INVALID)
    assert node.core.last_index == last + 1
    assert not node.writes.has_more

"""A leader keeps the bytes that no quota counts within a share of its volume."""

import pytest

from metastore import ops
from metastore.node.tests.driven_node import Runtime, ask, results
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import (
    LeaseKeepAlive,
    SessionHeader,
    SessionOpen,
)

KIB, MIB = 1 << 10, 1 << 20


@pytest.fixture
def node(alone: Runtime) -> Runtime:
    alone.services.quota.capacity = alone.capacity._replace(disk_bytes=16 * MIB)
    return alone


def is_proposed(node: Runtime) -> bool:
    """Runs a turn, and returns whether it has proposed a waiting write."""
    count = len(node.writes.pending)
    node.loop.turn()
    return len(node.writes.pending) > count


def test_writes_wait_until_a_burst_is_applied(node: Runtime) -> None:
    """A refusal instead would reorder the writes of a pipeline."""
    for number in range(2):
        ask(node, number, schema.encode_request([schema.put(b"a", bytes(300 * KIB))]))
    assert is_proposed(node)
    assert not is_proposed(node)
    assert not node.writes.has_more
    ask(node, 2, schema.encode_request([LeaseKeepAlive(7)]))
    assert is_proposed(node), "a lease must not expire meanwhile"
    assert node.core.uncommitted_bytes < 400 * KIB
    for _ in range(2):
        node.settle()
    assert results(node) == [0, 2, 1]


def test_the_replies_that_a_dead_client_has_left_do_not_fill_the_disk(node: Runtime) -> None:
    ask(node, 1, schema.encode_request([schema.put(b"a", bytes(60 * KIB))]))
    read = schema.txn([], [ops.get("a"), ops.put("b", "")])
    for session, count in ((1, 1), (2, 20)):
        ask(node, 1, schema.encode_request([SessionOpen(session)]))
        for number in range(1, count + 1):
            ask(node, 1, schema.encode_request([SessionHeader(session, number, 0), read]))
    node.settle()
    assert list(node.store.largest_sessions_beyond(0)) == [2, 1]
    node.pass_ticks(1)
    node.settle()
    assert list(node.store.largest_sessions_beyond(0)) == [1]

    revision = node.store.revision
    for number in (20, 21):
        ask(node, 1, schema.encode_request([SessionHeader(2, number, 0), read]))
    node.settle()
    assert node.store.revision == revision + 1, "only the new request may be applied"

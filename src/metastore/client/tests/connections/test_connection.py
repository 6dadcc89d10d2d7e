"""The send queue of a single connection, and the silence of its node."""

import time
from typing import Any

from metastore.client.connections.connection import (
    FRAMES_MAX,
    SILENCE_S_MAX,
    Connection,
    PendingRequest,
)
from metastore.client.system_environment import SystemEnvironment
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ReadLevel

PUT = [schema.put(b"a", b"1")]


def connect(cluster: Any) -> Connection:
    address = cluster.leader.client_address
    return Connection(
        SystemEnvironment(cluster.context).connect(address, None), address, time.monotonic
    )


def test_a_call_removed_from_the_send_queue_is_not_sent(cluster: Any) -> None:
    node = cluster.leader
    connection = connect(cluster)
    for request_id in (1, 2):
        connection.queue(
            request_id, PendingRequest(PUT, ReadLevel.LINEARIZABLE, time.monotonic() + 9)
        )
    given_up = connection.waiting.pop(1)
    connection.send_queued()
    node.wait_for(lambda: len(node.requests) > 0)
    connection.close()
    assert not given_up.is_sent
    assert node.frames_of_messages == [1]


def test_a_message_holds_a_bounded_number_of_frames(cluster: Any) -> None:
    node = cluster.leader
    connection = connect(cluster)
    for request_id in range(1, FRAMES_MAX + 2):
        connection.queue(
            request_id, PendingRequest(PUT, ReadLevel.LINEARIZABLE, time.monotonic() + 9)
        )
    connection.send_queued()
    node.wait_for(lambda: len(node.requests) == FRAMES_MAX + 1)
    connection.close()
    assert node.frames_of_messages == [FRAMES_MAX, 1]


def test_a_frame_that_needs_no_reply_does_not_make_the_node_count_as_silent(
    cluster: Any,
) -> None:
    node = cluster.leader
    connection = connect(cluster)
    connection.queue_notice(envelope.encode_credit(1, 8))
    connection.send_queued()
    node.wait_for(lambda: len(node.watch_frames) > 0)
    assert not connection.is_silent(time.monotonic() + 2 * SILENCE_S_MAX)
    connection.close()

"""The node's side of the Unix socket of a folder, with socket pairs."""

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from metastore.transport import limits
from metastore.transport.client_socket import FOLDER_USER, ClientMessage, Delivery
from metastore.transport.local_socket import FrameStream, LocalClients
from metastore.transport.protocol.envelope import Error, Hello, decode_node_frame

FRAME_BYTES_MAX = 1000


class Node:
    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self.clients = LocalClients(2, FRAME_BYTES_MAX, lambda: False)
        stack.callback(self.clients.disconnect)

    def connect(self) -> FrameStream:
        own, other = socket.socketpair()
        self.clients.adopt(own)
        return FrameStream(self._stack.enter_context(other))

    def drain(self) -> list[ClientMessage]:
        arrived = []
        while select.select([self.clients.pollable], [], [], 0)[0]:
            arrived += self.clients.drain(100)
        return arrived

    def greeted(self) -> tuple[FrameStream, bytes]:
        stream = self.connect()
        stream.send([Hello(1).encode()])
        ((identity, _, _),) = self.drain()
        return stream, identity


@pytest.fixture
def node() -> Iterator[Node]:
    with ExitStack() as stack:
        yield Node(stack)


def error_in(stream: FrameStream) -> Error:
    (reply,) = map(decode_node_frame, stream.receive())
    assert isinstance(reply, Error)
    return reply


def test_a_frame_can_arrive_byte_by_byte(node: Node) -> None:
    frame, stream, arrived = Hello(7).encode(), node.connect(), []
    for byte in len(frame).to_bytes(4) + frame:
        stream.link.send(bytes([byte]))
        arrived += node.drain()
    assert [message[1:] for message in arrived] == [(Hello(7), FOLDER_USER)]


def test_a_malformed_frame_gets_an_error(node: Node) -> None:
    stream = node.connect()
    stream.send([b"\xc1", Hello(2).encode()])
    assert [message.frame for message in node.drain()] == [Hello(2)]
    assert error_in(stream).code == "invalid"


def test_a_frame_that_is_too_large_ends_the_connection_before_it_is_read(node: Node) -> None:
    stream, identity = node.greeted()
    stream.link.send((FRAME_BYTES_MAX + 1).to_bytes(4))
    assert node.drain() == []
    assert node.clients.reply(identity, [b"late"]) is Delivery.GONE


def test_connections_above_the_limit_are_refused_until_one_is_closed(node: Node) -> None:
    (first, _), _ = node.greeted(), node.greeted()
    third = node.connect()
    third.send([Hello(1).encode()])
    assert node.drain() == []
    assert "connections_max" in error_in(third).message
    assert node.clients.counters()["local_connections"] == 2
    first.link.close()
    node.drain()
    node.greeted()


def test_refused_connections_that_stay_silent_do_not_accumulate(node: Node) -> None:
    node.greeted(), node.greeted()
    oldest, *others = (node.connect() for _ in range(limits.HANDSHAKES_MAX + 1))
    node.drain()
    for stream in (oldest, *others):
        stream.receive()
        assert stream.has_ended == (stream is oldest)


def test_a_client_that_does_not_read_loses_replies_and_delays_nobody(node: Node) -> None:
    (deaf, identity), (other, other_identity) = node.greeted(), node.greeted()
    reply, count = bytes(100_000), 0
    while node.clients.reply(identity, [reply]) is Delivery.SENT:
        count += 1
        assert count < 2 * limits.CLIENT_SEND_QUEUE_MAX
    assert node.clients.reply(other_identity, [b"reply"])
    assert other.receive() == [b"reply"]
    received: list[bytes] = []
    while len(received) < count:
        received += deaf.receive()
        node.drain()
    assert received == [reply] * count
    assert node.clients.unsent_bytes() == 0


def test_the_unsent_bytes_are_limited_and_end_with_their_connection(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "UNSENT_BYTES_MAX", 4 << 20)
    stream, identity = node.greeted()
    assert node.clients.reply(identity, [bytes(6 << 20)]) is Delivery.SENT
    assert node.clients.reply(identity, [b""]) is Delivery.SLOW
    stream.link.close()
    node.drain()
    assert node.clients.unsent_bytes() == 0


def test_the_last_requests_of_a_client_that_has_gone_are_read(node: Node) -> None:
    stream, identity = node.greeted()
    stream.send([Hello(2).encode()])
    stream.link.close()
    assert node.clients.reply(identity, [b"reply"]) is Delivery.GONE
    assert [message.frame for message in node.drain()] == [Hello(2)]


def test_a_busy_connection_does_not_starve_another_one(node: Node) -> None:
    streams = [node.greeted()[0] for _ in range(2)]
    served = set()
    for _ in streams:
        for stream in streams:
            stream.send([Hello(1).encode()] * 10)
        served |= {message.identity for message in node.clients.drain(1)}
    assert len(served) == 2

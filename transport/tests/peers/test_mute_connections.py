"""Open connections between nodes whose messages are ignored, because another connection has taken
their id.
"""

from collections.abc import Callable
from typing import Any

import pytest
import zmq

from metastore.transport.peers.peer_connection import (
    ANSWER_TIMEOUT_S,
    ASK_EVERY_S,
    CHECK_EVERY_S,
    PeerConnection,
    PeerEndpoint,
)
from metastore.transport.peers.peer_handshake import ACCEPTED, MAGIC, PeerRefusal
from metastore.transport.peers.peer_transport import PeerTransport

NOWHERE = "tcp://127.0.0.1:1"

Opener = Callable[..., PeerTransport]
Eventually = Callable[[Callable[[], Any]], Any]


def test_a_new_connection_looks_for_a_refusal_at_every_tick(eventually: Eventually) -> None:
    """A node that has lost its data must learn this before it can win an election."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as peer:
        port = peer.bind_to_random_port("tcp://127.0.0.1")
        endpoint = PeerEndpoint(f"tcp://127.0.0.1:{port}", None)
        connection = PeerConnection(context, b"header", [endpoint], 0.0)
        received: list[list[bytes]] = []

        def is_question_answered() -> bool:
            connection.tick(0.0)
            if not received and peer.poll(0):
                received.append(peer.recv_multipart())
                peer.send_multipart([received[0][0], MAGIC, ACCEPTED])
            return bool(received) and connection.is_connected and connection._has_answered

        def is_refused() -> bool:
            connection.tick(CHECK_EVERY_S / 2)
            return connection.refusal is PeerRefusal.LOST_DATA

        eventually(is_question_answered)
        peer.send_multipart([received[0][0], MAGIC, PeerRefusal.LOST_DATA.encode()])
        eventually(is_refused)
        connection.close()


class Pair:
    """Node 1 sends to node 2."""

    def __init__(self, node: Opener, raw: Callable[..., Any], eventually: Eventually) -> None:
        self.now = 0.0
        self._raw = raw
        self._eventually = eventually
        self.two = node(2, {1: NOWHERE})
        self.one = node(1, {2: self.two.address}, clock=lambda: self.now)

    @property
    def link(self) -> PeerConnection:
        return self.one._links[2]

    @property
    def connection_id(self) -> bytes:
        return bytes(self.link._socket.getsockopt(zmq.ROUTING_ID))

    def wait_heard(self) -> None:
        """Waits until node 2 receives messages. Afterwards no earlier message is in transit."""

        def is_heard() -> bool:
            self.one.send(2, b"x")
            return (1, b"x") in self.two.drain(100)

        self._eventually(is_heard)
        self.one.send(2, b"last")
        self._eventually(lambda: (1, b"last") in self.two.drain(100))

    def connect_under(self, connection_id: bytes) -> None:
        """Opens a foreign connection to node 2 with this id, and waits until node 2 has received a
        message from it.
        """
        other = self._raw(self.two.address, routing_id=connection_id)
        other.send_multipart([b"no", b"header"])

        def is_refused() -> bool:
            self.two.drain(100)
            return bool(self.two.counters()["refused"])

        self._eventually(is_refused)


@pytest.fixture
def pair(node: Opener, raw: Callable[..., Any], eventually: Eventually) -> Pair:
    return Pair(node, raw, eventually)


def test_a_connection_whose_messages_the_peer_ignores_is_replaced(pair: Pair) -> None:
    pair.wait_heard()
    pair.connect_under(pair.connection_id)
    for wait_s in (ASK_EVERY_S, ANSWER_TIMEOUT_S):
        pair.now += wait_s
        pair.one.tick()
    pair.wait_heard()


def test_a_peer_that_answers_keeps_its_connection(pair: Pair, eventually: Eventually) -> None:
    pair.wait_heard()
    before = pair.link._socket

    def has_answered() -> bool:
        assert pair.two.drain(100) == []  # the reply is not a message
        pair.link.check_state()
        return pair.link._has_answered

    for _ in range(3):
        pair.now += ASK_EVERY_S
        pair.one.tick()
        assert not pair.link._has_answered
        eventually(has_answered)
        pair.now += ANSWER_TIMEOUT_S
        pair.one.tick()
        eventually(has_answered)
    assert pair.link._socket is before


def test_a_late_connection_of_a_closed_socket_does_not_replace_the_current_one(
    pair: Pair,
) -> None:
    pair.wait_heard()
    closed_id = pair.connection_id
    pair.link._move_to(pair.link._endpoint, pair.now)
    pair.wait_heard()
    pair.connect_under(closed_id)
    pair.wait_heard()

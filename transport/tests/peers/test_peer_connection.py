"""Tests how a node finds a peer among its addresses, and replaces useless connections."""

import contextlib
import socket as tcp
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport.errors import ListenFailed
from metastore.transport.peers.peer_connection import (
    CHECK_EVERY_S,
    DIAL_TIMEOUT_S,
    HANDSHAKE_TIMEOUT_S,
    PING_INTERVAL_S,
    PONG_TIMEOUT_S,
    PeerConnection,
    PeerEndpoint,
    State,
)
from metastore.transport.peers.peer_header import ACCEPTED, MAGIC, PeerRefusal
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.tests.helpers import NOWHERE, Opener, meet

DIRECTORY, OTHER_DIRECTORY = 77, 78


class Clock:
    """A clock that changes only when the test sets it."""

    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def drain_after_send(sender: PeerTransport, to: int, receiver: PeerTransport) -> list[bytes]:
    sender.send(to, b"x")
    return [payload for _, payload in receiver.drain(100)]


def state_of(link: PeerConnection) -> State:
    link.check_state()
    return link._attempt.state


def becomes_connected(transport: PeerTransport, peer: int) -> None:
    eventually("the peers are connected", lambda: peer in transport.counters()["connected"])


@contextlib.contextmanager
def listening() -> Iterator[tuple[str, Callable[[], tcp.socket]]]:
    """Yields an address that accepts connections but sends nothing, and a function that accepts a
    connection.
    """
    with tcp.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(20)
        yield f"tcp://127.0.0.1:{server.getsockname()[1]}", lambda: server.accept()[0]


# Accepted senders


def test_a_node_is_never_its_own_peer(node: Opener) -> None:
    one = node(1, {})
    one.set_members({1: [NOWHERE]}, {1: 0}, ())
    assert not one.send(1, b"x")
    assert one.counters()["dropped"] == {0: {"unknown peer": 1}}


# Addresses


def test_a_connection_stays_open_while_other_peers_are_added_and_removed(
    pair: tuple[PeerTransport, PeerTransport],
) -> None:
    one, two = pair
    link = one._links[2]._attempt.socket
    one.set_members({2: [two.address], 3: [NOWHERE]}, {2: DIRECTORY, 3: 0}, {4})
    one.set_members({2: [NOWHERE, two.address]}, {2: DIRECTORY}, {3, 4})
    assert one._links[2]._attempt.socket is link
    assert one.send(2, b"still here")
    assert not one.send(3, b"x")


def test_the_address_search_for_a_peer_does_not_restart_when_another_peer_is_added(
    node: Opener, clock: Clock
) -> None:
    one = node(1, {}, clock=clock)
    places = [NOWHERE, "tcp://127.0.0.1:2"]
    one.set_members({2: places}, {2: 0}, ())
    clock.now = DIAL_TIMEOUT_S
    one.tick()
    one.set_members({2: places, 3: [NOWHERE]}, {2: 0, 3: 0}, ())
    assert one.address_in_use(2) == places[1]


def test_the_second_address_is_tried_when_the_first_does_not_answer(
    node: Opener, clock: Clock
) -> None:
    one = node(1, {}, clock=clock)
    two = node(2, {1: one.address})
    one.set_members({2: [NOWHERE, two.address]}, {2: 0}, ())
    clock.now = DIAL_TIMEOUT_S - 0.01
    one.tick()
    assert one.address_in_use(2) == NOWHERE
    clock.now = DIAL_TIMEOUT_S
    one.tick()
    becomes_connected(one, 2)
    clock.now = 100.0
    one.tick()
    assert one.address_in_use(2) == two.address
    assert eventually("the message arrives", lambda: drain_after_send(one, 2, two))


def test_after_the_last_address_of_a_peer_the_first_one_is_tried_again(
    node: Opener, clock: Clock
) -> None:
    one = node(1, {}, clock=clock)
    places = [f"tcp://127.0.0.1:{port}" for port in (1, 2, 3)]
    one.set_members({2: places}, {2: 0}, ())
    seen = []
    for number in range(4):
        seen.append(one._links[2]._attempt.endpoint.address)
        clock.now = (number + 1) * DIAL_TIMEOUT_S
        one.tick()
    assert seen == [*places, places[0]]


@pytest.mark.parametrize(
    ("taken_by", "why"),
    [
        ({"node_id": 1}, "duplicate node"),
        ({"node_id": 2, "cluster": 8}, "foreign cluster"),
        ({"node_id": 3}, "wrong node"),
    ],
)
def test_the_next_address_is_tried_at_once_when_another_node_answers_at_the_first(
    taken_by: dict[str, int], why: str, node: Opener, clock: Clock
) -> None:
    one = node(1, {}, clock=clock)
    two = node(2, {1: one.address})
    other = node(peers={1: one.address}, **taken_by)
    one.set_members({2: [other.address, two.address]}, {2: 0}, ())
    eventually("the peer is refused", lambda: drain_after_send(one, 2, other) or one.refusals)
    assert one.refusals == {2: why}
    one.tick()
    assert eventually("the message arrives", lambda: drain_after_send(one, 2, two))


def test_an_open_connection_to_a_replaced_directory_is_given_up(node: Opener, clock: Clock) -> None:
    one = node(1, {}, clock=clock)
    old, new = (node(2, {1: one.address}, directory=number) for number in (20, 21))
    addresses = {2: [old.address, new.address]}
    one.set_members(addresses, {2: 20}, ())
    eventually("the message arrives", lambda: drain_after_send(one, 2, old))
    one.set_members(addresses, {2: 21}, ())

    def has_reached_new() -> bool:
        one.send(2, b"for the new directory")
        one.tick()
        assert (1, b"for the new directory") not in old.drain(100)
        return bool(new.drain(100))

    eventually("the message arrives", has_reached_new)
    assert set(old.counters()["refused"][1]) == {"wrong directory"}


def test_a_new_address_of_an_unreachable_peer_is_tried_at_once(node: Opener, clock: Clock) -> None:
    one = node(1, {2: NOWHERE}, clock=clock)
    two = node(2, {1: one.address})
    one.set_members({2: [two.address, NOWHERE]}, {2: 0}, ())
    becomes_connected(one, 2)


def test_a_peer_without_an_address_can_send_but_not_receive_messages(node: Opener) -> None:
    one = node(1, {})
    one.set_members({2: []}, {2: 0}, ())
    two = node(2, {1: one.address})
    assert eventually("the message arrives", lambda: drain_after_send(two, 1, one))
    assert not one.send(2, b"x")


def test_a_slow_handshake_is_waited_for_before_the_next_address_is_tried(
    node: Opener, clock: Clock
) -> None:
    one = node(1, {}, clock=clock)
    with listening() as (address, accept):
        one.set_members({2: [address, NOWHERE]}, {2: 0}, ())
        connection = accept()
        eventually("the handshake begins", lambda: state_of(one._links[2]) is State.HANDSHAKING)
        clock.now = 2 * DIAL_TIMEOUT_S
        one.tick()
        assert one.address_in_use(2) == address
        connection.close()
        eventually("the connection fails", lambda: state_of(one._links[2]) is State.FAILED)
        one.tick()
        assert one.address_in_use(2) == NOWHERE


def test_a_new_connection_looks_for_a_refusal_at_every_tick() -> None:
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
            return bool(received) and connection.is_connected and connection._attempt.ping.has_pong

        def is_refused() -> bool:
            connection.tick(CHECK_EVERY_S / 2)
            return connection.refusal is PeerRefusal.LOST_DATA

        eventually("the peer replies", is_question_answered)
        peer.send_multipart([received[0][0], MAGIC, PeerRefusal.LOST_DATA.encode()])
        eventually("the peer is refused", is_refused)
        connection.close()


class TwoPeers:
    """Node 1 sends to node 2."""

    def __init__(self, node: Opener, raw: Callable[..., Any]) -> None:
        self.now = 0.0
        self._raw = raw
        self.two = node(2, {1: NOWHERE})
        self.one = node(1, {2: self.two.address}, clock=lambda: self.now)

    @property
    def link(self) -> PeerConnection:
        return self.one._links[2]

    @property
    def connection_id(self) -> bytes:
        return bytes(self.link._attempt.socket.getsockopt(zmq.ROUTING_ID))

    def wait_heard(self) -> None:
        """Waits until node 2 receives messages. Afterwards no earlier message is in transit."""

        def is_heard() -> bool:
            self.one.send(2, b"x")
            return (1, b"x") in self.two.drain(100)

        eventually("the message arrives", is_heard)
        self.one.send(2, b"last")
        eventually("the message arrives", lambda: (1, b"last") in self.two.drain(100))

    def connect_under(self, connection_id: bytes) -> None:
        """Opens a foreign connection to node 2 with this id, and waits until node 2 has received a
        message from it.
        """
        other = self._raw(self.two.address, routing_id=connection_id)
        other.send_multipart([b"no", b"header"])

        def is_refused() -> bool:
            self.two.drain(100)
            return bool(self.two.counters()["refused"])

        eventually("the peer is refused", is_refused)


@pytest.fixture
def peers(node: Opener, raw: Callable[..., Any]) -> TwoPeers:
    return TwoPeers(node, raw)


def test_a_connection_whose_messages_the_peer_ignores_is_replaced(peers: TwoPeers) -> None:
    peers.wait_heard()
    peers.connect_under(ignored_id := peers.connection_id)
    for wait_s in (PING_INTERVAL_S, PONG_TIMEOUT_S):
        peers.now += wait_s
        peers.one.tick()
    assert peers.connection_id != ignored_id
    peers.wait_heard()


def test_a_peer_that_answers_keeps_its_connection(peers: TwoPeers) -> None:
    peers.wait_heard()
    before = peers.link._attempt.socket

    def has_answered() -> bool:
        assert peers.two.drain(100) == []  # the reply is not a message
        peers.link.check_state()
        return peers.link._attempt.ping.has_pong

    for _ in range(3):
        peers.now += PING_INTERVAL_S
        peers.one.tick()
        assert not peers.link._attempt.ping.has_pong
        eventually("the peer replies", has_answered)
        peers.now += PONG_TIMEOUT_S
        peers.one.tick()
        eventually("the peer replies", has_answered)
    assert peers.link._attempt.socket is before


def test_a_late_connection_of_a_closed_socket_does_not_replace_the_current_one(
    peers: TwoPeers,
) -> None:
    peers.wait_heard()
    closed_id = peers.connection_id
    peers.link._move_to(peers.link._attempt.endpoint, peers.now)
    assert peers.connection_id != closed_id  # the last wait alone could pass after a reconnect
    peers.wait_heard()
    peers.connect_under(closed_id)
    peers.wait_heard()


GRPC = bytes.fromhex("00000c0400000000000003000000640004003fffff")
HTTP = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"


@pytest.fixture
def stranger() -> Iterator[tcp.socket]:
    with tcp.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(20)
        yield server


def address_of(server: tcp.socket) -> str:
    return f"tcp://127.0.0.1:{server.getsockname()[1]}"


def is_heard(sender: PeerTransport, receiver: PeerTransport) -> bool:
    sender.send(2, b"x")
    return (1, b"x") in receiver.drain(100)


def test_a_peer_is_reached_after_another_program_answered_at_its_only_address(
    stranger: tcp.socket, node: Opener
) -> None:
    now = [0.0]
    one = node(1, {}, clock=lambda: now[0])
    address = address_of(stranger)
    meet(one, {2: address})
    with stranger.accept()[0] as connection:
        connection.sendall(GRPC)
        eventually("the connection fails", lambda: state_of(one._links[2]) is State.FAILED)
    stranger.close()

    def open_or_none() -> PeerTransport | None:
        with contextlib.suppress(ListenFailed):
            return node(2, {1: one.address}, bind=address)
        return None

    two = eventually("the address is free", open_or_none)
    now[0] = DIAL_TIMEOUT_S
    one.tick()
    eventually("the message arrives", lambda: is_heard(one, two))


def test_a_program_that_never_disconnects_does_not_block_the_next_address_of_a_peer(
    stranger: tcp.socket, node: Opener
) -> None:
    now = [0.0]
    one = node(1, {}, clock=lambda: now[0])
    two = node(2, {1: one.address})
    one.set_members({2: [address_of(stranger), two.address]}, {2: 0}, ())
    with stranger.accept()[0] as connection:
        connection.sendall(HTTP)
        eventually("the handshake begins", lambda: state_of(one._links[2]) is State.HANDSHAKING)
        now[0] = HANDSHAKE_TIMEOUT_S
        one.tick()
        eventually("the message arrives", lambda: is_heard(one, two))

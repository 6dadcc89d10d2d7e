"""The identity of nodes: wiped members, removed members, and members with new addresses."""

import contextlib
import socket as tcp
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from metastore.transport.peers.peer_connection import DIAL_TIMEOUT_S, PeerConnection
from metastore.transport.peers.peer_transport import PeerTransport

NOWHERE = "tcp://127.0.0.1:1"
DIRECTORY, OTHER_DIRECTORY = 77, 78

Opener = Callable[..., PeerTransport]
Eventually = Callable[[Callable[[], Any]], Any]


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


def checked(link: PeerConnection) -> PeerConnection:
    link.check_state()
    return link


def becomes_connected(transport: PeerTransport, peer: int, eventually: Eventually) -> None:
    eventually(lambda: peer in transport.counters()["connected"])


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
    link = one._links[2]._socket
    one.set_members({2: [two.address], 3: [NOWHERE]}, {2: DIRECTORY, 3: 0}, {4})
    one.set_members({2: [NOWHERE, two.address]}, {2: DIRECTORY}, {3, 4})
    assert one._links[2]._socket is link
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
    assert one._links[2]._endpoint.address == places[1]


def test_the_second_address_is_tried_when_the_first_does_not_answer(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {}, clock=clock)
    two = node(2, {1: one.address})
    one.set_members({2: [NOWHERE, two.address]}, {2: 0}, ())
    clock.now = DIAL_TIMEOUT_S - 0.01
    one.tick()
    assert one._links[2]._endpoint.address == NOWHERE
    clock.now = DIAL_TIMEOUT_S
    one.tick()
    becomes_connected(one, 2, eventually)
    clock.now = 100.0
    one.tick()
    assert one._links[2]._endpoint.address == two.address
    assert eventually(lambda: drain_after_send(one, 2, two))


def test_after_the_last_address_of_a_peer_the_first_one_is_tried_again(
    node: Opener, clock: Clock
) -> None:
    one = node(1, {}, clock=clock)
    places = [f"tcp://127.0.0.1:{port}" for port in (1, 2, 3)]
    one.set_members({2: places}, {2: 0}, ())
    seen = []
    for number in range(4):
        seen.append(one._links[2]._endpoint.address)
        clock.now = (number + 1) * DIAL_TIMEOUT_S
        one.tick()
    assert seen == [*places, places[0]]


@pytest.mark.parametrize(
    ("taken_by", "why"),
    [
        ({"node_id": 1}, "duplicate node"),
        ({"node_id": 2, "cluster": 8}, "stranger cluster"),
        ({"node_id": 3}, "wrong node"),
    ],
)
def test_the_next_address_is_tried_at_once_when_another_node_answers_at_the_first(
    taken_by: dict[str, int], why: str, node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {}, clock=clock)
    two = node(2, {1: one.address})
    other = node(peers={1: one.address}, **taken_by)
    one.set_members({2: [other.address, two.address]}, {2: 0}, ())
    eventually(lambda: drain_after_send(one, 2, other) or one.refusals)
    assert one.refusals == {2: why}
    one.tick()
    assert eventually(lambda: drain_after_send(one, 2, two))


def test_a_new_address_of_an_unreachable_peer_is_tried_at_once(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {2: NOWHERE}, clock=clock)
    two = node(2, {1: one.address})
    one.set_members({2: [two.address, NOWHERE]}, {2: 0}, ())
    becomes_connected(one, 2, eventually)


def test_a_peer_without_an_address_can_send_but_not_receive_messages(
    node: Opener, eventually: Eventually
) -> None:
    one = node(1, {})
    one.set_members({2: []}, {2: 0}, ())
    two = node(2, {1: one.address})
    assert eventually(lambda: drain_after_send(two, 1, one))
    assert not one.send(2, b"x")


def test_a_slow_handshake_is_waited_for_before_the_next_address_is_tried(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {}, clock=clock)
    with listening() as (address, accept):
        one.set_members({2: [address, NOWHERE]}, {2: 0}, ())
        connection = accept()
        eventually(lambda: checked(one._links[2])._is_in_handshake)
        clock.now = 2 * DIAL_TIMEOUT_S
        one.tick()
        assert one._links[2]._endpoint.address == address
        connection.close()
        eventually(lambda: checked(one._links[2])._has_failed)
        one.tick()
        assert one._links[2]._endpoint.address == NOWHERE

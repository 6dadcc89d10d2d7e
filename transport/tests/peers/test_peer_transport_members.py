"""The identity of nodes: wiped members, removed members, and members with new addresses."""

import contextlib
import socket as tcp
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import zmq

from metastore.transport.peers.peer_connection import DIAL_PATIENCE_S, PeerConnection
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.sockets import inproc_address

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


def test_a_node_with_an_emptied_disk_is_refused_with_the_reason(
    node: Opener, eventually: Eventually
) -> None:
    one = node(1, {})
    one.set_members({}, {2: DIRECTORY}, ())
    wiped = node(2, {1: one.address}, directory=OTHER_DIRECTORY)
    eventually(lambda: drain_after_send(wiped, 1, one) or wiped.refusals)
    assert wiped.refusals == {1: "lost data"}
    assert set(one.counters()["refused"]) == {2}


def test_a_removed_node_and_an_unknown_node_are_refused_with_the_reason(
    node: Opener, eventually: Eventually
) -> None:
    one = node(1, {})
    one.set_members({}, {}, {2})
    removed = node(2, {1: one.address})
    stranger = node(3, {1: one.address})
    eventually(lambda: drain_after_send(removed, 1, one) or removed.refusals)
    eventually(lambda: drain_after_send(stranger, 1, one) or stranger.refusals)
    assert removed.refusals == {1: "removed"}
    assert stranger.refusals == {1: "unknown node"}


def test_messages_of_a_peer_that_is_removed_while_connected_are_refused(
    pair: tuple[PeerTransport, PeerTransport], eventually: Eventually
) -> None:
    one, two = pair
    eventually(lambda: drain_after_send(two, 1, one))
    one.set_members({2: [two.address]}, {2: 0}, {2})
    eventually(lambda: (drain_after_send(two, 1, one), two.refusals)[1])
    assert drain_after_send(two, 1, one) == []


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
    clock.now = DIAL_PATIENCE_S
    one.tick()
    one.set_members({2: places, 3: [NOWHERE]}, {2: 0, 3: 0}, ())
    assert one._links[2]._endpoint.address == places[1]


def test_the_second_address_is_tried_when_the_first_does_not_answer(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {}, clock=clock)
    two = node(2, {1: one.address})
    one.set_members({2: [NOWHERE, two.address]}, {2: 0}, ())
    clock.now = DIAL_PATIENCE_S - 0.01
    one.tick()
    assert one._links[2]._endpoint.address == NOWHERE
    clock.now = DIAL_PATIENCE_S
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
        clock.now = (number + 1) * DIAL_PATIENCE_S
        one.tick()
    assert seen == [*places, places[0]]


def test_a_connected_peer_keeps_its_socket_and_an_absent_peer_gets_a_new_one(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    two = node(2, {})
    one = node(1, {2: two.address, 3: NOWHERE}, clock=clock)
    becomes_connected(one, 2, eventually)
    before = {peer: link._socket for peer, link in one._links.items()}

    def has_answered() -> bool:
        two.drain(100)
        one.counters()
        return one._links[2]._has_answered

    for now, kept in ((DIAL_PATIENCE_S / 2, {2, 3}), (DIAL_PATIENCE_S, {2}), (100.0, {2})):
        clock.now = now
        one.tick()
        eventually(has_answered)
        assert {peer for peer, link in one._links.items() if link._socket is before[peer]} == kept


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


def test_two_members_that_swapped_their_addresses_are_both_found(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {}, clock=clock)
    two, three = node(2, {1: one.address}), node(3, {1: one.address})
    places = {2: [three.address, two.address], 3: [two.address, three.address]}
    one.set_members(places, {2: 0, 3: 0}, ())

    def found() -> bool:
        one.send(2, b"to 2")
        one.send(3, b"to 3")
        one.tick()
        heard.update([payload for receiver in (two, three) for payload in receiver.drain(10)])
        return heard == {(1, b"to 2"), (1, b"to 3")}

    heard: set[tuple[int, bytes]] = set()
    eventually(found)
    assert one.refusals == {}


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


def monitor_of(context: zmq.Context[Any], *events: int) -> Any:
    """Returns a socket with these connection events, as the monitor of libzmq reports them."""
    reader, writer = context.socket(zmq.PAIR), context.socket(zmq.PAIR)
    address = inproc_address("events")
    reader.bind(address)
    writer.connect(address)
    for event in events:
        writer.send(event.to_bytes(2, "little"))
    return reader


def test_a_link_waits_longer_for_a_handshake_only_on_its_first_connection(
    node: Opener, context: zmq.Context[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    link = node(1, {2: NOWHERE})._links[2]
    for events, waits in (
        ((zmq.EVENT_CONNECTED,), True),
        ((zmq.EVENT_DISCONNECTED, zmq.EVENT_CONNECTED), False),
        ((zmq.EVENT_HANDSHAKE_SUCCEEDED, zmq.EVENT_DISCONNECTED, zmq.EVENT_CONNECTED), False),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(link, "_monitor", monitor_of(context, *events))
            link.check_state()
        assert link._is_in_handshake is waits


def test_a_slow_handshake_is_waited_for_before_the_next_address_is_tried(
    node: Opener, clock: Clock, eventually: Eventually
) -> None:
    one = node(1, {}, clock=clock)
    with listening() as (address, accept):
        one.set_members({2: [address, NOWHERE]}, {2: 0}, ())
        connection = accept()
        eventually(lambda: checked(one._links[2])._is_in_handshake)
        clock.now = 2 * DIAL_PATIENCE_S
        one.tick()
        assert one._links[2]._endpoint.address == address
        connection.close()
        eventually(lambda: checked(one._links[2])._has_failed)
        one.tick()
        assert one._links[2]._endpoint.address == NOWHERE

"""Another program, for example a web server, answers at the address of a peer."""

import contextlib
import socket as tcp
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from metastore.transport.errors import BindFailed
from metastore.transport.peers.peer_connection import (
    DIAL_TIMEOUT_S,
    HANDSHAKE_TIMEOUT_S,
    PeerConnection,
)
from metastore.transport.peers.peer_transport import PeerTransport

GRPC = bytes.fromhex("00000c0400000000000003000000640004003fffff")
HTTP = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"

Opener = Callable[..., PeerTransport]
Eventually = Callable[[Callable[[], Any]], Any]


@pytest.fixture
def stranger() -> Iterator[tcp.socket]:
    with tcp.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(20)
        yield server


def address_of(server: tcp.socket) -> str:
    return f"tcp://127.0.0.1:{server.getsockname()[1]}"


def checked(link: PeerConnection) -> PeerConnection:
    link.check_state()
    return link


def is_heard(sender: PeerTransport, receiver: PeerTransport) -> bool:
    sender.send(2, b"x")
    return (1, b"x") in receiver.drain(100)


def test_a_peer_is_reached_after_another_program_answered_at_its_only_address(
    stranger: tcp.socket, node: Opener, meet: Any, eventually: Eventually
) -> None:
    now = [0.0]
    one = node(1, {}, clock=lambda: now[0])
    address = address_of(stranger)
    meet(one, {2: address})
    with stranger.accept()[0] as connection:
        connection.sendall(GRPC)
        eventually(lambda: checked(one._links[2])._has_failed)
    stranger.close()

    def open_or_none() -> PeerTransport | None:
        with contextlib.suppress(BindFailed):
            return node(2, {1: one.address}, bind=address)
        return None

    two = eventually(open_or_none)
    now[0] = DIAL_TIMEOUT_S
    one.tick()
    eventually(lambda: is_heard(one, two))


def test_a_program_that_never_disconnects_does_not_block_the_next_address_of_a_peer(
    stranger: tcp.socket, node: Opener, eventually: Eventually
) -> None:
    now = [0.0]
    one = node(1, {}, clock=lambda: now[0])
    two = node(2, {1: one.address})
    one.set_members({2: [address_of(stranger), two.address]}, {2: 0}, ())
    with stranger.accept()[0] as connection:
        connection.sendall(HTTP)
        eventually(lambda: checked(one._links[2])._is_in_handshake)
        now[0] = HANDSHAKE_TIMEOUT_S
        one.tick()
        eventually(lambda: is_heard(one, two))

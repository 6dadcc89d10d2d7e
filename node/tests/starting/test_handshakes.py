"""The authentication of connections to a node, with real sockets, with and without keys."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore.node.access.file import AccessFile
from metastore.node.access.handshakes import HandshakeAuthenticator
from metastore.node.access.node_keys import NodeSecurity
from metastore.transport.dialing import connect_socket
from metastore.transport.encryption.curve_keys import CLIENT_DOMAIN, CurveClient, Keys, new_keys
from metastore.transport.sockets import close_router, make_dealer, open_router

OWN, WEB, STRANGER = new_keys(), new_keys(), new_keys()
SIZES: dict[str, Any] = {"frame_bytes_max": 1000, "send_max": 8, "receive_max": 8}
WAIT_MS = 20_000


@pytest.fixture
def context() -> Iterator[zmq.Context[Any]]:
    with zmq.Context() as made:
        yield made


@pytest.fixture
def security(tmp_path: Path) -> NodeSecurity:
    path = tmp_path / "access.toml"
    path.write_text(
        f'[nodes]\nkeys = ["{OWN.public}"]\n[clients.web]\nkeys = ["{WEB.public}"]\nrole = "read"\n'
    )
    return NodeSecurity(OWN, AccessFile(path, OWN.public))


def no_death(error: BaseException) -> None:
    raise AssertionError(error)


@pytest.fixture
def listening(
    context: zmq.Context[Any],
) -> Iterator[Callable[..., tuple[HandshakeAuthenticator, Any, str]]]:
    made: list[tuple[HandshakeAuthenticator, Any]] = []

    def listen(security: NodeSecurity | None) -> tuple[HandshakeAuthenticator, Any, str]:
        authenticator = HandshakeAuthenticator(context, security, no_death)
        curve, watch = authenticator.curve(CLIENT_DOMAIN), authenticator.watch(CLIENT_DOMAIN)
        router, address = open_router(
            context, "tcp://127.0.0.1:*", curve=curve, watch=watch, **SIZES
        )
        authenticator.start()
        made.append((authenticator, router))
        return authenticator, router, address

    yield listen
    for authenticator, router in made:
        close_router(router)
        authenticator.close()
        authenticator.close()


def sends(context: Any, address: str, keys: Keys | None, text: bytes) -> Any:
    """Returns the socket of a client. The text is sent as soon as the node accepts the client."""
    curve = None if keys is None else CurveClient(keys, OWN.public)
    socket = make_dealer(context, routing_id=b"", is_encrypted=curve is not None, **SIZES)
    socket.setsockopt(zmq.IMMEDIATE, 0)  # keeps unsent messages
    connect_socket(socket, address, curve)
    with suppress(zmq.Again):  # the node has already refused the client, so a send would hang
        socket.send(text, zmq.NOBLOCK)
    return socket


def heard(router: Any) -> bytes:
    assert router.poll(WAIT_MS)
    frame: bytes = router.recv_multipart()[-1]
    return frame


def test_a_node_without_keys_accepts_unencrypted_connections(
    context: Any, listening: Callable[..., tuple[HandshakeAuthenticator, Any, str]]
) -> None:
    authenticator, router, address = listening(None)
    assert (authenticator.curve(CLIENT_DOMAIN), authenticator.for_peers()) == (None, None)
    client = sends(context, address, None, b"in clear")
    assert heard(router) == b"in clear"
    assert authenticator.counters() == {}
    client.close(0)


def test_only_clients_with_a_key_in_the_access_file_are_accepted_and_refusals_are_counted(
    context: Any,
    listening: Callable[..., tuple[HandshakeAuthenticator, Any, str]],
    security: NodeSecurity,
) -> None:
    authenticator, router, address = listening(security)
    stranger = sends(context, address, STRANGER, b"let me in")
    plain = sends(context, address, None, b"in clear")
    reasons: dict[str, int] = {}
    poller = zmq.Poller()
    while len(reasons) < 2:
        poller.poll(5)
        reasons = authenticator.counters().get(CLIENT_DOMAIN, {})
    assert any("not in the access file" in reason for reason in reasons)
    assert any("plaintext" in reason for reason in reasons)
    client = sends(context, address, WEB, b"it is me")
    assert heard(router) == b"it is me"
    assert not router.poll(0), "nothing of the others came through"
    for socket in (stranger, plain, client):
        socket.close(0)


def test_connections_between_nodes_accept_only_the_keys_of_nodes(
    context: Any,
    listening: Callable[..., tuple[HandshakeAuthenticator, Any, str]],
    security: NodeSecurity,
) -> None:
    authenticator, _, _ = listening(security)
    peers = authenticator.for_peers()
    assert peers is not None
    assert (peers.keys, peers.server_keys) == (OWN, [OWN.public])
    assert (peers.is_allowed(OWN.public), peers.is_allowed(WEB.public)) == (True, False)

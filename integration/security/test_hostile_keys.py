"""Strangers connect to a node with keys: without a key, with an unknown key, and with random bytes
instead of a handshake. Each is refused and counted, and permitted clients are still served (H8).
"""

import random
import socket
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
import pytest
import zmq
from node_keys import Keyring
from node_processes import LOOPBACK, SOCKETS, NodeProcesses

from metastore.node.access.node_keys import NOT_A_NODE
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.protocol.envelope import Error, Welcome, decode_node_frame, encode_hello

STATUS = (b"", msgpack.packb({"method": "raft_status"}))


@pytest.fixture
def ring(make_cluster: Callable[..., NodeProcesses]) -> Keyring:
    made = Keyring(make_cluster(1))
    made.cluster.start()
    return made


@pytest.fixture
def context() -> Iterator[zmq.Context[Any]]:
    made: zmq.Context[Any] = zmq.Context()
    yield made
    made.destroy(linger=0)


def ask(dealer: Any, *frames: bytes) -> bytes:
    """Sends a request and returns the last frame of the reply."""
    assert dealer.poll(10_000, zmq.POLLOUT)
    dealer.send_multipart(frames)
    assert dealer.poll(10_000)
    return bytes(dealer.recv_multipart()[-1])


def test_strangers_are_refused_and_counted_on_every_socket(ring: Keyring, context: Any) -> None:
    chance = random.Random(1)
    strangers = [ring.dial(context, name, None) for name in SOCKETS]
    strangers += [ring.dial(context, name, new_keys()) for name in ("peer", "snapshot")]
    for name in SOCKETS:
        for _ in range(5):
            with socket.create_connection((LOOPBACK, ring.cluster.ports[1][name])) as raw:
                raw.sendall(chance.randbytes(chance.randrange(1, 2000)))
    for name in SOCKETS:
        ring.wait_counted(f"keys.{name}.it does not use a key")
    for name in ("peer", "snapshot"):
        ring.wait_counted(f"keys.{name}.{NOT_A_NODE}")
    # No stranger was accepted, so none of their sockets can send.
    assert not any(stranger.poll(0, zmq.POLLOUT) for stranger in strangers)
    admin = ring.dial(context, "client", ring.secret.client.keys)
    assert isinstance(decode_node_frame(ask(admin, encode_hello(1, 0))), Welcome)
    # Each refusal is logged once, even if the client reconnects repeatedly.
    assert ring.cluster.log(1).count(NOT_A_NODE) == 2


def test_the_public_key_of_the_cluster_gives_neither_the_members_nor_the_status(
    ring: Keyring, context: Any
) -> None:
    greeting = ask(ring.dial(context, "client", new_keys()), encode_hello(1, 0))
    assert isinstance(decode_node_frame(greeting), Error)
    status = ask(ring.dial(context, "status", new_keys()), *STATUS)
    assert msgpack.unpackb(status)["error"]["code"] == "permission_denied"

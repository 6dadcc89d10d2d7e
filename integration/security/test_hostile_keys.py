"""Strangers connect to a node with keys: without a key, with an unknown key, and with random bytes
instead of a handshake. Each is refused and counted, and permitted clients are still served (H8).
"""

import random
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgpack
import psutil
import pytest
import zmq

from integration.support.node_keys import Keyring
from integration.support.node_processes import LOOPBACK, SOCKETS, NodeProcesses
from integration.support.replicas import details
from metastore import Client, Unavailable
from metastore.client.connections.client_keys import NO_HANDSHAKE, OTHER_KEY
from metastore.node.access.node_keys import NOT_A_NODE
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.protocol.envelope import Error, Hello, Welcome, decode_node_frame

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
    rng = random.Random(1)
    strangers = [ring.dial(context, name, None) for name in SOCKETS]
    strangers += [ring.dial(context, name, new_keys()) for name in ("peer", "snapshot")]
    for name in SOCKETS:
        for _ in range(5):
            with socket.create_connection((LOOPBACK, ring.cluster.ports[1][name])) as raw:
                raw.sendall(rng.randbytes(rng.randrange(1, 2000)))
    for name in SOCKETS:
        ring.wait_counted(f"keys.{name}.it does not use a key")
    for name in ("peer", "snapshot"):
        ring.wait_counted(f"keys.{name}.{NOT_A_NODE}")
    # No stranger was accepted, so none of their sockets can send.
    assert not any(stranger.poll(0, zmq.POLLOUT) for stranger in strangers)
    admin = ring.dial(context, "client", ring.secret.client.keys)
    assert isinstance(decode_node_frame(ask(admin, Hello(1, 0).encode())), Welcome)
    # Each refusal is logged once, even if the client reconnects repeatedly.
    assert ring.cluster.logs(1, of_this_start=True).count(NOT_A_NODE) == 2


def test_the_public_key_of_the_cluster_gives_neither_the_members_nor_the_status(
    ring: Keyring, context: Any
) -> None:
    greeting = ask(ring.dial(context, "client", new_keys()), Hello(1, 0).encode())
    assert isinstance(decode_node_frame(greeting), Error)
    status = ask(ring.dial(context, "status", new_keys()), *STATUS)
    assert msgpack.unpackb(status)["error"]["code"] == "permission_denied"


REFUSED_S = 1.5  # time limit of a call whose key is refused


def test_clients_without_the_secret_or_a_token_are_refused_with_the_reason(
    ring: Keyring, tmp_path: Path
) -> None:
    create_secret_file(tmp_path / "other")
    for secret_file, reason in ((None, NO_HANDSHAKE), (tmp_path / "other", OTHER_KEY)):
        client = Client(ring.cluster.endpoints[0], is_pinned=True, secret_file=secret_file)
        with client, pytest.raises(Unavailable, match="not served in time") as refused:
            client.get("k", timeout_s=REFUSED_S)
        assert reason in str(refused.value)
    for reason in ("it does not use a key", "it expects a different server key"):
        ring.wait_counted(f"keys.client.{reason}")


def test_logs_status_command_lines_and_environments_contain_no_secret_keys(ring: Keyring) -> None:
    ring.let_in("web", write="")
    secrets = ring.secrets()
    assert len(secrets) > 2
    for node_id in ring.cluster.node_ids:
        seen = ring.cluster.logs(node_id, of_this_start=True) + repr(details(ring.cluster, node_id))
        process = psutil.Process(ring.cluster.pids[node_id])
        seen += repr((process.cmdline(), process.environ()))
        assert not any(secret in seen for secret in secrets)

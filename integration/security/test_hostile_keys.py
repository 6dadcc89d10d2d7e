"""Strangers connect to a node with keys: without a key, with an unknown key, and with random bytes
instead of a handshake. Each is refused and counted, and permitted clients are still served (H8).
"""

import random
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest
import zmq
from node_processes import LOOPBACK, SOCKETS, NodeProcesses, eventually

from metastore.transport.encryption.curve_keys import CurveClient, Keys, new_keys, write_key_file
from metastore.transport.protocol.envelope import Welcome, decode_node_frame, encode_hello
from metastore.transport.sockets import open_dealer


class Keyed:
    """A single node with keys, and connections to it."""

    def __init__(self, cluster: NodeProcesses, folder: Path, context: zmq.Context[Any]) -> None:
        self.cluster = cluster
        self.context = context
        self.keys = new_keys()
        write_key_file(folder / "node.key", self.keys)
        self._access_file = folder / "access.toml"
        self.let_in()
        files = ("--key-file", folder / "node.key", "--access-file", self._access_file)
        cluster.options += tuple(map(str, files))
        cluster.start()

    def let_in(self, **clients: Keys) -> None:
        """Writes an access file with the node itself and these clients. All other clients lose
        their access.
        """
        lines = [f'[nodes]\nkeys = ["{self.keys.public}"]']
        lines += [
            f'[clients.{name}]\nkeys = ["{keys.public}"]\nrole = "read"'
            for name, keys in clients.items()
        ]
        self._access_file.write_text("\n".join(lines))

    def dial(self, name: str, keys: Keys | None) -> Any:
        """Opens a DEALER without waiting for the connection. Without `keys`, it uses plaintext."""
        curve = None if keys is None else CurveClient(keys, self.keys.public)
        sizes = {"frame_bytes_max": 1 << 20, "send_max": 10, "receive_max": 10}
        address = self.cluster.address(1, name)
        return open_dealer(self.context, address, routing_id=b"", curve=curve, **sizes)

    def ask(self, name: str, *frames: bytes) -> list[bytes]:
        """Sends a request with the right key and returns the reply."""
        dealer = self.dial(name, self.keys)
        assert dealer.poll(10_000, zmq.POLLOUT), f"the {name} socket lets in who has the key"
        dealer.send_multipart(frames)
        assert dealer.poll(10_000)
        answer: list[bytes] = dealer.recv_multipart()
        dealer.close(0)
        return answer

    def counters(self) -> dict[str, int]:
        answer = msgpack.unpackb(self.ask("status", b"", msgpack.packb({"method": "status"}))[-1])
        return {k: v for k, v in answer["counters"].items() if k.startswith("keys.")}


@pytest.fixture
def keyed(make_cluster: Callable[..., NodeProcesses], tmp_path: Path) -> Iterator[Keyed]:
    context: zmq.Context[Any] = zmq.Context()
    yield Keyed(make_cluster(1), tmp_path, context)
    context.destroy(linger=0)


def test_connections_without_a_permitted_key_are_refused_and_counted_on_every_socket(
    keyed: Keyed,
) -> None:
    chance = random.Random(1)
    strangers = [keyed.dial(name, keys) for name in SOCKETS for keys in (None, new_keys())]
    for name in SOCKETS:
        for _ in range(5):
            port = keyed.cluster.ports[1][name]
            with socket.create_connection((LOOPBACK, port)) as raw:
                raw.sendall(chance.randbytes(chance.randrange(1, 2000)))

    def are_counted() -> bool:
        counted = keyed.counters()
        return all(
            any(reason.startswith(f"keys.{name}.{part}") for reason in counted)
            for name in SOCKETS
            for part in ("its key is not in the access file", "it does not use a key")
        )

    eventually("each stranger is counted by its socket and reason", are_counted)
    # No stranger was accepted, so none of their sockets can send.
    assert not any(stranger.poll(0, zmq.POLLOUT) for stranger in strangers)
    assert isinstance(decode_node_frame(keyed.ask("client", encode_hello(1, 0))[0]), Welcome)
    log = keyed.cluster.log(1)
    assert keyed.keys.secret not in log
    # Each refusal is logged once, even if the client reconnects repeatedly.
    assert log.count("its key is not in the access file") == len(SOCKETS)


def test_a_client_removed_from_the_access_file_gets_no_status_over_an_open_connection(
    keyed: Keyed,
) -> None:
    guest = new_keys()
    keyed.let_in(guest=guest)
    dealers = []

    # A refused connection does not reconnect, so each attempt opens a new one.
    def is_let_in() -> bool:
        dealers.append(keyed.dial("status", guest))
        return bool(dealers[-1].poll(500, zmq.POLLOUT))

    def ask() -> Any:
        dealers[-1].send_multipart([b"", msgpack.packb({"method": "raft_status"})])
        return msgpack.unpackb(dealers[-1].recv_multipart()[-1])

    eventually("the guest is let in", is_let_in)
    assert ask()["node_id"] == 1
    keyed.let_in()
    eventually("the guest is told that it is known no more", lambda: "error" in ask())
    assert ask()["error"]["code"] == "permission_denied"

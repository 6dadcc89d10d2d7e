"""Fixtures for the transport's tests: contexts, nodes and receivers."""

import queue
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.snapshots.snapshot_receiver import SnapshotReceiver
from metastore.transport.tests.helpers import (
    ANY_PORT,
    CLUSTER,
    DEADLINE_S,
    DIRECTORY,
    NOWHERE,
    Opener,
    meet,
)


@pytest.fixture
def context() -> Iterator[zmq.Context[Any]]:
    """A context that closes all remaining sockets at its end, with LINGER 0."""
    context: zmq.Context[Any] = zmq.Context()
    yield context
    context.destroy(linger=0)


@pytest.fixture
def raw(context: zmq.Context[Any]) -> Callable[..., Any]:
    """Returns a function that opens a plain DEALER or REQ socket, like a foreign program.

    The fixture keeps a reference to each socket until the test ends. A garbage-collected socket
    would close and lose its messages, because LINGER is 0.
    """
    opened: list[Any] = []

    def connect(address: str, kind: int = zmq.DEALER, routing_id: bytes = b"") -> Any:
        socket = context.socket(kind)
        socket.setsockopt(zmq.LINGER, 0)
        socket.setsockopt(zmq.RCVTIMEO, int(DEADLINE_S * 1000))
        if routing_id:
            socket.setsockopt(zmq.ROUTING_ID, routing_id)
        socket.connect(address)
        opened.append(socket)
        return socket

    return connect


@pytest.fixture
def node(context: zmq.Context[Any]) -> Iterator[Opener]:
    opened: list[PeerTransport] = []

    def make(
        node_id: int,
        peers: dict[int, str],
        *,
        incarnation: int = 1,
        directory: int = DIRECTORY,
        cluster: int = CLUSTER,
        bind: str = ANY_PORT,
        **options: Any,
    ) -> PeerTransport:
        transport = PeerTransport(
            cluster, node_id, directory, incarnation, bind, context, **options
        )
        opened.append(transport)
        meet(transport, peers)
        return transport

    yield make
    for transport in opened:
        transport.close()


@pytest.fixture
def pair(node: Opener) -> tuple[PeerTransport, PeerTransport]:
    """Nodes 1 and 2, connected in both directions."""
    one = node(1, {2: NOWHERE})
    two = node(2, {1: one.address})
    meet(one, {2: two.address})
    eventually(
        "the peers are connected",
        lambda: one.counters()["connected"] and two.counters()["connected"],
    )
    return one, two


class Receiving:
    """A receiver and the snapshots that it has delivered. Tests can replace `prepare`."""

    def __init__(
        self, context: zmq.Context[Any], directory: Path, bind: str, **options: Any
    ) -> None:
        self.prepare: Callable[[int, dict[str, Any], Path], None] = lambda sender, meta, path: None
        self.deaths: list[BaseException] = []
        self.arrived: queue.Queue[tuple[int, dict[str, Any], Path]] = queue.Queue()
        self.directory = directory
        self.server = SnapshotReceiver(
            CLUSTER,
            1,
            DIRECTORY,
            1,
            bind,
            directory,
            context,
            prepare=lambda sender, meta, path: self.prepare(sender, meta, path),
            on_received=lambda sender, meta, path: self.arrived.put((sender, meta, path)),
            died=self.deaths.append,
            **options,
        )
        self.server.set_members({2: 0, 3: 0}, ())


@pytest.fixture
def open_receiver(context: zmq.Context[Any], tmp_path: Path) -> Iterator[Callable[..., Receiving]]:
    """Returns a function that opens receivers, one after another, with the same directory."""
    opened: list[Receiving] = []

    def make(bind: str = ANY_PORT, **options: Any) -> Receiving:
        opened.append(Receiving(context, tmp_path / "incoming", bind, **options))
        return opened[-1]

    yield make
    for receiving in opened:
        receiving.server.close()


@pytest.fixture
def receiving(open_receiver: Callable[..., Receiving]) -> Receiving:
    return open_receiver()

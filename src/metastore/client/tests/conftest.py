"""Fixtures for the tests of the client: a cluster of scripted nodes."""

from collections.abc import Callable, Iterator, Sequence

import pytest
import zmq

from integration.simulator.simulated import SimulatedCluster
from metastore.client.tests.fake_cluster import FakeCluster
from metastore.transport.addresses import address_for_client
from metastore.transport.encryption.curve_keys import Keys


@pytest.fixture
def make_cluster() -> Iterator[Callable[..., FakeCluster]]:
    made: list[FakeCluster] = []

    def make(
        nodes_count: int = 1, leader_id: int = 1, node_keys: Sequence[Keys] = ()
    ) -> FakeCluster:
        made.append(FakeCluster(nodes_count, leader_id, node_keys))
        return made[-1]

    yield make
    for cluster in made:
        cluster.close()


@pytest.fixture
def cluster(make_cluster: Callable[..., FakeCluster]) -> FakeCluster:
    """Returns a cluster with one node, which is the leader."""
    return make_cluster()


@pytest.fixture
def simulated() -> Iterator[SimulatedCluster]:
    """Returns a real node in simulated time."""
    with SimulatedCluster(1) as cluster:
        yield cluster


@pytest.fixture
def unused_socket() -> str:
    """Returns the address of a socket at which no process listens."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    socket = context.socket(zmq.ROUTER)
    port = socket.bind_to_random_port("tcp://127.0.0.1")
    socket.close(0)
    context.term()
    return f"tcp://127.0.0.1:{port}"


@pytest.fixture
def unused_address(unused_socket: str) -> str:
    """Returns the address of a node whose client socket is `unused_socket`."""
    return address_for_client(unused_socket)

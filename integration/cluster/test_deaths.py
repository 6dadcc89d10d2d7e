"""Any failure inside a node ends the node with an exit code and a last log line. The node never
runs partially (H7).

Each test breaks one part of a node and then uses that part.
"""

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import zmq

from integration.support.node_changes import BROKEN
from integration.support.node_keys import Keyring
from integration.support.node_processes import SOCKETS, NodeProcesses
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.waiting import eventually
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.protocol.envelope import Request
from metastore.transport.protocol.operations import Put
from metastore.transport.protocol.schema import encode_request
from metastore.transport.sockets import open_dealer

WITH_KEYS = ("keys", "handshakes")
PUT = Request(1, 0, encode_request([Put(b"k", b"v", 0, 0)])).encode()


@contextmanager
def poking(cluster: NodeProcesses, curve: CurveClient | None) -> Iterator[Callable[[], None]]:
    """Yields a function that sends requests to every socket of node 1."""
    context: zmq.Context[Any] = zmq.Context()
    sizes = {"frame_bytes_max": 1 << 20, "send_max": 10, "receive_max": 10}

    def poke() -> None:
        for name in SOCKETS:
            # Opens a new connection each time, because the thread that checks keys is used only for
            # new connections.
            dealer = open_dealer(
                context, cluster.address(1, name), routing_id=b"", curve=curve, **sizes
            )
            if dealer.poll(50, zmq.POLLOUT):
                with suppress(zmq.Again):  # the node has closed the connection since the poll
                    dealer.send(PUT, zmq.NOBLOCK)
                dealer.poll(50)
            dealer.close(0)

    yield poke
    context.destroy(linger=0)


@pytest.mark.parametrize("place", BROKEN)
def test_an_error_in_any_part_of_a_node_ends_the_node_with_an_exit_code_and_the_reason(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path, place: str
) -> None:
    cluster = make_cluster(1)
    curve = Keyring(cluster).secret.client if place in WITH_KEYS else None
    cluster.faults[1] = ["--change", place]
    with (
        subprocess.Popen(cluster.command(1), stderr=subprocess.PIPE) as node,
        poking(cluster, curve) as poke,
    ):
        try:
            eventually("the node ends", lambda: (poke(), node.poll())[1])
        finally:
            node.kill()
        assert node.stderr is not None
        shown = node.stderr.read().decode()
    assert node.returncode == NodeExitCode.INTERNAL, shown
    last = shown.splitlines()[-1]
    assert last.startswith("metastore node stopped, exit code 70 (internal): RuntimeError"), shown
    assert "is out of order" in last

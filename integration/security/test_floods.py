"""Many connections stop no node, and hold only a limited part of its descriptors and memory."""

import resource
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from integration.support.node_processes import LOOPBACK, SOCKETS, NodeProcesses
from metastore import Client
from metastore.testing.waiting import eventually
from metastore.transport import limits

GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"NULL".ljust(52, b"\0")
HANDSHAKE = GREETING + b"\x04\x1c\x05READY\x0bSocket-Type\0\0\0\x06DEALER"


def connect(stack: ExitStack, address: str, data: bytes) -> socket.socket:
    port = int(address.rpartition(":")[2])
    connection = stack.enter_context(socket.create_connection((LOOPBACK, port), 10))
    with suppress(ConnectionError):
        connection.sendall(data)
    return connection


def count_open(connections: Sequence[socket.socket]) -> int:
    count = 0
    for connection in connections:
        connection.setblocking(False)
        try:
            while connection.recv(1024):
                pass
        except OSError as error:
            count += isinstance(error, BlockingIOError)
    return count


@pytest.mark.linux  # prlimit
def test_idle_clients_leave_descriptors_for_storage_and_the_other_sockets(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1)
    cluster.options += ("--snapshot-bytes", "2000000")
    cluster.start()
    resource.prlimit(cluster.pids[1], resource.RLIMIT_NOFILE, (256, 256))
    with Client(cluster.endpoint(1)) as client, ExitStack() as stack:
        client.put("key", "value")
        idle = []
        for _ in range(300):
            idle.append(connect(stack, cluster.address(1, "client"), HANDSHAKE))
            with suppress(ConnectionError):
                assert idle[-1].recv(1) in (b"", b"\xff")  # the node has accepted it
        eventually("the node closes connections", lambda: 32 <= count_open(idle) < 128)
        for _ in range(5):
            client.put("key", bytes(1_000_000))
        eventually(
            "a snapshot is saved", lambda: "snapshot saved" in cluster.logs(1, of_this_start=True)
        )
        assert cluster.status(1)["state"] == "leader"


def test_every_socket_limits_its_unfinished_handshakes(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    """Each of them can hold a frame of the largest size."""
    cluster = make_cluster(1, ("--request-bytes-max", str(10 << 20)))
    cluster.start()

    def is_limited(name: str) -> bool:
        count = {"peer": 6, "client": 19}.get(name, limits.HANDSHAKES_MAX)
        with ExitStack() as stack:  # the connections of several attempts must not add up
            for connection in [
                connect(stack, cluster.address(1, name), GREETING) for _ in range(count + 8)
            ]:
                with suppress(ConnectionError):
                    connection.recv(1)  # the node has accepted it
            return f"{name} socket from {LOOPBACK}: too many connections" in cluster.logs(
                1, of_this_start=True
            )

    for name in SOCKETS:
        eventually(f"the {name} socket closes connections", partial(is_limited, name))

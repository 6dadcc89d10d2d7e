"""The limits at the accept: reserved descriptors, and unfinished handshakes."""

import os
import resource
import select
import socket as tcp
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from metastore.transport import limits
from metastore.transport.connection_guard import (
    NO_DESCRIPTORS,
    TOO_MANY_HANDSHAKES,
    UNKNOWN_ADDRESS,
    ConnectionGuard,
)

HOST, OTHER_HOST = "127.0.0.1", "127.0.0.2"


class Port:
    """Accepts connections as libzmq does, and reports them to a guard for three handshakes."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._listener = stack.enter_context(tcp.create_server((HOST, 0)))
        self.endpoint = b"tcp://127.0.0.1:%d" % self._listener.getsockname()[1]
        self.now = 0.0
        self.closed: list[tuple[str, str]] = []
        self.guard = ConnectionGuard(3, lambda *why: self.closed.append(why), lambda: self.now)
        stack.callback(self.guard.close)

    def connect(self, host: str = HOST) -> tcp.socket:
        """Returns the accepted end of a new connection, without a report to the guard."""
        address = self._listener.getsockname()
        self._stack.enter_context(tcp.create_connection(address, source_address=(host, 0)))
        return self._stack.enter_context(self._listener.accept()[0])

    def accept(self, host: str = HOST) -> tcp.socket:
        connection = self.connect(host)
        assert self.guard.on_accepted(connection.fileno(), self.endpoint) == host
        self.guard.limit_handshakes()
        return connection


@pytest.fixture
def port() -> Iterator[Port]:
    with ExitStack() as stack:
        yield Port(stack)


def is_open(connection: tcp.socket) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return not poll.poll(0)


@pytest.mark.linux  # only Linux has the address 127.0.0.2
def test_a_flood_of_unfinished_handshakes_displaces_only_connections_of_its_own_host(
    port: Port,
) -> None:
    peer = port.accept(OTHER_HOST)
    flood = [port.accept() for _ in range(40)]
    assert is_open(peer)
    assert sum(map(is_open, flood)) == 2
    assert port.closed == [(HOST, TOO_MANY_HANDSHAKES)] * 38


def test_idle_connections_do_not_keep_out_a_client_of_the_same_host(port: Port) -> None:
    for _ in range(3):
        port.accept()
    assert any(is_open(port.accept()) for _ in range(300))  # fails once in 10**17 runs


def test_connections_that_have_finished_their_handshake_stay_open(port: Port) -> None:
    old = [port.accept() for _ in range(3)]  # the guard has attributed no handshake to them
    port.now += limits.HANDSHAKE_TIMEOUT_MS
    for _ in range(10):
        old.append(port.accept())
        port.guard.on_handshake()
    assert all(map(is_open, old))


def test_only_the_guaranteed_connections_get_reserved_descriptors(port: Port) -> None:
    connections = [port.connect() for _ in range(limits.CONNECTIONS_GUARANTEED + 2)]
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # With this limit, the process has no free descriptor at all.
    resource.setrlimit(resource.RLIMIT_NOFILE, (connections[-1].fileno() + 1, hard))
    try:
        for connection in connections:
            port.guard.on_accepted(connection.fileno(), port.endpoint)
            port.guard.on_handshake()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert [is_open(each) for each in connections[-3:]] == [True, False, False]
    assert port.closed == [(HOST, NO_DESCRIPTORS)] * 2


def test_a_descriptor_that_the_process_has_reused_is_left_alone(port: Port) -> None:
    with ExitStack() as stack:
        other_port = Port(stack).connect()
        pair = [stack.enter_context(end) for end in tcp.socketpair()]
        file = stack.enter_context(open(os.devnull))
        for descriptor in (other_port.fileno(), pair[0].fileno(), file.fileno(), 1 << 20) * 50:
            assert port.guard.on_accepted(descriptor, port.endpoint) == UNKNOWN_ADDRESS
            port.guard.limit_handshakes()
        assert all(map(is_open, (other_port, *pair)))
    assert not port.closed

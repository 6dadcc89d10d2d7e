"""Socket options: each replaces a default of libzmq that loses messages or queues too many."""

import os
from concurrent.futures import ThreadPoolExecutor
from socket import create_connection
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import limits
from metastore.transport.addresses import parse_connect_address
from metastore.transport.errors import BadAddress, ListenFailed
from metastore.transport.sockets import (
    close_monitor,
    open_dealer,
    open_monitor,
    open_router,
)
from metastore.transport.tests.helpers import ANY_PORT, DEADLINE_S

SIZES: dict[str, Any] = {"frame_bytes_max": 4096, "send_max": 5, "receive_max": 6}
FENCE = 100  # messages of another connection; an earlier message must have arrived before them
COMMON = {
    "LINGER": 0,
    "MAXMSGSIZE": 4096,
    "SNDHWM": 5,
    "RCVHWM": 6,
    "HANDSHAKE_IVL": limits.HANDSHAKE_TIMEOUT_MS,
    "TCP_KEEPALIVE": 1,
    "TCP_KEEPALIVE_IDLE": limits.KEEPALIVE_IDLE_SECONDS,
    "TCP_KEEPALIVE_INTVL": limits.KEEPALIVE_INTERVAL_SECONDS,
    "TCP_KEEPALIVE_CNT": limits.KEEPALIVE_COUNT,
    "TCP_MAXRT": limits.UNACKNOWLEDGED_MS_MAX,
}
DEALER = COMMON | {
    "IMMEDIATE": 1,
    "RECONNECT_IVL": limits.RECONNECT_MS,
    "RECONNECT_IVL_MAX": limits.RECONNECT_MS_MAX,
    "CONNECT_TIMEOUT": limits.CONNECT_TIMEOUT_MS,
    "ROUTING_ID": b"me",
}
ROUTER = COMMON | {"BACKLOG": limits.LISTEN_BACKLOG}


@pytest.mark.parametrize("option", DEALER)
def test_a_connecting_socket_has_the_expected_option(
    option: str, context: zmq.Context[Any]
) -> None:
    socket = open_dealer(context, "tcp://127.0.0.1:1", routing_id=b"me", **SIZES)
    assert socket.getsockopt(getattr(zmq, option)) == DEALER[option]


@pytest.mark.parametrize("option", ROUTER)
def test_a_listening_socket_has_the_expected_option(option: str, context: zmq.Context[Any]) -> None:
    socket, _ = open_router(context, ANY_PORT, **SIZES)
    assert socket.getsockopt(getattr(zmq, option)) == ROUTER[option]


def test_an_http_request_is_not_taken_for_messages(context: zmq.Context[Any]) -> None:
    router, text = open_router(context, ANY_PORT, **SIZES)
    address = parse_connect_address(text)
    with (
        router.get_monitor_socket(zmq.EVENT_DISCONNECTED) as disconnected,
        create_connection((address.host, address.port)) as browser,
    ):
        # In ZMTP 1.0, "P" is the length of the first frame, and the body contains more frames.
        browser.sendall(b"POST / HTTP/1.1\r\n\r\n" + b"\x02" * 300)
        readable, _, _ = zmq.select([router, disconnected], [], [], DEADLINE_S)
        router.disable_monitor()
        assert readable == [disconnected]


def test_a_connection_whose_id_is_used_twice_is_closed_when_its_client_disconnects(
    context: zmq.Context[Any], raw: Any
) -> None:  # found by scripts/fuzz
    router, address = open_router(context, ANY_PORT, **SIZES)
    router.setsockopt(zmq.RCVTIMEO, 20_000)
    fence = raw(address)
    fence.send(b"")
    router.recv_multipart()
    before = len(os.listdir("/dev/fd"))
    first = raw(address, routing_id=b"node")
    first.linger = 2000
    first.send(b"first")
    assert router.recv_multipart() == [b"node", b"first"]
    second = raw(address, routing_id=b"node")
    second.send(b"second")
    for _ in range(FENCE):
        fence.send(b"")
        router.recv_multipart()
    for _ in range(FENCE):
        first.send(b"more" * 1000)
        fence.send(b"")
        router.recv_multipart()
    first.close()
    second.close()

    def all_are_closed() -> bool:
        while router.poll(0):
            router.recv_multipart()
        return len(os.listdir("/dev/fd")) <= before

    eventually("all connections are closed", all_are_closed)


def test_a_taken_port_is_a_bind_failure_that_names_address_and_reason(
    context: zmq.Context[Any],
) -> None:  # H6
    _, address = open_router(context, ANY_PORT, **SIZES)
    with pytest.raises(ListenFailed, match="in use") as caught:
        open_router(context, address, **SIZES)
    assert address in str(caught.value)


@pytest.mark.parametrize("address", ["nonsense", "tcp://192.0.2.1:7001"])
def test_an_invalid_or_foreign_address_is_a_bind_failure(
    address: str, context: zmq.Context[Any]
) -> None:
    with pytest.raises(ListenFailed):
        open_router(context, address, **SIZES)


def test_a_bad_address_to_connect_to_leaves_no_socket_open(context: zmq.Context[Any]) -> None:
    with pytest.raises(BadAddress):
        open_dealer(context, "tcp://host", routing_id=b"", **SIZES)
    context.term()  # would wait for a socket left open


def test_a_socket_works_after_its_monitor_was_closed(context: zmq.Context[Any], raw: Any) -> None:
    """If the socket still reported its events, libzmq's I/O thread would block."""
    router = context.socket(zmq.ROUTER)
    monitor = open_monitor(context, router, zmq.EVENT_ACCEPTED | zmq.EVENT_HANDSHAKE_SUCCEEDED)
    port = router.bind_to_random_port("tcp://127.0.0.1")
    close_monitor(monitor)
    for _ in range(30):  # libzmq notices the closed monitor only after some time
        raw(f"tcp://127.0.0.1:{port}").send(b"hello")
        assert router.poll(20_000)
        assert router.recv_multipart()[1] == b"hello"


def test_a_monitor_can_be_closed_while_its_context_terminates() -> None:
    context: Any = zmq.Context()
    with (
        ThreadPoolExecutor() as threads,
        context.socket(zmq.DEALER) as socket,
        open_monitor(context, socket, zmq.EVENT_CLOSED) as monitor,
    ):
        threads.submit(context.term)
        with pytest.raises(zmq.ContextTerminated):
            socket.recv()
        close_monitor(monitor)
        assert monitor.closed

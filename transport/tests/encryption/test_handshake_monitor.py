"""Connections that never send a key are refused, counted, and logged once with their address."""

import queue
import socket as tcp
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import zmq

from metastore.transport.connection_guard import UNKNOWN_ADDRESS
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.handshakes import (
    BROKEN_HANDSHAKE,
    NOT_ZMTP,
    OTHER_SERVER_KEY,
    PLAINTEXT,
    HandshakeMonitor,
    Refusals,
    WatchedSocket,
    ZapHandler,
)
from metastore.transport.sockets import close_router
from metastore.transport.tests import keyed

Eventually = Callable[[Callable[[], Any]], Any]

GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00"
NULL_GREETING = GREETING + b"NULL".ljust(20, b"\0") + bytes(32)
CURVE_GREETING = GREETING + b"CURVE".ljust(20, b"\0") + bytes(32)


def fail(error: BaseException) -> None:
    pytest.fail(repr(error))


@pytest.fixture
def zap(context: zmq.Context[Any]) -> Iterator[ZapHandler]:
    zap = ZapHandler(
        context, lambda domain, key: "" if key == keyed.KNOWN.public else "not known", fail
    )
    yield zap
    zap.close()


class Watching:
    """A listening socket that is observed by a handshake monitor."""

    def __init__(self, context: zmq.Context[Any]) -> None:
        self.watch = HandshakeMonitor(context, fail)
        self.router, self.address = keyed.listen(context, "client", self.watch.watch)
        self.watch.start()

    def count(self, reason: str) -> int:
        return self.watch.counters().get("client", {}).get(reason, 0)

    def dial(self, data: bytes) -> tcp.socket:
        connection = tcp.create_connection(("127.0.0.1", int(self.address.rpartition(":")[2])))
        connection.sendall(data)
        return connection

    def close(self) -> None:
        close_router(self.router)
        self.watch.close()


@pytest.fixture
def watching(context: zmq.Context[Any], zap: ZapHandler) -> Iterator[Watching]:
    watching = Watching(context)
    yield watching
    watching.close()


def lines(caplog: pytest.LogCaptureFixture) -> set[str]:
    return {record.getMessage() for record in caplog.records}


def test_a_plaintext_client_is_refused_counted_and_logged_and_the_others_are_served(
    watching: Watching,
    context: zmq.Context[Any],
    eventually: Eventually,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("DEBUG", "metastore.transport.handshakes")
    plain = [keyed.connect(context, watching.address, None) for _ in range(3)]
    for client in plain:
        keyed.try_to_send(client, b"in plaintext")
    eventually(lambda: watching.count(PLAINTEXT) >= 3)
    known = keyed.connect(context, watching.address)
    known.send(b"with a key")
    assert keyed.hears(watching.router) == b"with a key"
    assert not watching.router.poll(0)
    # The address can be read only while the connection is open. Otherwise the refusal is logged
    # without it.
    start, end = "refused a connection to the client socket from ", f": {PLAINTEXT}"
    allowed = {f"{start}{who}{end}" for who in ("127.0.0.1", UNKNOWN_ADDRESS)}
    assert lines(caplog)
    assert lines(caplog) <= allowed
    assert len(caplog.records) == len(lines(caplog))
    assert {record.levelname for record in caplog.records} == {"DEBUG"}  # not worth a higher level


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (NULL_GREETING, PLAINTEXT),
        (CURVE_GREETING + b"\x04\xc8\x05HELLO" + bytes(194), BROKEN_HANDSHAKE),
        (b"GET / HTTP/1.1\r\nHost: here\r\n\r\n", NOT_ZMTP),
        (b"\xff" + bytes(8) + b"\x7f\x01\x05\x00\x00", NOT_ZMTP),  # ZMTP 2.0 without security
    ],
    ids=["plaintext", "broken hello", "http", "old protocol"],
)
def test_a_connection_without_an_encrypted_handshake_is_counted_with_the_reason(
    watching: Watching, eventually: Eventually, data: bytes, reason: str
) -> None:
    connections = [watching.dial(data) for _ in range(2)]
    eventually(lambda: watching.count(reason) == 2)
    for connection in connections:
        connection.close()
    assert watching.watch.counters() == {"client": {reason: 2}}


def test_a_client_that_expects_another_server_key_is_counted_separately(
    watching: Watching, context: zmq.Context[Any], eventually: Eventually
) -> None:
    lost = keyed.connect(context, watching.address, server_key=new_keys().public)
    keyed.try_to_send(lost, b"x")
    eventually(lambda: watching.count(OTHER_SERVER_KEY))


def test_an_accepted_client_that_disconnects_is_not_counted_as_refused(
    watching: Watching, context: zmq.Context[Any], eventually: Eventually
) -> None:
    known = keyed.connect(context, watching.address)
    known.send(b"x")
    assert keyed.hears(watching.router) == b"x"
    known.close(0)
    plain = watching.dial(NULL_GREETING)
    eventually(lambda: watching.count(PLAINTEXT))
    plain.close()
    assert watching.watch.counters() == {"client": {PLAINTEXT: 1}}


def test_a_monitor_that_reads_no_events_does_not_block_connections(
    context: zmq.Context[Any], zap: ZapHandler
) -> None:
    watch = HandshakeMonitor(context, fail)
    router, address = keyed.listen(context, "client", watch.watch)
    port = int(address.rpartition(":")[2])
    for _ in range(1500):  # three events each; a default queue holds 2000
        tcp.create_connection(("127.0.0.1", port)).close()
    known = keyed.connect(context, address)
    known.send(b"with a key")
    assert keyed.hears(router) == b"with a key"
    close_router(router)
    watch.close()


def test_closing_the_monitor_does_not_block_while_clients_are_connecting() -> None:
    context: zmq.Context[Any] = zmq.Context()
    zap = ZapHandler(context, lambda domain, key: "", fail)
    for _ in range(10):  # repeated, because the race is lost only now and then
        watch = HandshakeMonitor(context, fail)
        routers = [keyed.listen(context, name, watch.watch) for name in ("client", "peer")]
        watch.start()
        clients: zmq.Context[Any] = zmq.Context()
        (router, address), _ = routers
        connected = [keyed.connect(clients, address) for _ in range(40)]
        for client in connected:
            client.send(b"x")
            assert keyed.hears(router) == b"x"
        connected += [keyed.connect(clients, address) for _ in range(40)]  # still connecting
        for router, _ in routers:
            close_router(router)
        watch.close()
        watch.close()
        clients.destroy(0)
    zap.close()
    ending = threading.Thread(target=context.term, daemon=True)
    ending.start()
    ending.join(keyed.WAIT_MS / 1000)
    assert not ending.is_alive()


def test_a_monitor_that_fails_is_reported_and_does_not_block_connections(  # H7
    context: zmq.Context[Any], zap: ZapHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    def die(*event: object) -> None:
        raise RuntimeError("the watch is broken")

    monkeypatch.setattr(WatchedSocket, "on_event", die)
    deaths: queue.Queue[BaseException] = queue.Queue()
    watch = HandshakeMonitor(context, deaths.put)
    router, address = keyed.listen(context, "client", watch.watch)
    watch.start()
    for text in (b"one", b"two"):
        known = keyed.connect(context, address)
        known.send(text)
        assert keyed.hears(router) == text
        if text == b"one":
            assert "broken" in str(deaths.get(timeout=keyed.WAIT_MS / 1000))
    close_router(router)
    watch.close()


ACCEPTED, FAILED = zmq.EVENT_ACCEPTED, zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
CLOSED = zmq.EVENT_DISCONNECTED
MISMATCH = 0x11000002
NO_SUCH_DESCRIPTOR = 1 << 20


def test_a_refused_key_is_not_counted_as_plaintext_when_its_connection_closes_late(
    context: zmq.Context[Any],
) -> None:
    refusals = Refusals()
    watched = WatchedSocket(context.socket(zmq.PAIR), "client", refusals)
    stranger, plain = NO_SUCH_DESCRIPTOR, NO_SUCH_DESCRIPTOR + 1
    watched.on_event(ACCEPTED, stranger, b"")
    watched.on_event(zmq.EVENT_HANDSHAKE_FAILED_AUTH, 400, b"")
    watched.on_event(ACCEPTED, plain, b"")
    watched.on_event(FAILED, MISMATCH, b"")
    watched.on_event(CLOSED, plain, b"")
    watched.on_event(CLOSED, stranger, b"")
    assert refusals.as_dict() == {"client": {PLAINTEXT: 1}}
    watched.guard.close()


def test_a_refusal_without_an_address_is_not_logged_after_one_with_an_address(
    context: zmq.Context[Any], caplog: pytest.LogCaptureFixture
) -> None:
    refusals = Refusals()
    watched = WatchedSocket(context.socket(zmq.PAIR), "client", refusals)

    def refuse(descriptor: int, endpoint: str) -> None:
        watched.on_event(ACCEPTED, descriptor, endpoint.encode())
        watched.on_event(FAILED, MISMATCH, b"")
        watched.on_event(CLOSED, descriptor, b"")

    caplog.set_level("DEBUG", "metastore.transport.handshakes")
    listener = tcp.create_server(("127.0.0.1", 0))
    client = tcp.create_connection(listener.getsockname())
    accepted, _ = listener.accept()
    refuse(accepted.fileno(), f"tcp://127.0.0.1:{listener.getsockname()[1]}")
    refuse(NO_SUCH_DESCRIPTOR, "tcp://127.0.0.1:1")
    assert refusals.as_dict() == {"client": {PLAINTEXT: 2}}
    assert [record.getMessage().rpartition(": ")[0] for record in caplog.records] == [
        "refused a connection to the client socket from 127.0.0.1"
    ]
    for socket in (listener, client, accepted):
        socket.close()
    watched.guard.close()

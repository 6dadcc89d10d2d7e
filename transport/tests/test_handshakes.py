"""Tests the check of keys, and the counts and logs of refused connections."""

import queue
import socket as tcp
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport.connection_guard import UNKNOWN_ADDRESS
from metastore.transport.encryption.curve_keys import new_keys
from metastore.transport.handshake_monitor import (
    BROKEN_HANDSHAKE,
    NOT_ZMTP,
    OTHER_SERVER_KEY,
    PLAINTEXT,
    HandshakeMonitor,
    MonitoredSocket,
    MonitorEvent,
)
from metastore.transport.limits import (
    REFUSAL_REASONS_MAX,
    REFUSED_SENDERS_FORGOTTEN_SECONDS,
    REFUSED_SENDERS_MAX,
)
from metastore.transport.refusals import OTHER_REASON, Refusals
from metastore.transport.sockets import close_router
from metastore.transport.tests import keyed
from metastore.transport.zap import BROKEN, MALFORMED, NOT_CURVE, ZAP_ENDPOINT, ZapHandler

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


class Monitoring:
    """A listening socket that is observed by a handshake monitor."""

    def __init__(self, context: zmq.Context[Any]) -> None:
        self.monitor = HandshakeMonitor(context, fail)
        self.router, self.address = keyed.listen(context, "client", self.monitor.attach)
        self.monitor.start()

    def count(self, reason: str) -> int:
        return self.monitor.counters().get("client", {}).get(reason, 0)

    def dial(self, data: bytes) -> tcp.socket:
        connection = tcp.create_connection(("127.0.0.1", int(self.address.rpartition(":")[2])))
        connection.sendall(data)
        return connection

    def close(self) -> None:
        close_router(self.router)
        self.monitor.close()


@pytest.fixture
def monitoring(context: zmq.Context[Any], zap: ZapHandler) -> Iterator[Monitoring]:
    monitoring = Monitoring(context)
    yield monitoring
    monitoring.close()


def lines(caplog: pytest.LogCaptureFixture) -> set[str]:
    return {record.getMessage() for record in caplog.records}


def test_a_plaintext_client_is_refused_counted_and_logged_and_the_others_are_served(
    monitoring: Monitoring, context: zmq.Context[Any], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG", "metastore.transport.handshakes")
    plain = [keyed.connect(context, monitoring.address, None) for _ in range(3)]
    for client in plain:
        keyed.try_to_send(client, b"in plaintext")
    eventually("the failed handshake is counted", lambda: monitoring.count(PLAINTEXT) >= 3)
    known = keyed.connect(context, monitoring.address)
    known.send(b"with a key")
    assert keyed.hears(monitoring.router) == b"with a key"
    assert not monitoring.router.poll(0)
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
    monitoring: Monitoring, data: bytes, reason: str
) -> None:
    connections = [monitoring.dial(data) for _ in range(2)]
    eventually("the failed handshake is counted", lambda: monitoring.count(reason) == 2)
    for connection in connections:
        connection.close()
    assert monitoring.monitor.counters() == {"client": {reason: 2}}


def test_a_client_that_expects_another_server_key_is_counted_separately(
    monitoring: Monitoring, context: zmq.Context[Any]
) -> None:
    lost = keyed.connect(context, monitoring.address, server_key=new_keys().public)
    keyed.try_to_send(lost, b"x")
    eventually("the failed handshake is counted", lambda: monitoring.count(OTHER_SERVER_KEY))


def test_an_accepted_client_that_disconnects_is_not_counted_as_refused(
    monitoring: Monitoring, context: zmq.Context[Any]
) -> None:
    known = keyed.connect(context, monitoring.address)
    known.send(b"x")
    assert keyed.hears(monitoring.router) == b"x"
    known.close(0)
    plain = monitoring.dial(NULL_GREETING)
    eventually("the failed handshake is counted", lambda: monitoring.count(PLAINTEXT))
    plain.close()
    assert monitoring.monitor.counters() == {"client": {PLAINTEXT: 1}}


def test_a_monitor_that_reads_no_events_does_not_block_connections(
    context: zmq.Context[Any], zap: ZapHandler
) -> None:
    monitor = HandshakeMonitor(context, fail)
    router, address = keyed.listen(context, "client", monitor.attach)
    port = int(address.rpartition(":")[2])
    for _ in range(1500):  # three events each; a default queue holds 2000
        tcp.create_connection(("127.0.0.1", port)).close()
    known = keyed.connect(context, address)
    known.send(b"with a key")
    assert keyed.hears(router) == b"with a key"
    close_router(router)
    monitor.close()


def test_closing_the_monitor_does_not_block_while_clients_are_connecting() -> None:
    context: zmq.Context[Any] = zmq.Context()
    zap = ZapHandler(context, lambda domain, key: "", fail)
    for _ in range(10):  # repeated, because the race is lost only now and then
        monitor = HandshakeMonitor(context, fail)
        routers = [keyed.listen(context, name, monitor.attach) for name in ("client", "peer")]
        monitor.start()
        clients: zmq.Context[Any] = zmq.Context()
        (router, address), _ = routers
        connected = [keyed.connect(clients, address) for _ in range(40)]
        for client in connected:
            client.send(b"x")
            assert keyed.hears(router) == b"x"
        connected += [keyed.connect(clients, address) for _ in range(40)]  # still connecting
        for router, _ in routers:
            close_router(router)
        monitor.close()
        monitor.close()
        clients.destroy(0)
    zap.close()
    ending = threading.Thread(target=context.term, daemon=True)
    ending.start()
    ending.join(keyed.WAIT_MS / 1000)
    assert not ending.is_alive()


def test_a_monitor_that_fails_is_reported_and_does_not_block_connections(  # H7
    context: zmq.Context[Any], zap: ZapHandler, monkeypatch: pytest.MonkeyPatch
) -> None:
    def die(*event: object, has_ended: bool) -> None:
        raise RuntimeError("the monitor is broken")

    monkeypatch.setattr(MonitoredSocket, "on_event", die)
    deaths: queue.Queue[BaseException] = queue.Queue()
    monitor = HandshakeMonitor(context, deaths.put)
    router, address = keyed.listen(context, "client", monitor.attach)
    monitor.start()
    for text in (b"one", b"two"):
        known = keyed.connect(context, address)
        known.send(text)
        assert keyed.hears(router) == text
        if text == b"one":
            assert "broken" in str(deaths.get(timeout=keyed.WAIT_MS / 1000))
    close_router(router)
    monitor.close()


ACCEPTED, FAILED = zmq.EVENT_ACCEPTED, zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
CLOSED = zmq.EVENT_DISCONNECTED
MISMATCH = 0x11000002
NO_SUCH_DESCRIPTOR = 1 << 20


def test_a_refused_key_is_not_counted_as_plaintext_when_its_connection_closes_late(
    context: zmq.Context[Any],
) -> None:
    refusals = Refusals()
    monitored = MonitoredSocket(context.socket(zmq.PAIR), "client", refusals)
    stranger, plain = NO_SUCH_DESCRIPTOR, NO_SUCH_DESCRIPTOR + 1
    monitored.on_event(MonitorEvent(ACCEPTED, stranger, b""), has_ended=True)
    monitored.on_event(MonitorEvent(zmq.EVENT_HANDSHAKE_FAILED_AUTH, 400, b""))
    monitored.on_event(MonitorEvent(ACCEPTED, plain, b""), has_ended=True)
    monitored.on_event(MonitorEvent(FAILED, MISMATCH, b""))
    monitored.on_event(MonitorEvent(CLOSED, plain, b""))
    monitored.on_event(MonitorEvent(CLOSED, stranger, b""))
    assert refusals.as_dict() == {"client": {PLAINTEXT: 1}}
    monitored.guard.close()


def test_a_refusal_without_an_address_is_not_logged_after_one_with_an_address(
    context: zmq.Context[Any], caplog: pytest.LogCaptureFixture
) -> None:
    refusals = Refusals()
    monitored = MonitoredSocket(context.socket(zmq.PAIR), "client", refusals)

    def refuse(descriptor: int, endpoint: str) -> None:
        monitored.on_event(MonitorEvent(ACCEPTED, descriptor, endpoint.encode()))
        monitored.on_event(MonitorEvent(FAILED, MISMATCH, b""))
        monitored.on_event(MonitorEvent(CLOSED, descriptor, b""))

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
    monitored.guard.close()


NOT_KNOWN = "its key is not known"
type Start = Callable[..., ZapHandler]


def known_only(domain: str, key: str) -> str:
    return "" if key == keyed.KNOWN.public else NOT_KNOWN


@pytest.fixture
def start(context: zmq.Context[Any]) -> Iterator[Start]:
    started: list[ZapHandler] = []

    def start(allow: Any = known_only, died: Any = lambda error: pytest.fail(repr(error))) -> Any:
        started.append(ZapHandler(context, allow, died))
        return started[-1]

    yield start
    for handler in started:
        handler.close()


def test_an_unknown_key_is_refused_counted_and_logged_once_with_address_and_reason(
    context: zmq.Context[Any], start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    handler = start()
    router, address = keyed.listen(context)
    strangers = [keyed.connect(context, address, keyed.UNKNOWN) for _ in range(3)]
    for stranger in strangers:
        keyed.try_to_send(stranger, b"let me in")
    eventually(
        "the failed handshake is counted",
        lambda: handler.counters().get("client", {}).get(NOT_KNOWN, 0) >= 3,
    )
    client = keyed.connect(context, address)
    client.send(b"known")
    assert keyed.hears(router) == b"known"
    assert [record.getMessage() for record in caplog.records] == [
        "refused a connection to the client socket from "
        f"key {keyed.UNKNOWN.public} at 127.0.0.1: {NOT_KNOWN}"
    ]
    for keys in (keyed.SERVER, keyed.KNOWN, keyed.UNKNOWN):
        assert keys.secret not in caplog.text


# A client's key opens no peer socket.
def test_each_socket_accepts_only_the_keys_that_are_allowed_for_it(
    context: zmq.Context[Any], start: Start
) -> None:
    handler = start(lambda domain, key: "" if domain == "client" else f"not for {domain}")
    peers, peer_address = keyed.listen(context, "peer")
    clients, client_address = keyed.listen(context, "client")
    intruder = keyed.connect(context, peer_address)
    keyed.try_to_send(intruder, b"a client among peers")
    client = keyed.connect(context, client_address)
    client.send(b"a client among clients")
    assert keyed.hears(clients) == b"a client among clients"
    eventually(
        "the failed handshake is counted",
        lambda: handler.counters().get("peer", {}).get("not for peer"),
    )
    assert not peers.poll(0)


def test_without_a_handler_no_connection_is_accepted(
    context: zmq.Context[Any], start: Start
) -> None:
    router, address = keyed.listen(context)
    monitor = router.get_monitor_socket(
        zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL | zmq.EVENT_HANDSHAKE_SUCCEEDED
    )
    client = keyed.connect(context, address)
    keyed.try_to_send(client, b"anybody here?")
    assert monitor.poll(keyed.WAIT_MS)
    event = int.from_bytes(monitor.recv_multipart()[0][:2], "little")
    router.disable_monitor()
    assert event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    assert not router.poll(0)


def test_a_new_handler_takes_over_on_the_same_context(  # H8
    context: zmq.Context[Any], start: Start
) -> None:
    router, address = keyed.listen(context)
    for number in range(5):
        handler = start()
        client = keyed.connect(context, address)
        client.send(b"%d" % number)
        assert keyed.hears(router) == b"%d" % number
        handler.close()
        client.send(b"the connection stays")
        assert keyed.hears(router) == b"the connection stays"


def test_a_new_handler_can_start_as_soon_as_the_old_one_is_closed(start: Start) -> None:
    for _ in range(80):  # without an unbind, one of fifteen is refused
        start().close()


def test_a_second_handler_on_a_context_is_refused(start: Start) -> None:
    start()
    with pytest.raises(zmq.ZMQError):
        start()


def test_a_key_check_that_raises_refuses_the_key_and_the_next_key_is_checked(
    context: zmq.Context[Any], start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    def allow(domain: str, key: str) -> str:
        if key == keyed.UNKNOWN.public:
            raise RuntimeError("the check is broken")
        return ""

    handler = start(allow)
    router, address = keyed.listen(context)
    unlucky = keyed.connect(context, address, keyed.UNKNOWN)
    keyed.try_to_send(unlucky, b"x")
    eventually(
        "the failed handshake is counted", lambda: handler.counters().get("client", {}).get(BROKEN)
    )
    client = keyed.connect(context, address)
    client.send(b"known")
    assert keyed.hears(router) == b"known"
    assert "the check is broken" in caplog.text


def test_a_handler_that_exits_is_reported_and_no_connection_is_accepted(
    context: zmq.Context[Any], start: Start
) -> None:
    deaths: queue.Queue[BaseException] = queue.Queue()

    def die(domain: str, key: str) -> str:
        raise SystemExit("gone")  # not an Exception, so it ends the thread

    start(die, deaths.put)
    router, address = keyed.listen(context)
    client = keyed.connect(context, address)
    keyed.try_to_send(client, b"x")
    assert isinstance(deaths.get(timeout=keyed.WAIT_MS / 1000), SystemExit)
    assert not router.poll(100)  # long enough for a connection on the same machine


KEY = b"k" * 32
ZAP_REQUEST = [b"", b"1.0", b"1", b"client", b"10.0.0.9", b"", b"CURVE", KEY]


def ask(context: zmq.Context[Any], frames: list[bytes]) -> list[bytes]:
    """Sends a request as libzmq does. A valid request follows, to show whether the first one got a
    reply.
    """
    asking = context.socket(zmq.DEALER)
    asking.setsockopt(zmq.LINGER, 0)
    asking.setsockopt(zmq.RCVTIMEO, keyed.WAIT_MS)
    asking.connect(ZAP_ENDPOINT)
    asking.send_multipart(frames)
    asking.send_multipart([b"", b"1.0", b"last", *ZAP_REQUEST[3:]])
    reply: list[bytes] = asking.recv_multipart()
    if reply[2] != b"last":
        assert asking.recv_multipart()[2] == b"last"
    return reply


@pytest.mark.parametrize("frames", [[b"x"], [b"", b"1.0"], [b"x", b"1.0", b"1", b"client"], [b""]])
def test_a_request_without_delimiter_or_request_id_is_dropped_and_counted(
    context: zmq.Context[Any], start: Start, frames: list[bytes]
) -> None:
    handler = start()
    assert ask(context, frames)[2] == b"last"
    assert handler.counters()[""] == {MALFORMED: 1}


@pytest.mark.parametrize(
    "frames",
    [
        [b"", b"2.0", *ZAP_REQUEST[2:]],
        ZAP_REQUEST[:-1],
        ZAP_REQUEST[:-2],
        [*ZAP_REQUEST[:-1], KEY[:-1]],
        [*ZAP_REQUEST, KEY],
    ],
)
def test_a_malformed_request_is_answered_with_status_500(
    context: zmq.Context[Any], start: Start, frames: list[bytes]
) -> None:
    start(lambda domain, key: "")
    reply = ask(context, frames)
    assert reply[:4] == [b"", b"1.0", b"1", b"500"]
    assert len(reply) == 7


@pytest.mark.parametrize("mechanism", [b"NULL", b"PLAIN", b"GSSAPI", b""])
def test_every_mechanism_but_curve_is_refused(
    context: zmq.Context[Any], start: Start, mechanism: bytes
) -> None:
    handler = start(lambda domain, key: "")
    assert ask(context, [*ZAP_REQUEST[:6], mechanism, KEY])[3] == b"400"
    assert handler.counters()["client"] == {NOT_CURVE: 1}


def test_a_long_reason_is_cut_to_255_bytes(context: zmq.Context[Any], start: Start) -> None:
    start(lambda domain, key: "because " * 1000)
    assert len(ask(context, ZAP_REQUEST)[4]) == 255


def test_invalid_bytes_in_a_request_do_not_stop_the_handler(
    context: zmq.Context[Any], start: Start
) -> None:
    start()
    assert (
        ask(context, [b"", b"1.0", b"1", b"\xff\xfe", b"\xff", b"\0", b"CURVE", KEY])[3] == b"400"
    )


class Clock:
    """A clock that changes only when the test sets it."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


def test_refusals_of_too_many_different_keys_are_counted_but_no_longer_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    refusals = Refusals(Clock())
    for number in range(REFUSED_SENDERS_MAX * 10):
        refusals.note("client", f"key {number}", "not known")
    assert refusals.as_dict() == {"client": {"not known": REFUSED_SENDERS_MAX * 10}}
    assert len(caplog.records) == REFUSED_SENDERS_MAX + 1
    assert "counted but not logged" in caplog.records[-1].getMessage()


def test_refusals_are_logged_again_after_the_list_of_keys_has_expired(
    caplog: pytest.LogCaptureFixture,
) -> None:
    clock = Clock()
    refusals = Refusals(clock)
    for number in range(REFUSED_SENDERS_MAX + 1):
        refusals.note("client", f"key {number}", "not known")
    clock.now += REFUSED_SENDERS_FORGOTTEN_SECONDS
    caplog.clear()
    refusals.note("client", "key of an honest mistake", "not known")
    assert "honest" in caplog.records[0].getMessage()


def test_refusal_reasons_over_the_limit_are_counted_together() -> None:
    refusals = Refusals()
    for number in range(REFUSAL_REASONS_MAX + 5):
        refusals.count("client", f"reason {number}")
    counts = refusals.as_dict()["client"]
    assert len(counts) == REFUSAL_REASONS_MAX + 1
    assert counts[OTHER_REASON] == 5

"""Tests the socket for clients: frames, connection ids, and clients that do not read."""

import ctypes
import random
import threading
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import client_socket, limits
from metastore.transport.client_socket import (
    GONE,
    MALFORMED,
    OWN_ID,
    SLOW,
    ClientMessage,
    ClientSocket,
    Delivery,
)
from metastore.transport.encryption.curve_keys import CLIENT_DOMAIN, CurveServer, new_keys
from metastore.transport.limits import LARGE_REPLY_BYTES
from metastore.transport.poller import Poller
from metastore.transport.protocol.envelope import Error, Hello, Request, Results, decode_node_frame
from metastore.transport.sockets import open_router
from metastore.transport.tests import keyed
from metastore.transport.tests.helpers import ANY_PORT, collect
from metastore.transport.zap import ZapHandler


@pytest.fixture
def server(context: zmq.Context[Any]) -> Iterator[ClientSocket]:
    server = ClientSocket(ANY_PORT, context)
    yield server
    server.close()


def receive(server: ClientSocket) -> list[ClientMessage]:
    return list(eventually("a message arrives", lambda: server.drain(100)))


def test_a_hello_and_a_request_arrive_and_their_answer_returns(
    server: ClientSocket, raw: Any
) -> None:
    client = raw(server.address)
    client.send_multipart([Hello(1, 9).encode(), Request(2, 0, b"operations").encode()])
    arrived = receive(server)
    assert [message.frame for message in arrived] == [Hello(1, 9), Request(2, 0, b"operations")]
    answers = [Results(2, 0, 0, b"results").encode(), Results(3, 0, 0, b"more").encode()]
    assert server.reply(arrived[0].identity, answers)
    assert [decode_node_frame(f) for f in client.recv_multipart()] == [
        Results(2, 0, 0, b"results"),
        Results(3, 0, 0, b"more"),
    ]
    assert server.counters() == {"received": 2, "replied": 2, "dropped": {}}


def test_a_drain_counts_frames_against_its_budget(server: ClientSocket, raw: Any) -> None:
    client = raw(server.address)
    for number in range(4):
        client.send_multipart([Request(number, 0, b"x").encode()] * 3)
    arrived: list[ClientMessage] = []
    while len(arrived) < 12:
        batch = server.drain(4)
        assert len(batch) <= 6
        arrived += batch


def test_a_drain_stops_at_its_byte_limit(
    server: ClientSocket, raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CLIENT_DRAIN_BYTES_MAX", 10)
    client = raw(server.address)
    for number in range(3):
        client.send(Request(number, 0, bytes(10)).encode())
    for _ in range(3):
        assert len(receive(server)) == 1


@pytest.mark.parametrize(
    ("frame", "request_id", "code"),
    [
        (b"", 0, "invalid"),
        (random.Random(1).randbytes(50), 0, "invalid"),
        (b"\x91" * 3000, 0, "invalid"),
        (b"\xdd\xff\xff\xff\xff", 0, "invalid"),
        (msgpack.packb([1, 2, 5, 0, "text", False]), 5, "invalid"),
        (msgpack.packb([9, 2, 5, 0, b"bytes"]), 5, "wrong_version"),
    ],
)
def test_a_malformed_frame_is_answered_with_an_error_and_the_next_frame_is_processed(
    frame: bytes, request_id: int, code: str, server: ClientSocket, raw: Any
) -> None:
    client = raw(server.address)
    client.send_multipart([frame, Request(6, 0, b"good").encode()])
    assert [message.frame for message in receive(server)] == [Request(6, 0, b"good")]
    answer = decode_node_frame(client.recv())
    assert isinstance(answer, Error)
    assert (answer.request_id, answer.code) == (request_id, code)
    assert server.counters()["dropped"] == {MALFORMED: 1}


def test_a_message_of_too_many_frames_is_refused_whole(server: ClientSocket, raw: Any) -> None:
    client = raw(server.address)
    frame = Request(1, 0, b"x").encode()
    client.send_multipart([frame] * (limits.CLIENT_FRAMES_MAX + 1))
    client.send(frame)
    assert len(receive(server)) == 1
    assert isinstance(decode_node_frame(client.recv()), Error)


def test_an_answer_to_a_client_that_left_is_dropped_and_counted(
    server: ClientSocket, raw: Any
) -> None:
    client = raw(server.address)
    client.send(Hello(1).encode())
    identity = receive(server)[0].identity
    client.close(0)
    eventually("the connection is closed", lambda: not server.reply(identity, [b"x"]))
    assert server.counters()["dropped"] == {GONE: 1}
    assert server.reply(b"nobody", [b"x"]) is Delivery.GONE


def test_answers_to_a_client_that_does_not_read_are_bounded_and_counted(
    server: ClientSocket, raw: Any
) -> None:  # H1
    client = raw(server.address)
    client.setsockopt(zmq.RCVHWM, 1)
    client.send(Hello(1).encode())
    identity = receive(server)[0].identity
    assert any(server.reply(identity, [bytes(256 << 10)]) is Delivery.SLOW for _ in range(10_000))
    assert server.counters()["dropped"] == {SLOW: 1}
    raw(server.address).send(Hello(2).encode())
    assert receive(server)[0].frame == Hello(2, 0)


@pytest.fixture
def zap(context: zmq.Context[Any]) -> Iterator[ZapHandler]:
    def allow(domain: str, key: str) -> str:
        return "" if (domain, key) != ("client", keyed.UNKNOWN.public) else "not known"

    zap = ZapHandler(context, allow, lambda error: pytest.fail(repr(error)))
    yield zap
    zap.close()


def with_keys(context: zmq.Context[Any]) -> ClientSocket:
    return ClientSocket(ANY_PORT, context, CurveServer(keyed.SERVER, CLIENT_DOMAIN))


def test_requests_that_were_queued_under_a_replaced_secret_are_dropped(
    context: zmq.Context[Any], zap: ZapHandler
) -> None:
    server, following = with_keys(context), new_keys()
    old = keyed.connect(context, server.address)
    old.send(Hello(1).encode())
    eventually("the socket is readable", server.pollable.has_message)
    server.ignored_key = keyed.KNOWN.public
    server.change_key(following)
    new = keyed.connect(context, server.address, new_keys(), following.public)
    new.send(Hello(2).encode())
    assert [message.frame.request_id for message in collect(lambda: server.drain(9), 1)] == [2]
    for socket in (old, new):
        socket.close(0)
    server.close()


def test_with_keys_every_frame_names_the_key_of_its_own_connection(
    context: zmq.Context[Any], zap: ZapHandler
) -> None:
    server = with_keys(context)
    other = new_keys()
    one = keyed.connect(context, server.address)
    two = keyed.connect(context, server.address, other)
    for number in (1, 3):
        one.send_multipart([Hello(number).encode(), Hello(number + 1).encode()])
        two.send(Hello(number + 10).encode())
    arrived = collect(lambda: server.drain(100), 6)
    assert {(message.frame.request_id, message.principal) for message in arrived} == {
        *((number, keyed.KNOWN.public) for number in (1, 2, 3, 4)),
        *((number, other.public) for number in (11, 13)),
    }
    by_principal = {message.principal: message.identity for message in arrived}
    assert server.reply(by_principal[other.public], [Results(11, 0, 0, b"for two").encode()])
    assert decode_node_frame(two.recv()) == Results(11, 0, 0, b"for two")
    server.close()


def test_a_client_that_copies_the_id_of_another_client_does_not_receive_its_replies(
    server: ClientSocket, raw: Any
) -> None:
    owner = raw(server.address, routing_id=b"id")
    owner.send(Hello(1).encode())
    [asked] = receive(server)
    thief = raw(server.address, routing_id=b"id")
    thief.send(Hello(2).encode())
    later = raw(server.address)
    later.send(Hello(3).encode())
    assert [message.frame for message in receive(server)] == [Hello(3, 0)]
    assert server.reply(asked.identity, [Results(1, 0, 0, b"secret").encode()])
    assert decode_node_frame(owner.recv()) == Results(1, 0, 0, b"secret")


def test_connection_ids_are_not_predictable(context: zmq.Context[Any], raw: Any) -> None:
    seen = set()
    for _ in range(2):
        ctypes.CDLL(None).srand(1)  # as in every new process
        router, address = open_router(context, keyed.ANY_PORT, **keyed.SIZES)
        router.setsockopt(zmq.RCVTIMEO, keyed.WAIT_MS)
        raw(address).send(b"x")
        seen.add(router.recv_multipart()[0])
    assert len(seen) == 2


def test_with_keys_a_client_that_sets_its_own_routing_id_is_refused_with_the_reason(
    context: zmq.Context[Any],
) -> None:
    zap = ZapHandler(context, lambda domain, key: "", lambda error: None)
    server = ClientSocket(keyed.ANY_PORT, context, CurveServer(keyed.SERVER, CLIENT_DOMAIN))
    chooser = keyed.connect(context, server.address, routing_id=b"worker-1")
    chooser.send(Hello(1).encode())
    eventually(
        "the message is received or dropped",
        lambda: server.drain(10) or server.counters()["dropped"],
    )
    answer = decode_node_frame(chooser.recv())
    assert isinstance(answer, Error)
    assert (answer.request_id, answer.code) == (1, "permission_denied")
    assert "set no ZeroMQ routing id" in answer.message
    assert server.counters()["dropped"] == {OWN_ID: 1}
    ordinary = keyed.connect(context, server.address)
    ordinary.send(Hello(2).encode())
    assert [
        message.frame.request_id
        for message in eventually("a message arrives", lambda: server.drain(10))
    ] == [2]
    server.close()
    zap.close()


def test_no_client_can_use_the_id_of_a_forwarded_client(context: zmq.Context[Any]) -> None:
    server = ClientSocket(keyed.ANY_PORT, context)
    with context.socket(zmq.DEALER) as chooser:
        chooser.linger, chooser.routing_id = 0, b"\0forwarded"
        chooser.connect(server.address)
        chooser.send(Hello(1).encode())
        assert eventually(
            "the message is received or dropped",
            lambda: server.drain(10) or server.counters()["dropped"],
        ) == {OWN_ID: 1}
    server.close()


SIZE = 4 * LARGE_REPLY_BYTES  # more than the buffers of two sockets hold


@pytest.fixture(autouse=True)
def always_reviewed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_socket, "REVIEW_EVERY_S", 0.0)


def test_large_replies_count_as_unsent_until_the_client_reads_them_or_disconnects(
    context: zmq.Context[Any], raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    context.setsockopt(zmq.RCVHWM, 1)  # of the client's socket: it reads nothing ahead
    server = ClientSocket("tcp://127.0.0.1:*", context)
    client = raw(server.address)
    client.send(Hello(1, 9).encode())
    (identity, _, _), *_ = eventually("a message arrives", lambda: server.drain(10))
    for number in range(10):
        assert server.reply(identity, [b"small", bytes([number]) * SIZE, b"last"])
    monkeypatch.setattr(
        client_socket, "UNSENT_BYTES_MAX", 1
    )  # the messages that were sent do not count
    assert 5 * SIZE < server.unsent_bytes() < 11 * SIZE
    for number in range(5):
        assert client.recv_multipart() == [b"small", bytes([number]) * SIZE, b"last"]
    eventually("the queue shrinks", lambda: server.unsent_bytes() < 6 * SIZE)
    assert server.unsent_bytes()
    client.close()
    # libzmq detects a disconnected client only while the socket is used, as the loop does.
    eventually("the queue is empty", lambda: not server.drain(1) and not server.unsent_bytes())
    server.close()


def test_a_client_that_reads_no_replies_gets_no_more_while_other_clients_do(
    context: zmq.Context[Any], raw: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Many answers of a medium size fill the memory as well as a few large ones."""
    monkeypatch.setattr(client_socket, "UNSENT_BYTES_MAX", 2 * SIZE)
    context.setsockopt(zmq.RCVHWM, 1)
    server = ClientSocket("tcp://127.0.0.1:*", context)
    idle, reading = raw(server.address), raw(server.address)
    identities = []
    for client in (idle, reading):
        client.send(Hello(1, 9).encode())
        (identity, _, _), *_ = eventually("a message arrives", lambda: server.drain(10))
        identities.append(identity)
    page = bytes(LARGE_REPLY_BYTES // 4)
    delivered = [server.reply(identities[0], [page]) for _ in range(100)]
    # A page can be accepted after a refusal, when earlier pages have moved into the socket buffers.
    assert set(delivered) == {Delivery.SENT, Delivery.SLOW}
    assert delivered.count(Delivery.SENT) * len(page) < 4 * SIZE
    assert server.unsent_bytes() < 3 * SIZE
    for _ in range(20):
        # libzmq can still hold the page that the client has just received.
        eventually("the reply is accepted", lambda: server.reply(identities[1], [page]))
        assert reading.recv_multipart() == [page]
    for _ in range(delivered.count(Delivery.SENT)):
        idle.recv_multipart()
    eventually("the reply is accepted", lambda: server.reply(identities[0], [page]))
    server.close()


CLIENTS = 4
MESSAGES_EACH = 5_000
WINDOW = (
    50  # unanswered at most; libzmq frees a queue of 128 by halves, and no answer may be dropped
)
STALL_MS = 20_000  # the test fails after a pause of this length
BUDGET = 64


class Asking:
    """Sends its messages as fast as the answers allow, on a thread of its own."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self.answered = 0
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        frame = Request(1, 0, b"operations").encode()
        sent = 0
        while self.answered < MESSAGES_EACH:
            while sent < MESSAGES_EACH and sent - self.answered < WINDOW:
                self._socket.send(frame)
                sent += 1
            if not self._socket.poll(STALL_MS):
                return
            while self._socket.poll(0):
                self._socket.recv(zmq.NOBLOCK)
                self.answered += 1


def test_a_burst_of_messages_is_drained_while_answers_are_sent(  # H4
    server: ClientSocket, raw: Any
) -> None:
    clients = [Asking(raw(server.address)) for _ in range(CLIENTS)]
    poller = Poller([server.pollable])
    answer = Results(1, 0, 0, b"results").encode()
    arrived = 0
    while arrived < CLIENTS * MESSAGES_EACH:
        assert poller.wait(STALL_MS / 1000), f"stalled after {arrived} messages"
        for message in server.drain(BUDGET):
            arrived += 1
            assert server.reply(message.identity, [answer])
    for client in clients:
        client.thread.join(STALL_MS / 1000)
    assert [client.answered for client in clients] == [MESSAGES_EACH] * CLIENTS
    assert server.counters()["received"] == CLIENTS * MESSAGES_EACH
    assert not server.drain(BUDGET)

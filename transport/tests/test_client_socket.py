"""The client socket: it receives and sends frames, and no client can block it."""

import random
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
import pytest
import zmq

from metastore.transport import limits
from metastore.transport.client_socket import (
    GONE,
    MALFORMED,
    SLOW,
    ClientMessage,
    ClientSocket,
    Delivery,
)
from metastore.transport.encryption.curve_keys import CLIENT_DOMAIN, CurveServer, new_keys
from metastore.transport.handshakes import ZapHandler
from metastore.transport.protocol.envelope import (
    Error,
    Hello,
    Request,
    Results,
    decode_node_frame,
    encode_hello,
    encode_request_frame,
    encode_results_frame,
)
from metastore.transport.tests import keyed

ANY_PORT = "tcp://127.0.0.1:*"
Eventually = Callable[[Callable[[], Any]], Any]


@pytest.fixture
def server(context: zmq.Context[Any]) -> Iterator[ClientSocket]:
    server = ClientSocket(ANY_PORT, context)
    yield server
    server.close()


def receive(server: ClientSocket, eventually: Eventually) -> list[ClientMessage]:
    return list(eventually(lambda: server.drain(100)))


def test_a_hello_and_a_request_arrive_and_their_answer_returns(
    server: ClientSocket, raw: Any, eventually: Eventually
) -> None:
    client = raw(server.address)
    client.send_multipart([encode_hello(1, 9), encode_request_frame(2, 0, b"operations")])
    arrived = receive(server, eventually)
    assert [message.frame for message in arrived] == [Hello(1, 9), Request(2, 0, b"operations")]
    answers = [encode_results_frame(2, b"results"), encode_results_frame(3, b"more")]
    assert server.reply(arrived[0].identity, answers)
    assert [decode_node_frame(f) for f in client.recv_multipart()] == [
        Results(2, b"results"),
        Results(3, b"more"),
    ]
    assert server.counters() == {"received": 2, "replied": 2, "dropped": {}}


def test_a_drain_counts_frames_against_its_budget(
    server: ClientSocket, raw: Any, eventually: Eventually
) -> None:
    client = raw(server.address)
    for number in range(4):
        client.send_multipart([encode_request_frame(number, 0, b"x")] * 3)
    arrived: list[ClientMessage] = []
    while len(arrived) < 12:
        batch = server.drain(4)
        assert len(batch) <= 6
        arrived += batch


def test_a_drain_stops_at_its_byte_limit(
    server: ClientSocket, raw: Any, eventually: Eventually, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CLIENT_DRAIN_BYTES_MAX", 10)
    client = raw(server.address)
    for number in range(3):
        client.send(encode_request_frame(number, 0, bytes(10)))
    for _ in range(3):
        assert len(receive(server, eventually)) == 1


@pytest.mark.parametrize(
    ("frame", "request_id", "code"),
    [
        (b"", 0, "invalid"),
        (random.Random(1).randbytes(50), 0, "invalid"),
        (b"\x91" * 3000, 0, "invalid"),
        (b"\xdd\xff\xff\xff\xff", 0, "invalid"),
        (msgpack.packb([1, 2, 5, 0, "text"]), 5, "invalid"),
        (msgpack.packb([9, 2, 5, 0, b"bytes"]), 5, "wrong_version"),
    ],
)
def test_a_malformed_frame_is_answered_with_an_error_and_the_next_frame_is_processed(
    frame: bytes, request_id: int, code: str, server: ClientSocket, raw: Any, eventually: Eventually
) -> None:
    client = raw(server.address)
    client.send_multipart([frame, encode_request_frame(6, 0, b"good")])
    assert [message.frame for message in receive(server, eventually)] == [Request(6, 0, b"good")]
    answer = decode_node_frame(client.recv())
    assert isinstance(answer, Error)
    assert (answer.request_id, answer.code) == (request_id, code)
    assert server.counters()["dropped"] == {MALFORMED: 1}


def test_a_message_of_too_many_frames_is_refused_whole(
    server: ClientSocket, raw: Any, eventually: Eventually
) -> None:
    client = raw(server.address)
    frame = encode_request_frame(1, 0, b"x")
    client.send_multipart([frame] * (limits.CLIENT_FRAMES_MAX + 1))
    client.send(frame)
    assert len(receive(server, eventually)) == 1
    assert isinstance(decode_node_frame(client.recv()), Error)


def test_an_answer_to_a_client_that_left_is_dropped_and_counted(
    server: ClientSocket, raw: Any, eventually: Eventually
) -> None:
    client = raw(server.address)
    client.send(encode_hello(1))
    identity = receive(server, eventually)[0].identity
    client.close(0)
    eventually(lambda: not server.reply(identity, [b"x"]))
    assert server.counters()["dropped"] == {GONE: 1}
    assert server.reply(b"nobody", [b"x"]) is Delivery.GONE


def test_answers_to_a_client_that_does_not_read_are_bounded_and_counted(
    server: ClientSocket, raw: Any, eventually: Eventually
) -> None:  # H1
    client = raw(server.address)
    client.setsockopt(zmq.RCVHWM, 1)
    client.send(encode_hello(1))
    identity = receive(server, eventually)[0].identity
    eventually(lambda: server.reply(identity, [bytes(256 << 10)]) is Delivery.SLOW)
    assert server.counters()["dropped"] == {SLOW: 1}
    raw(server.address).send(encode_hello(2))
    assert receive(server, eventually)[0].frame == Hello(2, 0)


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
    context: zmq.Context[Any], zap: ZapHandler, collect: Any, eventually: Eventually
) -> None:
    server, following = with_keys(context), new_keys()
    old = keyed.connect(context, server.address)
    old.send(encode_hello(1))
    eventually(server.pollable.has_message)
    server.ignored_key = keyed.KNOWN.public
    server.change_key(following)
    new = keyed.connect(context, server.address, new_keys(), following.public)
    new.send(encode_hello(2))
    assert [message.frame.request_id for message in collect(lambda: server.drain(9), 1)] == [2]
    for socket in (old, new):
        socket.close(0)
    server.close()


def test_with_keys_every_frame_names_the_key_of_its_own_connection(
    context: zmq.Context[Any], zap: ZapHandler, collect: Any
) -> None:
    server = with_keys(context)
    other = new_keys()
    one = keyed.connect(context, server.address)
    two = keyed.connect(context, server.address, other)
    for number in (1, 3):
        one.send_multipart([encode_hello(number), encode_hello(number + 1)])
        two.send(encode_hello(number + 10))
    arrived = collect(lambda: server.drain(100), 6)
    assert {(message.frame.request_id, message.user) for message in arrived} == {
        *((number, keyed.KNOWN.public) for number in (1, 2, 3, 4)),
        *((number, other.public) for number in (11, 13)),
    }
    by_user = {message.user: message.identity for message in arrived}
    assert server.reply(by_user[other.public], [encode_results_frame(11, b"for two")])
    assert decode_node_frame(two.recv()) == Results(11, b"for two")
    server.close()


def test_a_client_that_copies_the_id_of_another_client_does_not_receive_its_replies(
    server: ClientSocket, raw: Any, eventually: Eventually
) -> None:
    owner = raw(server.address, routing_id=b"id")
    owner.send(encode_hello(1))
    [asked] = receive(server, eventually)
    thief = raw(server.address, routing_id=b"id")
    thief.send(encode_hello(2))
    later = raw(server.address)
    later.send(encode_hello(3))
    assert [message.frame for message in receive(server, eventually)] == [Hello(3, 0)]
    assert server.reply(asked.identity, [encode_results_frame(1, b"secret")])
    assert decode_node_frame(owner.recv()) == Results(1, b"secret")

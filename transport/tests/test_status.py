"""The status socket answers every request, and continues to do so after invalid ones."""

import random
import socket as tcp
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport import limits
from metastore.transport.encryption.curve_keys import STATUS_DOMAIN, CurveServer
from metastore.transport.status_socket import UNKNOWN_KEY, Refusal, StatusServer, UnknownMethod
from metastore.transport.tests import keyed
from metastore.transport.zap import ZapHandler

ANSWER = {"node_id": 1, "term": 7}


def answer(method: str) -> dict[str, Any]:
    if method == "broken":
        raise RuntimeError("the rest of the node is ill")
    if method == "unpackable":
        return {"x": object()}
    if method != "raft_status":
        raise UnknownMethod(method)
    return ANSWER


def fail(error: BaseException) -> None:
    pytest.fail(repr(error))


@pytest.fixture
def server(context: zmq.Context[Any]) -> Iterator[StatusServer]:
    server = StatusServer("tcp://127.0.0.1:*", answer, context, fail)
    yield server
    server.close()


def ask(raw: Any, server: StatusServer, *frames: bytes) -> Any:
    socket = raw(server.address, zmq.REQ)
    socket.send_multipart(frames)
    return msgpack.unpackb(socket.recv())


def method(name: Any) -> bytes:
    return bytes(msgpack.packb({"method": name}))


def test_a_request_gets_its_answer(server: StatusServer, raw: Any) -> None:
    assert ask(raw, server, method("raft_status")) == ANSWER


@pytest.mark.parametrize(
    "frames",
    [
        [b""],
        [b"\xc1"],
        [b'{"method": "raft_status"}'],
        [random.Random(1).randbytes(100)],
        [b"\x91" * 3000],
        [b"\xdf\xff\xff\xff\xff"],
        [method("raft_status"), b"a second frame"],
        [method(5)],
        [method(b"raft_status")],
        [msgpack.packb(["raft_status"])],
        [msgpack.packb([["method", "raft_status"]])],
        [msgpack.packb({"method": "raft_status", "more": 1})],
        [b"\x82" + (msgpack.packb("method") + msgpack.packb("raft_status")) * 2],
        [b"\x81" + msgpack.packb([1]) + msgpack.packb(1)],
    ],
)
def test_a_malformed_request_gets_an_error_and_the_next_one_its_answer(
    frames: list[bytes], server: StatusServer, raw: Any
) -> None:
    reply = ask(raw, server, *frames)
    assert reply["error"]["code"] == "malformed"
    assert 'msgpack map such as {"method": "raft_status"}' in reply["error"]["message"]
    assert ask(raw, server, method("raft_status")) == ANSWER


@pytest.mark.parametrize(
    ("name", "code"),
    [("no_such", "unknown_method"), ("broken", "internal"), ("unpackable", "internal")],
)
def test_an_unknown_method_or_an_internal_error_gets_an_error_reply(
    name: str, code: str, server: StatusServer, raw: Any
) -> None:
    assert ask(raw, server, method(name))["error"]["code"] == code
    assert ask(raw, server, method("raft_status")) == ANSWER


def test_a_socket_that_correlates_its_requests_gets_its_answer(
    server: StatusServer, raw: Any
) -> None:
    socket = raw(server.address, zmq.REQ)
    socket.setsockopt(zmq.REQ_CORRELATE, 1)
    socket.send(method("raft_status"))
    assert msgpack.unpackb(socket.recv()) == ANSWER


def test_a_request_without_an_empty_delimiter_frame_is_answered_without_one(
    server: StatusServer, raw: Any
) -> None:
    dealer = raw(server.address)
    dealer.send(method("raft_status"))
    assert [msgpack.unpackb(frame) for frame in dealer.recv_multipart()] == [ANSWER]


def test_clients_that_disconnect_before_the_reply_do_not_stop_the_status_socket(
    server: StatusServer, raw: Any
) -> None:
    with zmq.Context() as own:  # ends when the requests have been sent
        for _ in range(20):
            socket = own.socket(zmq.DEALER)
            socket.connect(server.address)
            for _ in range(5):
                socket.send(method("raft_status"))
            socket.close(keyed.WAIT_MS)
    assert ask(raw, server, method("raft_status")) == ANSWER


def test_random_bytes_and_oversized_requests_do_not_stop_the_status_socket(
    server: StatusServer, raw: Any
) -> None:
    host, port = server.address.removeprefix("tcp://").split(":")
    with tcp.create_connection((host, int(port))) as connection:
        connection.sendall(random.Random(1).randbytes(4096))
    giant = raw(server.address, zmq.REQ)
    giant.send(bytes(limits.STATUS_REQUEST_BYTES_MAX + 1))
    assert ask(raw, server, method("raft_status")) == ANSWER


def test_a_revoked_key_gets_permission_denied_on_its_open_connection(
    context: zmq.Context[Any],
) -> None:
    zap = ZapHandler(context, lambda domain, key: "", fail)
    curve = CurveServer(keyed.SERVER, STATUS_DOMAIN)
    refusals: dict[str, Refusal] = {}
    server = StatusServer("tcp://127.0.0.1:*", answer, context, fail, curve, refusals.get)
    client = keyed.connect(context, server.address)
    heard = []
    for _ in range(2):
        client.send_multipart([b"", method("raft_status")])
        heard.append(msgpack.unpackb(client.recv_multipart()[-1]))
        refusals[keyed.KNOWN.public] = UNKNOWN_KEY
    assert heard[0] == ANSWER
    assert heard[1]["error"]["code"] == "permission_denied"
    server.close()
    zap.close()


def test_with_keys_only_an_allowed_key_gets_an_answer(context: zmq.Context[Any]) -> None:
    asked: list[str] = []

    def allow(domain: str, key: str) -> str:
        asked.append(domain)
        return "" if key == keyed.KNOWN.public else "not known"

    zap = ZapHandler(context, allow, fail)
    curve = CurveServer(keyed.SERVER, STATUS_DOMAIN)
    server = StatusServer("tcp://127.0.0.1:*", answer, context, fail, curve)
    stranger = keyed.connect(context, server.address, keyed.UNKNOWN)
    keyed.try_to_send(stranger, b"", method("raft_status"))
    plain = keyed.connect(context, server.address, None)
    keyed.try_to_send(plain, b"", method("raft_status"))
    eventually("the stranger is refused", lambda: zap.counters() or stranger.poll(0))
    known = keyed.connect(context, server.address)
    known.send_multipart([b"", method("raft_status")])
    assert msgpack.unpackb(known.recv_multipart()[-1]) == ANSWER
    assert (set(asked), stranger.poll(0), plain.poll(0)) == ({"status"}, 0, 0)
    server.close()
    zap.close()

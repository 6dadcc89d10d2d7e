"""A node counts the bytes of unsent replies, and stops sending to clients that read none."""

from collections.abc import Callable
from typing import Any

import pytest
import zmq

from metastore.transport import client_socket
from metastore.transport.client_socket import ClientSocket, Delivery
from metastore.transport.limits import LARGE_ANSWER_BYTES
from metastore.transport.protocol.envelope import encode_hello

SIZE = 4 * LARGE_ANSWER_BYTES  # more than the buffers of two sockets hold
Eventually = Callable[[Callable[[], Any]], Any]


@pytest.fixture(autouse=True)
def always_reviewed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_socket, "REVIEW_EVERY_S", 0.0)


def test_large_replies_count_as_unsent_until_the_client_reads_them_or_disconnects(
    context: zmq.Context[Any],
    raw: Any,
    eventually: Eventually,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    context.setsockopt(zmq.RCVHWM, 1)  # of the client's socket: it reads nothing ahead
    server = ClientSocket("tcp://127.0.0.1:*", context)
    client = raw(server.address)
    client.send(encode_hello(1, 9))
    (identity, _, _), *_ = eventually(lambda: server.drain(10))
    for number in range(10):
        assert server.reply(identity, [b"small", bytes([number]) * SIZE, b"last"])
    monkeypatch.setattr(
        client_socket, "UNSENT_BYTES_MAX", 1
    )  # the messages that were sent do not count
    assert 5 * SIZE < server.unsent_bytes() < 11 * SIZE
    for number in range(5):
        assert client.recv_multipart() == [b"small", bytes([number]) * SIZE, b"last"]
    eventually(lambda: server.unsent_bytes() < 6 * SIZE)
    assert server.unsent_bytes()
    client.close()
    # libzmq detects a disconnected client only while the socket is used, as the loop does.
    eventually(lambda: not server.drain(1) and not server.unsent_bytes())
    server.close()


def test_a_client_that_reads_no_replies_gets_no_more_while_other_clients_do(
    context: zmq.Context[Any],
    raw: Any,
    eventually: Eventually,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Many answers of a medium size fill the memory as well as a few large ones."""
    monkeypatch.setattr(client_socket, "UNSENT_BYTES_MAX", 2 * SIZE)
    context.setsockopt(zmq.RCVHWM, 1)
    server = ClientSocket("tcp://127.0.0.1:*", context)
    idle, reading = raw(server.address), raw(server.address)
    identities = []
    for client in (idle, reading):
        client.send(encode_hello(1, 9))
        (identity, _, _), *_ = eventually(lambda: server.drain(10))
        identities.append(identity)
    page = bytes(LARGE_ANSWER_BYTES // 4)
    delivered = [server.reply(identities[0], [page]) for _ in range(100)]
    assert delivered[-1] is Delivery.SLOW
    assert server.unsent_bytes() < 3 * SIZE
    for _ in range(20):
        # libzmq can still hold the page that the client has just received.
        eventually(lambda: server.reply(identities[1], [page]))
        assert reading.recv_multipart() == [page]
    for _ in range(delivered.count(Delivery.SENT)):
        idle.recv_multipart()
    eventually(lambda: server.reply(identities[0], [page]))
    server.close()

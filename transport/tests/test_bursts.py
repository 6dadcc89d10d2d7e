"""A burst of messages to one listening socket while it sends: the server receives all of them.

libzmq's file descriptor signals new messages only once, even if some of them are still waiting
(pyzmq#1203). The poller therefore asks the socket itself after each use.
"""

import threading
from collections.abc import Iterator
from typing import Any

import pytest
import zmq

from metastore.transport.client_socket import ClientSocket
from metastore.transport.poller import Poller
from metastore.transport.protocol.envelope import encode_request_frame, encode_results_frame

ANY_PORT = "tcp://127.0.0.1:*"
CLIENTS = 4
MESSAGES_EACH = 25_000
WINDOW = (
    50  # unanswered at most; libzmq frees a queue of 128 by halves, and no answer may be dropped
)
STALL_MS = 20_000  # the test fails after a pause of this length
BUDGET = 64


@pytest.fixture
def server(context: zmq.Context[Any]) -> Iterator[ClientSocket]:
    server = ClientSocket(ANY_PORT, context)
    yield server
    server.close()


class Asking:
    """Sends its messages as fast as the answers allow, on a thread of its own."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self.answered = 0
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        frame = encode_request_frame(1, 0, b"operations")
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


def test_a_hundred_thousand_messages_are_drained_while_answers_are_sent(  # H4
    server: ClientSocket, raw: Any
) -> None:
    clients = [Asking(raw(server.address)) for _ in range(CLIENTS)]
    poller = Poller([server.pollable])
    answer = encode_results_frame(1, b"results")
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

"""The blocking client assigns replies to requests, and does not trust the other side."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
import zmq

from metastore.transport.errors import Malformed
from metastore.transport.protocol.envelope import Error, ErrorCode, Hello
from metastore.transport.request_client import RequestClient, connect_to_node
from metastore.transport.tests.helpers import DEADLINE_S


class Connected(NamedTuple):
    """A client whose requests 1 and 2 wait for their replies."""

    client: RequestClient
    router: Any
    identity: bytes

    def reply(self, *frames: bytes) -> None:
        self.router.send_multipart([self.identity, *frames])


@pytest.fixture
def connected() -> Iterator[Connected]:
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        port = router.bind_to_random_port("tcp://127.0.0.1")
        socket = context.socket(zmq.DEALER)
        socket.linger = 0
        with RequestClient(socket, zmq.EVENT_HANDSHAKE_FAILED_AUTH) as client:
            socket.connect(f"tcp://127.0.0.1:{port}")
            assert [client.send(Hello), client.send(Hello)] == [1, 2]
            yield Connected(client, router, router.recv_multipart()[0])


def refusal(request_id: int) -> bytes:
    return Error(request_id, ErrorCode.INVALID, f"request {request_id}").encode()


def message_of(reply: object) -> str:
    assert isinstance(reply, Error)
    return reply.message


def test_a_reply_that_arrives_before_its_turn_is_kept(connected: Connected) -> None:
    connected.reply(refusal(2), refusal(1))
    assert message_of(connected.client.receive(1, DEADLINE_S)) == "request 1"
    assert message_of(connected.client.receive(2, 0.0)) == "request 2"


def test_replies_to_requests_that_were_never_sent_are_not_stored(connected: Connected) -> None:
    connected.reply(*map(refusal, range(100, 200)), refusal(1))
    connected.client.receive(1, DEADLINE_S)
    assert connected.client._replies == {2: None}


def test_the_frames_after_a_malformed_one_are_still_received(connected: Connected) -> None:
    connected.reply(b"nonsense", refusal(1))
    with pytest.raises(Malformed):
        connected.client.receive(1, DEADLINE_S)
    assert message_of(connected.client.receive(1, 0.0)) == "request 1"


def test_a_greeting_skips_malformed_frames(connected: Connected) -> None:
    connected.reply(b"nonsense", refusal(3))
    assert message_of(connected.client.greet(7, DEADLINE_S)) == "request 3"


@pytest.mark.extended
def test_a_request_ends_when_the_node_closes_the_connection() -> None:
    """A new node closes its sockets when it has its place in a cluster, and opens them again."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        port = router.bind_to_random_port("tcp://127.0.0.1")

        def wait(poller: zmq.Poller, seconds: float) -> bool:
            if dict(poller.sockets)[client._socket] == zmq.POLLIN:
                router.recv_multipart()
                router.close(0)
            assert poller.poll(int(seconds * 1000)), "the client waited for the time limit"
            return True

        with connect_to_node(context, f"tcp://127.0.0.1:{port}", None, wait) as client:
            assert client.greet(7, DEADLINE_S) is None
            assert router.closed


def test_a_request_client_closes_its_socket_on_exit() -> None:
    with zmq.Context() as context:
        with connect_to_node(context, "tcp://127.0.0.1:1", None) as client:
            assert client.greet(7, 0.0) is None
        assert client._socket.closed

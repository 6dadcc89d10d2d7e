"""The poller misses no message, although it checks only the sockets that were used."""

import math
import os
import select
from typing import Any

import pytest
import zmq

from metastore.testing.waiting import eventually
from metastore.transport.client_socket import ClientSocket
from metastore.transport.poller import PolledSocket, Poller
from metastore.transport.protocol.envelope import Hello
from metastore.transport.sockets import inproc_address, receive

type Pair = tuple[PolledSocket, Any]


class CountingSocket(zmq.Socket[bytes]):
    checks = 0  # of the state of the socket; each costs two system calls

    def getsockopt(self, option: int) -> Any:
        self.checks += option == zmq.EVENTS
        return super().getsockopt(option)


def open_pair(context: zmq.Context[Any]) -> Pair:
    """Within a process, a message has arrived when it is sent. Both queues are short."""
    address = inproc_address("pair")
    near, far = context.socket(zmq.PAIR, socket_class=CountingSocket), context.socket(zmq.PAIR)
    near.hwm = far.hwm = 2
    far.bind(address)
    near.connect(address)
    return PolledSocket(near), far


@pytest.fixture
def pair(context: zmq.Context[Any]) -> Pair:
    return open_pair(context)


def is_signalled(polled: PolledSocket) -> bool:
    poll = select.poll()
    poll.register(polled.descriptor, select.POLLIN)
    return bool(poll.poll(0))


def test_a_wait_returns_only_the_sources_with_input(context: zmq.Context[Any]) -> None:
    (one, to_one), (two, _to_two) = open_pair(context), open_pair(context)
    wake, waker = os.pipe()
    poller = Poller([one, two, wake])
    assert poller.wait(0.001) == poller.wait(-1.0) == []
    to_one.send(b"a")
    assert poller.wait(math.inf) == [one]
    assert list(one.receive_all(receive)) == [[b"a"]]
    os.write(waker, b"1")
    assert poller.wait(math.inf) == [wake]
    os.close(wake)
    os.close(waker)


def test_messages_that_a_receiver_has_left_end_the_next_wait(pair: Pair) -> None:
    polled, far = pair
    poller = Poller([polled])
    assert poller.wait(0) == []
    for number in range(3):
        far.send(b"%d" % number)
    for number in range(3):
        assert poller.wait(0) == [polled]
        assert next(polled.receive_all(receive)) == [b"%d" % number]
        assert not is_signalled(polled)
    assert poller.wait(0) == []


def test_a_message_that_was_only_noticed_ends_every_wait(pair: Pair) -> None:
    polled, far = pair
    poller = Poller([polled])
    assert poller.wait(0) == []
    far.send(b"a")
    assert polled.has_message()
    assert poller.wait(0) == poller.wait(0) == [polled]


def test_a_send_that_consumes_the_signal_of_a_message_does_not_hide_it(pair: Pair) -> None:
    polled, far = pair
    poller = Poller([polled])
    assert poller.wait(0) == []
    far.send(b"a")

    def send_consumes_signal() -> bool:
        polled.send([b"b"])  # consumes signals at most once per millisecond
        far.recv()
        return not is_signalled(polled)

    eventually("a send consumes the signal", send_consumes_signal)
    assert poller.wait(0) == [polled]


def test_a_reply_that_consumes_the_signal_of_a_request_does_not_hide_it(
    context: zmq.Context[Any], raw: Any
) -> None:
    server = ClientSocket("tcp://127.0.0.1:*", context)
    poller, client = Poller([server.pollable]), raw(server.address)
    client.send(Hello(1).encode())
    (first,) = eventually("a message arrives", lambda: server.drain(10))
    eventually("the poller is idle", lambda: not poller.wait(0) or server.drain(10))
    client.send(Hello(2).encode())
    eventually("the socket is readable", lambda: is_signalled(server.pollable))
    eventually(
        "a send consumes the signal",
        lambda: server.reply(first.identity, [b"a"]) and not is_signalled(server.pollable),
    )
    assert poller.wait(0) == [server.pollable]
    server.close()


def test_a_wait_ends_when_a_full_socket_has_room_again(pair: Pair) -> None:
    polled, far = pair
    poller = Poller([polled])
    for _ in range(4):
        polled.send([b"a"])
    with pytest.raises(zmq.Again):
        polled.send([b"a"])
    polled.awaits_capacity = True
    assert poller.wait(0) == []
    for _ in range(4):
        far.recv()
    assert not polled.has_message()  # consumes the signal
    assert poller.wait(0) == [polled]


def test_a_request_costs_two_checks_and_idle_sockets_cost_none(context: zmq.Context[Any]) -> None:
    """The budget of ZeroMQ calls per turn. zmq.Poller would check each socket twice per wait."""
    pairs = [open_pair(context) for _ in range(5)]
    sockets: list[Any] = [polled.socket for polled, _ in pairs]
    poller = Poller([polled for polled, _ in pairs])
    assert poller.wait(0) == []
    polled, far = pairs[0]
    before = [socket.checks for socket in sockets]
    far.send(b"request")
    assert poller.wait(0) == [polled]
    assert list(polled.receive_all(receive)) == [[b"request"]]
    assert poller.wait(0) == []
    polled.send([b"reply"])
    assert poller.wait(0) == poller.wait(0) == []
    counts = [socket.checks - old for socket, old in zip(sockets, before, strict=True)]
    assert counts == [2, 0, 0, 0, 0]

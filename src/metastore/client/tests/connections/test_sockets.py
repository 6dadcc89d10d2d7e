"""The real sockets of a client."""

import signal
import sys
from contextlib import suppress

import pytest
import zmq

from metastore.client.connections.sockets import SocketChannel, SocketPoll

WAIT_S = 20.0
FRAME = bytes(16_384)
INTERRUPTS = 30


def test_a_wait_ends_when_a_full_channel_accepts_messages_again() -> None:
    with zmq.Context() as context, context.socket(zmq.ROUTER) as node:
        node.linger, node.rcvtimeo, node.rcvhwm = 0, int(WAIT_S * 1000), 1
        port = node.bind_to_random_port("tcp://127.0.0.1")
        channel, poll = SocketChannel(context, f"tcp://127.0.0.1:{port}", None), SocketPoll()
        try:
            poll.watch([channel])
            sent = 0
            while channel.send([FRAME]):
                sent += 1
            for _ in range(sent):
                node.recv_multipart()
            # These calls consume all signals, also the one that reports the free room.
            assert channel.receive_or_none() is None
            assert not channel.check_broken()
            assert poll.wait(0) == [channel]
            assert channel.send([FRAME])
        finally:
            channel.close(0)
            poll.close()


def test_an_interrupt_during_a_receive_reaches_the_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """A signal cannot be aimed at a line of C, so the test sends many."""
    discarded: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", discarded.append)
    former_handler = signal.signal(signal.SIGVTALRM, signal.default_int_handler)
    with zmq.Context() as context, context.socket(zmq.ROUTER) as node:
        node.linger, node.rcvtimeo = 0, int(WAIT_S * 1000)
        port = node.bind_to_random_port("tcp://127.0.0.1")
        channel = SocketChannel(context, f"tcp://127.0.0.1:{port}", None)
        try:
            channel.send([b"hello"])
            client_id, _ = node.recv_multipart()
            for _ in range(INTERRUPTS):
                node.send_multipart([client_id, *[b"reply"] * 5000])
                assert channel.socket.poll(WAIT_S * 1000)
                with suppress(KeyboardInterrupt):
                    signal.setitimer(signal.ITIMER_VIRTUAL, 0.0001)
                    channel.receive_or_none()
                    signal.setitimer(signal.ITIMER_VIRTUAL, 0)
                while channel.socket.poll(0):
                    channel.socket.recv_multipart()
        finally:
            signal.signal(signal.SIGVTALRM, former_handler)
            channel.close(0)
    assert not discarded

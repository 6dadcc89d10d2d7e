"""The real sockets of a client."""

import zmq

from metastore.client.connections.sockets import SocketChannel, SocketPoll

WAIT_S = 20.0
FRAME = bytes(16_384)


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

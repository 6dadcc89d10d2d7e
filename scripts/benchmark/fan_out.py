"""Measures watches: one client writes, and many watchers of the same prefix receive the events.

All watchers use the same follower, each with its own connection. One thread reads all connections,
and counts the events until every watcher has received the last one.
"""

import time
from collections.abc import Sequence

import zmq
from benchmark import load

from metastore.transport.protocol import envelope

WATCHERS = 100
CREDIT = 64  # frames that the node may send before the watcher returns credit


class Watcher:
    """One watch. Counts the received events and returns credit to the node."""

    def __init__(self, context: load.Context, endpoint: str) -> None:
        self.socket = load.connect(context, endpoint)
        self.socket.send(envelope.WatchRequest(1, b"bench/", b"bench0", 0, 0, CREDIT).encode())
        self.events_count = 0
        self.revision = 0
        self._due_credit = 0

    def receive(self) -> None:
        for data in self.socket.recv_multipart():
            frame = envelope.decode_node_frame(data)
            self.revision = getattr(frame, "revision", self.revision)
            if isinstance(frame, envelope.Events):
                self.events_count += len(envelope.decode_event_list(frame.events))
                self._due_credit += 1
        if self._due_credit >= CREDIT // 2:
            self.socket.send(envelope.Credit(1, self._due_credit).encode())
            self._due_credit = 0


def run(endpoints: Sequence[str], seconds: float) -> float:
    """Writes batches of puts at full speed. Returns the events per second of all watchers."""
    leader = load.wait_for_leader(endpoints, 10)
    follower = next(endpoint for endpoint in endpoints if endpoint != leader)
    context: load.Context = zmq.Context()
    watchers = [Watcher(context, follower) for _ in range(WATCHERS)]
    poller = zmq.Poller()
    by_socket = {watcher.socket: watcher for watcher in watchers}
    for watcher in watchers:
        poller.register(watcher.socket, zmq.POLLIN)
    writer = load.Connection(context, leader, "put")
    try:
        while not all(watcher.revision for watcher in watchers):
            _receive(poller, by_socket)
        poller.register(writer.socket, zmq.POLLIN)
        started = time.monotonic()
        writer.send(16)
        unanswered = 16
        while time.monotonic() - started < seconds:
            if writer.socket in _receive(poller, by_socket):
                count = writer.receive()
                writer.send(count)
        while unanswered:
            if writer.socket in _receive(poller, by_socket):
                unanswered -= writer.receive()
        last = max(watcher.revision for watcher in watchers)
        while any(watcher.revision < last for watcher in watchers):
            _receive(poller, by_socket)
        elapsed = time.monotonic() - started
        return sum(watcher.events_count for watcher in watchers) / elapsed
    finally:
        for socket in (*by_socket, writer.socket):
            socket.close(0)
        context.term()


def _receive(
    poller: zmq.Poller, by_socket: dict[zmq.Socket[bytes], Watcher]
) -> set[zmq.Socket[bytes]]:
    ready = {socket for socket, _ in poller.poll(10_000)}
    if not ready:
        raise RuntimeError("neither events nor replies for 10 seconds")
    for socket in ready & by_socket.keys():
        by_socket[socket].receive()
    return ready

"""The load generator for MetaStore: many client connections in one thread, like h2load for etcd.

Each connection has its own DEALER and keeps `in_flight` requests in flight. The requests that a
connection sends at the same time are in one message, but each request gets its own reply. The
writes belong to no session, because etcd also has no sessions.
"""

import time
from collections.abc import Callable, Sequence

import zmq

from metastore.transport.poller import PolledSocket, Poller
from metastore.transport.protocol import envelope, schema
from metastore.transport.sockets import receive

VALUE_BYTES = 128
VALUE = b"v" * VALUE_BYTES
KEYS = 10_000
BATCH = 100  # puts of one request
RANGE = 1_000  # keys of one range

Context = zmq.Context["zmq.Socket[bytes]"]


def connect(context: Context, endpoint: str) -> zmq.Socket[bytes]:
    socket = context.socket(zmq.DEALER)
    socket.linger = 0
    socket.connect(endpoint)
    return socket


def key_of(number: int) -> bytes:
    return b"bench/key-%06d" % (number % KEYS)


def _put(number: int, value: bytes) -> bytes:
    return schema.encode_request((schema.put(key_of(number), value),))


def _batch(number: int, _: bytes) -> bytes:
    return schema.encode_request([schema.put(key_of(number + n), VALUE) for n in range(BATCH)])


def _get(number: int, _: bytes) -> bytes:
    return schema.encode_request((schema.range_(key_of(number)),))


def _range(number: int, _: bytes) -> bytes:
    return schema.encode_request((schema.range_(key_of(0), b"bench/l", limit=RANGE),))


def _mixed(number: int, _: bytes) -> bytes:
    """One put in ten requests. Its value is empty, as in h2.py."""
    if number % 10:
        return _get(number, b"")
    return _put(number, b"")


REQUESTS: dict[str, Callable[[int, bytes], bytes]] = {
    "put": _put,
    "batch": _batch,
    "get": _get,
    "range": _range,
    "mixed": _mixed,
}


class Connection:
    """One client, which sends a new request for every reply."""

    def __init__(self, context: Context, endpoint: str, kind: str, value: bytes = VALUE) -> None:
        self.socket = connect(context, endpoint)
        self.polled = PolledSocket(self.socket)
        self._request = REQUESTS[kind]
        self._value = value
        self._next = id(self) % KEYS

    def send(self, count: int) -> None:
        frames = []
        for _ in range(count):
            self._next = (self._next + 7919) % KEYS
            request = self._request(self._next, self._value)
            frames.append(
                envelope.Request(self._next, envelope.ReadLevel.LINEARIZABLE, request).encode()
            )
        self.polled.send(frames)

    def receive(self) -> int:
        """Returns the number of received replies. Raises RuntimeError if a request was refused."""
        try:
            replies = receive(self.socket)
        except zmq.Again:
            return 0
        for reply in replies:
            frame = envelope.decode_node_frame(reply)
            if isinstance(frame, envelope.Error):
                raise RuntimeError(f"the node refused: {frame.code}: {frame.message}")
        return len(replies)


def run(
    endpoints: Sequence[str],
    kind: str,
    clients: int,
    in_flight: int,
    seconds: float,
    value_bytes: int = VALUE_BYTES,
) -> float:
    """Sends requests to the leader. Returns the requests per second."""
    leader = wait_for_leader(endpoints, 10)
    context: Context = zmq.Context()
    connections: dict[object, Connection] = {}
    try:
        for _ in range(clients):
            connection = Connection(context, leader, kind, b"v" * value_bytes)
            connections[connection.polled] = connection
        poller = Poller(connection.polled for connection in connections.values())
        started = time.monotonic()
        for connection in connections.values():
            connection.send(in_flight)
        done = 0
        while (now := time.monotonic()) - started < seconds:
            ready = poller.wait(10.0)
            if not ready:
                raise RuntimeError("no reply for 10 seconds")
            for source in ready:
                connection = connections[source]
                if count := connection.receive():
                    done += count
                    connection.send(count)
        return done / (now - started)
    finally:
        for connection in connections.values():
            connection.socket.close(0)
        context.term()


def fill(endpoints: Sequence[str], count: int, key: Callable[[int], bytes] = key_of) -> None:
    """Writes `count` keys in order, in requests of BATCH puts. A few requests are in flight."""
    leader = wait_for_leader(endpoints, 10)
    context: Context = zmq.Context()
    socket = connect(context, leader)
    try:
        sent = answered = 0
        requests = -(-count // BATCH)
        while answered < requests:
            while sent < requests and sent - answered < 32:
                numbers = range(sent * BATCH, min(count, (sent + 1) * BATCH))
                request = schema.encode_request([schema.put(key(n), VALUE) for n in numbers])
                socket.send(
                    envelope.Request(sent, envelope.ReadLevel.LINEARIZABLE, request).encode()
                )
                sent += 1
            for reply in socket.recv_multipart():
                frame = envelope.decode_node_frame(reply)
                if not isinstance(frame, envelope.Results):
                    raise RuntimeError(f"the node refused: {frame}")
                answered += 1
    finally:
        socket.close(0)
        context.term()


def wait_for_leader(endpoints: Sequence[str], timeout_s: float) -> str:
    """Waits for a leader, and returns its client endpoint."""
    deadline = time.monotonic() + timeout_s
    context: Context = zmq.Context()
    try:
        while time.monotonic() < deadline:
            for endpoint in endpoints:
                welcome = _hello(context, endpoint)
                if welcome is not None and welcome.leader_id:
                    return next(m.client for m in welcome.members if m.node_id == welcome.leader_id)
            time.sleep(0.1)
    finally:
        context.term()
    raise RuntimeError("MetaStore found no leader in time; see the logs of its nodes")


def _hello(context: Context, endpoint: str) -> envelope.Welcome | None:
    with connect(context, endpoint) as socket:
        socket.send(envelope.Hello(1).encode())
        if not socket.poll(1000):
            return None
        frame = envelope.decode_node_frame(socket.recv())
        return frame if isinstance(frame, envelope.Welcome) else None

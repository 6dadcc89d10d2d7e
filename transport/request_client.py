"""A blocking connection to the client socket of one node, for short exchanges.

The registration of a node, the offline tools and the download of a backup use this module. Unlike
the client library, it never fails over to another node and never retries a request. Any process may
answer at an address, so the replies are not trusted.
"""

import itertools
import struct
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import zmq

from metastore.transport.addresses import INPROC, parse_connect_address
from metastore.transport.dialing import connect_socket
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import Malformed
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import (
    Error,
    NodeBackupFrame,
    ReadLevel,
    Results,
    Welcome,
)
from metastore.transport.sockets import (
    HANDSHAKE_FAILURES,
    Context,
    Socket,
    close_monitor,
    make_dealer,
    open_monitor,
)

FRAME_BYTES_MAX = 1 << 20  # ample for the largest reply between nodes, the member list
QUEUE_MAX = 16

type Reply = envelope.NodeFrame | NodeBackupFrame
type Wait = Callable[[zmq.Poller, float], bool]
"""(poller, seconds) -> whether a socket of the poller became ready in this time."""


class HandshakeEvent(NamedTuple):
    """An event of libzmq's socket monitor."""

    event: int
    value: int


def _poll(poller: zmq.Poller, seconds: float) -> bool:
    return bool(poller.poll(int(seconds * 1000) + 1))


class RequestClient:
    """Sends requests and assigns the replies to them, for use by a single thread.

    The client owns `socket`, a DEALER that the caller connects afterwards. It records the events in
    the mask `handshake_events`, and such an event ends `greet` and `request` at once. It waits only
    in the function `wait`, which can raise an exception to stop the exchange. The constructor
    raises zmq.ZMQError if the process has no free descriptors.
    """

    def __init__(self, socket: Socket, handshake_events: int, wait: Wait = _poll) -> None:
        self._socket = socket
        self._wait = wait
        self._request_ids = itertools.count(1)
        self._frames: deque[bytes] = deque()
        self._replies: dict[int, Reply | None] = {}  # request ID -> reply, or None while pending
        try:
            self._monitor = open_monitor(socket.context, socket, handshake_events)
        except zmq.ZMQError:
            socket.close(0)
            raise

    def __enter__(self) -> RequestClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        close_monitor(self._monitor)
        self._socket.close()

    def handshake_event(self, timeout_s: float = 0.0) -> HandshakeEvent | None:
        """Returns the oldest recorded event, or None after `timeout_s` seconds without one."""
        if not self._monitor.poll(int(timeout_s * 1000)):
            return None
        # Not with zmq.utils.monitor, which would import asyncio and ssl into every node.
        return HandshakeEvent(*struct.unpack("=Hi", self._monitor.recv_multipart()[0]))

    def send(self, make_frame: Callable[[int], envelope.ClientFrame]) -> int:
        """Sends the frame that `make_frame` returns for a new request id, and returns this id.
        Raises zmq.Again if the socket cannot take the frame now."""
        request_id = next(self._request_ids)
        self._socket.send(make_frame(request_id).encode(), zmq.NOBLOCK)
        self._replies[request_id] = None
        return request_id

    def receive(self, request_id: int, timeout_s: float) -> Reply | None:
        """Returns the reply to a request, or None if it does not arrive within `timeout_s` seconds.

        Replies to other requests are kept. Raises Malformed for an invalid frame, after which the
        caller can continue to wait."""
        return self._receive(request_id, time.monotonic() + timeout_s, ends_at_event=False)

    def _receive(self, request_id: int, deadline: float, *, ends_at_event: bool) -> Reply | None:
        while self._replies[request_id] is None:
            if self._frames:
                reply = envelope.decode_node_or_backup_frame(self._frames.popleft())
                if reply.request_id in self._replies:
                    self._replies[reply.request_id] = reply
                continue
            left_s = deadline - time.monotonic()
            if left_s <= 0 or not self._is_ready(zmq.POLLIN, left_s, ends_at_event=ends_at_event):
                return None
            self._frames.extend(self._socket.recv_multipart(zmq.NOBLOCK))
        return self._replies.pop(request_id)

    def greet(self, cluster_id: int, timeout_s: float) -> Welcome | Error | None:
        """Sends a greeting and waits up to `timeout_s` seconds. Returns None if there is no valid
        reply."""
        reply = self._call(lambda rid: envelope.Hello(rid, cluster_id), timeout_s)
        return reply if isinstance(reply, Welcome | Error) else None

    def request(self, request: bytes, timeout_s: float) -> Results | Error | None:
        """Sends a request and waits up to `timeout_s` seconds. Returns None if there is no valid
        reply. The request may then have been carried out or not."""
        level = ReadLevel.LINEARIZABLE
        reply = self._call(lambda rid: envelope.Request(rid, level, request), timeout_s)
        return reply if isinstance(reply, Results | Error) else None

    def _call(
        self, make_frame: Callable[[int], envelope.ClientFrame], timeout_s: float
    ) -> Reply | None:
        deadline = time.monotonic() + timeout_s
        if not self._is_ready(zmq.POLLOUT, timeout_s, ends_at_event=True):
            return None  # not connected
        try:
            request_id = self.send(make_frame)
        except zmq.Again:
            return None  # the connection was lost after `_is_ready` returned
        while True:
            with suppress(Malformed):  # a malformed frame does not count as a reply
                return self._receive(request_id, deadline, ends_at_event=True)

    def _is_ready(self, events: int, seconds: float, *, ends_at_event: bool) -> bool:
        """Waits until the socket is ready for `events`, and returns whether it is."""
        poller = zmq.Poller()
        poller.register(self._socket, events)
        if ends_at_event:
            poller.register(self._monitor, zmq.POLLIN)
        return self._wait(poller, seconds) and bool(self._socket.poll(0, events))


def connect_to_node(
    context: Context, address: str, curve: CurveClient | None, wait: Wait = _poll
) -> RequestClient:
    """Returns a client with which one node talks to another. Its handshake events are the
    failures and the end of the connection, after which no reply can arrive.

    Raises BadAddress, or zmq.ZMQError if the process has no free descriptors."""
    endpoint = address if address.startswith(INPROC) else str(parse_connect_address(address))
    socket = make_dealer(
        context,
        routing_id=b"",
        frame_bytes_max=FRAME_BYTES_MAX,
        send_max=QUEUE_MAX,
        receive_max=QUEUE_MAX,
        is_encrypted=curve is not None,
    )
    client = RequestClient(socket, HANDSHAKE_FAILURES | zmq.EVENT_DISCONNECTED, wait)
    try:
        connect_socket(socket, endpoint, curve)
    except BaseException:
        client.close()
        raise
    return client

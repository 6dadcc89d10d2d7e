"""The connection to one peer: a DEALER socket to one of the peer's possible endpoints.

peer_transport.py uses this module. An endpoint is an address and, with encryption, the keys of a
secret. If no node or the wrong node replies, the next endpoint is tried.
"""

import itertools
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, cast

import zmq

from metastore.transport import limits
from metastore.transport.dialing import Dialing
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.peers.peer_header import WRONG_PEER_REFUSALS, PeerRefusal, decode_verdict
from metastore.transport.sockets import (
    NOBLOCK,
    NOBLOCK_MORE,
    Context,
    Socket,
    close_monitor,
    has_message,
    make_dealer,
    open_monitor,
    receive,
)

NOT_CONNECTED = "not connected"
QUEUE_FULL = "queue full"
# Long enough for a second attempt if the node was still starting and refused the first one.
DIAL_TIMEOUT_S = 1.0
# A handshake over a slow line takes long. libzmq ends a ZMTP handshake that takes too long. But if
# the other side is an SSH or web server, libzmq waits until that server closes the connection.
HANDSHAKE_TIMEOUT_S = DIAL_TIMEOUT_S + limits.HANDSHAKE_TIMEOUT_MS / 1000
# An open connection can be useless. If another connection has taken over its id, libzmq keeps the
# first one open but does not read it any more. Only a reply proves that the peer gets the messages.
PING_INTERVAL_S = 1.0
PONG_TIMEOUT_S = 5.0  # generous, because one large request can keep a node busy this long
CHECK_EVERY_S = 0.5  # a healthy connection is checked only this often, to keep idle ticks cheap
# The first seconds of a connection, in which every tick checks for a refusal. A node that has lost
# its data must learn this before it can win an election.
SETTLED_S = 10.0
PING = b""  # this payload asks the peer whether it accepts this node

# Above this size, libzmq gets the memory of the payload, because copying it would cost more.
_COPY_BYTES_MAX = 64 << 10
# The link looks for a verdict once per this number of sends. Doing so at every send would double
# the cost of a send.
_SENDS_PER_VERDICT_CHECK = 16
_EVENTS = (
    zmq.EVENT_CONNECTED
    | zmq.EVENT_HANDSHAKE_SUCCEEDED
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_DISCONNECTED
)


# Each socket gets a number of its own in its connection id. A closed socket still runs in the
# background for a moment. With the same id as its successor, it could connect, take over the
# successor's connection, and then disappear.
_dial_numbers = itertools.count(1)


class PeerEndpoint(NamedTuple):
    address: str
    curve: CurveClient | None  # None without encryption


class PeerConnection:
    """The DEALER socket to one peer, its state, and the peer's last verdict about this node."""

    def __init__(
        self,
        context: Context,
        header: bytes,
        endpoints: Sequence[PeerEndpoint],
        now: float,
        on_closed: Callable[[], None] = lambda: None,
        on_opened: Callable[[], None] = lambda: None,
    ) -> None:
        """Connects to the first endpoint in the background.

        `endpoints` contains at least one endpoint with a valid address, the most likely one first.
        `header` begins every message and names the sender and the receiver. `now` is in seconds of
        a monotonic clock. `on_closed` is called when the other side has ended an open connection,
        and `on_opened` after each handshake. Raises zmq.ZMQError if the process has no free
        descriptors."""
        self._on_closed = on_closed
        self._on_opened = on_opened
        self._context = context
        self._header = header
        self._endpoints = tuple(endpoints)
        self._dial(self._endpoints[0], now)

    def _dial(self, endpoint: PeerEndpoint, now: float) -> None:
        """Opens new sockets and connects them in the background. Changes nothing if this fails."""
        socket = make_dealer(
            self._context,
            # The id contains the cluster, the incarnation and the dialled node. So neither a
            # foreign node with the same node id nor this node's link to another node can take over
            # this connection (ROUTER_HANDOVER).
            routing_id=self._header + next(_dial_numbers).to_bytes(8, "big"),
            frame_bytes_max=limits.PEER_PAYLOAD_BYTES_MAX,
            send_max=limits.PEER_SEND_QUEUE_MAX,
            receive_max=limits.VERDICT_QUEUE_MAX,
            is_encrypted=endpoint.curve is not None,
        )
        try:
            monitor = open_monitor(self._context, socket, _EVENTS)
        except zmq.ZMQError:
            socket.close(0)
            raise
        self._socket, self._monitor = socket, monitor
        self._dialing = Dialing(socket, endpoint.address, endpoint.curve)
        self._endpoint = endpoint
        self._dialed_at = now
        self._connected_at = now  # when the connection was last seen open; initially the dial time
        # True while a handshake is in progress, which extends the timeout in `tick`. Stays False
        # if the previous connection failed or was closed.
        self._is_in_handshake = False
        self._is_reached = False  # whether a TCP connection was established since this dial
        self._has_failed = False
        self._ping_sent_at = now - PING_INTERVAL_S  # makes the first PING due at once
        self._has_pong = True
        self.is_connected = False
        self.refusal: PeerRefusal | None = None
        self.refused_since = math.inf  # when the peer began refusing this node; inf if not refused
        self._sends_until_check = _SENDS_PER_VERDICT_CHECK
        self.monitor_descriptor = cast("int", monitor.getsockopt(zmq.FD))
        self._read_monitor()  # drain the monitor, because its descriptor is edge-triggered

    def is_connected_with(self, curve: CurveClient) -> bool:
        """Returns whether the peer has proved that it listens with this server key."""
        self.check_state()
        return self.is_connected and self._endpoint.curve == curve

    def set_header(self, header: bytes) -> None:
        """Sets the header of all later messages. The connection stays open."""
        self._header = header

    def set_endpoints(self, endpoints: Sequence[PeerEndpoint], now: float) -> None:
        """Replaces the possible endpoints of the peer; there must be at least one.

        An open connection to one of them is kept. `now` is as in the constructor. Raises
        zmq.ZMQError if the process has no free descriptors. The link then keeps its old
        endpoints."""
        endpoints = tuple(endpoints)
        if endpoints == self._endpoints:
            return
        self.check_state()
        if self._endpoint not in endpoints or not self.is_connected:
            self._move_to(endpoints[0], now)
        self._endpoints = endpoints

    def tick(self, now: float, may_ping: bool = True) -> None:
        """Dials the next endpoint if no node or the wrong node answers at the current one.

        If there is only one endpoint, dials it again. libzmq also reconnects on its own, but not
        after a foreign node has answered or a key was refused. libzmq does not always report these
        cases. libzmq also does not resolve the host name again, which may lead to another node by
        now. `now` is as in the constructor. Raises zmq.ZMQError if the process has no free
        descriptors. The next call then tries again. If `may_ping` is False, no PING is sent."""
        is_settled = now - self._dialed_at >= SETTLED_S and self._has_pong
        is_fine = is_settled and self.is_connected and self.refusal is None
        if is_fine and self._connected_at <= now < self._connected_at + CHECK_EVERY_S:
            return
        self._dialing.proceed()
        self.check_state()
        self.refused_since = min(self.refused_since, now) if self.refusal else math.inf
        is_wrong_peer = self.refusal in WRONG_PEER_REFUSALS
        is_useless = (is_wrong_peer and len(self._endpoints) > 1) or (
            self.is_connected and may_ping and not self._is_answering(now)
        )
        may_move = is_wrong_peer and self._dialing.has_host_name
        if self.is_connected and not is_useless and not may_move:
            self._connected_at = now
            return
        timeout_s = HANDSHAKE_TIMEOUT_S if self._is_in_handshake else DIAL_TIMEOUT_S
        following = self._endpoints[
            (self._endpoints.index(self._endpoint) + 1) % len(self._endpoints)
        ]
        # During a rotation, the other key is tried at once, so that no election timeout passes.
        is_other_key = self._has_failed and following.curve != self._endpoint.curve
        if not (is_useless or is_other_key) and now - self._connected_at < timeout_s:
            return
        if is_wrong_peer or not self._is_reached:
            self._dialing.on_unreached()
        self._move_to(following, now)

    def _is_answering(self, now: float) -> bool:
        """Returns False if the peer has not answered a PING for PONG_TIMEOUT_S seconds.

        Sends the next PING if the last one was sent PING_INTERVAL_S seconds ago and answered."""
        if not self._has_pong:
            return now - self._ping_sent_at < PONG_TIMEOUT_S
        if now - self._ping_sent_at >= PING_INTERVAL_S:
            self._ping_sent_at, self._has_pong = now, False
            self.send(PING)
        return True

    def _move_to(self, endpoint: PeerEndpoint, now: float) -> None:
        # The old sockets are closed last. Otherwise, waiting clients could take their descriptors,
        # and this connection would have no sockets.
        socket, monitor = self._socket, self._monitor
        self._dial(endpoint, now)
        _close(socket, monitor)

    def send(self, payload: bytes) -> str:
        """Passes the payload to libzmq. Returns "" or the reason why the payload was dropped."""
        try:
            self._socket.send(self._header, NOBLOCK_MORE)
            self._socket.send(payload, NOBLOCK, copy=len(payload) <= _COPY_BYTES_MAX)
        except zmq.Again:
            self._read_monitor()
            return QUEUE_FULL if self.is_connected else NOT_CONNECTED
        self._sends_until_check -= 1
        if self._sends_until_check <= 0:
            self.check_state()
        return ""

    def check_state(self) -> None:
        self._sends_until_check = _SENDS_PER_VERDICT_CHECK
        self._read_monitor()
        for _ in range(limits.VERDICT_QUEUE_MAX):
            if not has_message(self._socket):
                return
            # Peers send only verdicts on this connection.
            with suppress(ValueError):
                self.refusal = decode_verdict(receive(self._socket))
                self._has_pong = True

    def _read_monitor(self) -> None:
        while has_message(self._monitor):
            event = receive(self._monitor)[0]
            number = int.from_bytes(event[:2], "little")
            if self.is_connected and number == zmq.EVENT_DISCONNECTED:
                self._on_closed()
            self.is_connected = number == zmq.EVENT_HANDSHAKE_SUCCEEDED
            if self.is_connected:
                self._on_opened()
            if number == zmq.EVENT_CONNECTED:
                self._is_reached = True
                self._is_in_handshake = not self._has_failed
                continue
            self._is_in_handshake = False
            self._has_failed = not self.is_connected
            if not self.is_connected:
                self.refusal = None  # the next connection may reach another node

    def close(self) -> None:
        _close(self._socket, self._monitor)


def _close(socket: Socket, monitor: Socket) -> None:
    close_monitor(monitor)
    socket.close(0)

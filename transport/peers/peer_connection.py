"""The connection to one peer: a DEALER socket to one of the peer's possible endpoints.

peer_transport.py uses this module. An endpoint is an address and, with encryption, the keys of a
secret. If no node or the wrong node replies, the next endpoint is tried.
"""

import itertools
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from enum import Enum, auto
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


class State(Enum):
    """The state of an attempt, according to the events of its socket."""

    DIALING = auto()  # no TCP connection has been established yet
    HANDSHAKING = auto()
    OPEN = auto()
    # The handshake has failed, or the connection has ended. libzmq may reconnect, but only a
    # successful handshake leaves this state, so that a failing endpoint keeps the short timeout.
    FAILED = auto()


class Ping:
    """The timer of an attempt's pings. At most one is unanswered, and any verdict is a pong."""

    def __init__(self, now: float) -> None:
        self._sent_at = now - PING_INTERVAL_S  # makes the first PING due at once
        self.has_pong = True

    def is_due(self, now: float) -> bool:
        return self.has_pong and now - self._sent_at >= PING_INTERVAL_S

    def is_overdue(self, now: float) -> bool:
        return not self.has_pong and now - self._sent_at >= PONG_TIMEOUT_S

    def on_sent(self, now: float) -> None:
        self._sent_at, self.has_pong = now, False

    def on_pong(self) -> None:
        self.has_pong = True


class Attempt:
    """The DEALER socket to one endpoint, its state, and the last verdict that it has received.

    The arguments and errors are as in PeerConnection."""

    def __init__(
        self,
        context: Context,
        header: bytes,
        endpoint: PeerEndpoint,
        now: float,
        on_closed: Callable[[], None],
        on_opened: Callable[[], None],
    ) -> None:
        socket = make_dealer(
            context,
            # The id contains the cluster, the incarnation and the dialled node. So neither a
            # foreign node with the same node id nor this node's link to another node can take over
            # this connection (ROUTER_HANDOVER).
            routing_id=header + next(_dial_numbers).to_bytes(8, "big"),
            frame_bytes_max=limits.PEER_PAYLOAD_BYTES_MAX,
            send_max=limits.PEER_SEND_QUEUE_MAX,
            receive_max=limits.VERDICT_QUEUE_MAX,
            is_encrypted=endpoint.curve is not None,
        )
        try:
            monitor = open_monitor(context, socket, _EVENTS)
        except zmq.ZMQError:
            socket.close(0)
            raise
        self.socket, self._monitor = socket, monitor
        self.monitor_descriptor = cast("int", monitor.getsockopt(zmq.FD))
        self.endpoint = endpoint
        self.dialing = Dialing(socket, endpoint.address, endpoint.curve)
        self.state = State.DIALING
        self.refusal: PeerRefusal | None = None
        self.ping = Ping(now)
        self._dialed_at = now
        self._connected_at = now  # when the connection was last seen open; initially the dial time
        self._on_closed = on_closed
        self._on_opened = on_opened
        self.read_events()  # drain the monitor, because its descriptor is edge-triggered

    def may_skip_check(self, now: float) -> bool:
        """Returns whether the connection is healthy, and was checked a moment ago."""
        is_settled = now - self._dialed_at >= SETTLED_S and self.ping.has_pong
        is_healthy = is_settled and self.state is State.OPEN and self.refusal is None
        return is_healthy and self._connected_at <= now < self._connected_at + CHECK_EVERY_S

    def restart_timeout(self, now: float) -> None:
        self._connected_at = now

    def has_timed_out(self, now: float) -> bool:
        timeout_s = HANDSHAKE_TIMEOUT_S if self.state is State.HANDSHAKING else DIAL_TIMEOUT_S
        return now - self._connected_at >= timeout_s

    def read_events(self) -> None:
        """Applies the events of the monitor. No other method changes `state`."""
        while has_message(self._monitor):
            event = int.from_bytes(receive(self._monitor)[0][:2], "little")
            if event == zmq.EVENT_CONNECTED:
                if self.state is not State.FAILED:
                    self.state = State.HANDSHAKING
            elif event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self.state = State.OPEN
                self._on_opened()
            else:
                if self.state is State.OPEN and event == zmq.EVENT_DISCONNECTED:
                    self._on_closed()
                self.state = State.FAILED
                self.refusal = None  # the next connection may reach another node

    def read_verdicts(self) -> None:
        for _ in range(limits.VERDICT_QUEUE_MAX):
            if not has_message(self.socket):
                return
            # Peers send only verdicts on this connection.
            with suppress(ValueError):
                self.refusal = decode_verdict(receive(self.socket))
                self.ping.on_pong()

    def close(self) -> None:
        close_monitor(self._monitor)
        self.socket.close(0)


class PeerConnection:
    """Sends to one peer through the current attempt, and decides when to replace that attempt."""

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
        self._attempt = Attempt(
            self._context, self._header, endpoint, now, self._on_closed, self._on_opened
        )
        self._sends_until_check = _SENDS_PER_VERDICT_CHECK
        self.refused_since = math.inf  # when the peer began refusing this node; inf if not refused

    @property
    def address(self) -> str:
        return self._attempt.endpoint.address

    @property
    def is_connected(self) -> bool:
        return self._attempt.state is State.OPEN

    @property
    def refusal(self) -> PeerRefusal | None:
        return self._attempt.refusal

    @property
    def monitor_descriptor(self) -> int:
        return self._attempt.monitor_descriptor

    def is_connected_with(self, curve: CurveClient) -> bool:
        """Returns whether the peer has proved that it listens with this server key."""
        self.check_state()
        return self.is_connected and self._attempt.endpoint.curve == curve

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
        if self._attempt.endpoint not in endpoints or not self.is_connected:
            self._move_to(endpoints[0], now)
        self._endpoints = endpoints

    def tick(self, now: float, may_ping: bool = True) -> None:
        """Dials the next endpoint if no node or the wrong node answers at the current one.

        If there is only one endpoint, dials it again. libzmq also reconnects on its own, but not
        after a foreign node has answered or a key was refused. libzmq does not always report these
        cases. libzmq also does not resolve the host name again, which may lead to another node by
        now. `now` is as in the constructor. Raises zmq.ZMQError if the process has no free
        descriptors. The next call then tries again. If `may_ping` is False, no PING is sent."""
        attempt = self._attempt
        if attempt.may_skip_check(now):
            return
        attempt.dialing.proceed()
        self.check_state()
        self.refused_since = min(self.refused_since, now) if self.refusal else math.inf
        is_wrong_peer = self.refusal in WRONG_PEER_REFUSALS
        is_pinging = may_ping and self.is_connected
        is_unresponsive = is_pinging and attempt.ping.is_overdue(now)
        if is_unresponsive or (is_wrong_peer and len(self._endpoints) > 1):
            self._move_to_next(now, is_wrong_peer)
            return
        if is_pinging and attempt.ping.is_due(now):
            attempt.ping.on_sent(now)
            self.send(PING)  # may find that the connection has closed
        # The host name may lead to the right node by now, so such an attempt is left to time out.
        must_resolve_again = is_wrong_peer and attempt.dialing.has_host_name
        if self.is_connected and not must_resolve_again:
            attempt.restart_timeout(now)
        elif attempt.has_timed_out(now) or self._must_try_other_key():
            self._move_to_next(now, is_wrong_peer)

    def _must_try_other_key(self) -> bool:
        # During a rotation, the other key is tried at once, so that no election timeout passes.
        has_failed = self._attempt.state is State.FAILED
        return has_failed and self._next_endpoint().curve != self._attempt.endpoint.curve

    def _next_endpoint(self) -> PeerEndpoint:
        position = self._endpoints.index(self._attempt.endpoint)
        return self._endpoints[(position + 1) % len(self._endpoints)]

    def _move_to_next(self, now: float, is_wrong_peer: bool) -> None:
        if is_wrong_peer or self._attempt.state is State.DIALING:
            self._attempt.dialing.on_unreached()
        self._move_to(self._next_endpoint(), now)

    def _move_to(self, endpoint: PeerEndpoint, now: float) -> None:
        # The old sockets are closed last. Otherwise, waiting clients could take their descriptors,
        # and this connection would have no sockets.
        previous = self._attempt
        self._dial(endpoint, now)
        previous.close()

    def send(self, payload: bytes) -> str:
        """Passes the payload to libzmq. Returns "" or the reason why the payload was dropped."""
        socket = self._attempt.socket
        try:
            socket.send(self._header, NOBLOCK_MORE)
            socket.send(payload, NOBLOCK, copy=len(payload) <= _COPY_BYTES_MAX)
        except zmq.Again:
            self._attempt.read_events()
            return QUEUE_FULL if self.is_connected else NOT_CONNECTED
        self._sends_until_check -= 1
        if self._sends_until_check <= 0:
            self.check_state()
        return ""

    def check_state(self) -> None:
        self._sends_until_check = _SENDS_PER_VERDICT_CHECK
        self._attempt.read_events()
        self._attempt.read_verdicts()

    def close(self) -> None:
        self._attempt.close()

"""Requests the status of several nodes at once, with one REQ socket for each node.

A status socket replies even if its node cannot serve other requests, so this module does not use
the driver. Its protocol has no HELLO and no request IDs, so RequestClient does not fit either.
Any REQ socket can request a status. The sockets of this module also have a time limit, and report
why a node refused the connection.
"""

import math
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import msgpack
import zmq
from zmq.utils.monitor import recv_monitor_message

from metastore.base import clock
from metastore.base.decoding import unpack
from metastore.base.system import short_path
from metastore.client.connections.client_keys import (
    TOO_SLOW,
    ClientSecurity,
    why_failed,
)
from metastore.client.connections.environment import Sleep
from metastore.client.connections.sockets import (
    NO_DESCRIPTORS,
    NO_SOCKET,
    CooperativePoller,
    has_descriptors,
)
from metastore.health.rules import ADD_ADDRESS, WRONG_NODE
from metastore.transport.addresses import IPC
from metastore.transport.dialing import Dialing
from metastore.transport.poller import PolledSocket
from metastore.transport.protocol.detailed_status import (
    newest_members,
    parse_statuses,
    without_errors,
)
from metastore.transport.protocol.member_ops import MemberState
from metastore.transport.sockets import HANDSHAKE_FAILURES, close_monitor, open_monitor

# Seconds for a reply. With the handshake, a request takes six round trips, so this is enough for
# nodes on other continents.
STATUS_TIMEOUT_S = 2.0
REFUSED_S = 0.5  # shorter timeout for a node that refuses connections and is probably stopped
NO_ADDRESS = f"its address is not known; {ADD_ADDRESS}"
NOT_LET_IN = "not_let_in"  # error code: the node is reachable, but refuses this client
_MONITORED_EVENTS = HANDSHAKE_FAILURES | zmq.EVENT_CLOSED | zmq.EVENT_CONNECTED
LOOKUP_POLL_S = 0.005  # polling interval while a host name is being resolved
POLL_S_MIN, POLL_S_MAX = 0.001, 0.02  # bounds of the polling interval for a `raft_status` reply


def ask_statuses(
    context: zmq.Context[zmq.Socket[bytes]],
    addresses: Iterable[str],
    timeout_s: float,
    security: ClientSecurity | None = None,
    method: str = "status",
    *,
    refused_s: float = math.inf,
) -> dict[str, dict[str, Any]]:
    """Returns the replies by address. If a node does not reply within `timeout_s` seconds in total,
    its value is {"error": …}. The wait ends after `refused_s` seconds if all remaining nodes refuse
    connections."""
    started_s, limit_s = clock.now(), timeout_s
    requests = [
        _StatusRequest(context, address, security, method) for address in dict.fromkeys(addresses)
    ]
    try:
        for request in requests:
            request.ask()
        while unanswered := [request for request in requests if request.reply is None]:
            all_refused = all(request.connection_refused for request in unanswered)
            limit_s = min(timeout_s, refused_s) if all_refused else timeout_s
            remaining_s = started_s + limit_s - clock.now()
            if remaining_s <= 0:
                break
            sockets = [socket for request in unanswered for socket in request.sockets]
            resolving = [request for request in unanswered if request.is_resolving()]
            if resolving:
                remaining_s = min(remaining_s, LOOKUP_POLL_S)
            CooperativePoller(map(PolledSocket, sockets)).wait(remaining_s)
            for request in unanswered:
                request.proceed()
    finally:
        for request in requests:
            request.close()
    return {
        request.address: request.reply
        or _error("no_reply", f"no reply within {round(limit_s, 2):g} s{request.failure_hint}")
        for request in requests
    }


def replies_by_member(
    addresses: Mapping[int, str], replies: Mapping[str, dict[str, Any]]
) -> dict[int, dict[str, Any]]:
    """Returns the replies of `ask_statuses` by node ID, given each member's status address.

    A member gets an error if another node now has its address. The ID 0 belongs to a node that is
    still starting, which can be any member."""
    by_member = {}
    for node_id, address in addresses.items():
        reply = replies[address]
        sender_id = reply.get("node_id")
        if node_id and sender_id and sender_id != node_id:
            reply = _error(WRONG_NODE, f"node {sender_id} replied instead at {address}")
        by_member[node_id] = reply
    return by_member


def may_have_stale_members(replies: Mapping[int, Mapping[str, Any]]) -> bool:
    """Returns whether a member has not replied, or the nodes report other members than these."""
    statuses = without_errors(parse_statuses(replies))
    if len(statuses) < len(replies):
        return True
    members = newest_members(statuses.values())
    reported = {member.node_id for member in members if member.state != MemberState.AWAITED}
    return reported != replies.keys()


async def ask_raft_status(
    context: zmq.Context[zmq.Socket[bytes]],
    address: str,
    timeout_s: float,
    security: ClientSecurity | None,
    sleep: Sleep,
) -> dict[str, Any]:
    """Returns one node's reply to `raft_status`. Returns {"error": …} after `timeout_s` seconds, or
    at once if the node's port is closed.

    Polls instead of blocking a thread, so that the request ends with the call, even if a coroutine
    is cancelled or its client is closed."""
    deadline, pause_s = clock.now() + timeout_s, POLL_S_MIN
    with closing(_StatusRequest(context, address, security, "raft_status")) as request:
        request.ask()
        while request.reply is None:
            if request.connection_refused or clock.now() >= deadline:
                return _error("no_reply", f"no reply{request.failure_hint}")
            await sleep(pause_s)
            pause_s = min(2 * pause_s, POLL_S_MAX)
            if not request.is_resolving():
                request.proceed()
        return request.reply


class _StatusRequest:
    """A status request to one node. During a rotation of the secret, the keys are tried one after
    the other. `reply` is None until the request has ended."""

    def __init__(
        self,
        context: zmq.Context[Any],
        address: str,
        security: ClientSecurity | None,
        method: str,
    ) -> None:
        self._request = msgpack.packb({"method": method})
        self.address = address
        self.reply: dict[str, Any] | None = None
        self.failure_hint = ""  # the likely cause, reported if no reply arrives
        self.connection_refused = False  # whether the last attempt to connect has failed
        self._connected_s = 0.0
        # The sockets to wait for: the REQ socket and its monitor.
        self.sockets: tuple[Any, ...] = ()
        self._context = context
        self._short_paths = ExitStack()
        # File permissions protect the status socket of a folder, so it has no keys.
        curves = [] if security is None or address.startswith(IPC) else security.curves()
        self._curve, self._other_curves = next(iter(curves), None), curves[1:]
        self._dialing: Dialing | None = None
        # Whether the request has been retried with the host name's next IP address.
        self._has_tried_next = False

    def is_resolving(self) -> bool:
        """Returns whether the host name is still being resolved. Sends the request as soon as the
        name is resolved."""
        if self._dialing is None or self._dialing.is_resolved:
            return False
        self._dialing.proceed()
        if self._dialing.is_resolved:
            self._send()
            return False
        self.failure_hint = f"; {self._dialing.failure}" if self._dialing.failure else ""
        return True

    def proceed(self) -> None:
        """Processes a reply or a failure, if any has arrived."""
        request, monitor = self.sockets
        try:
            self.reply = _decode(request.recv(zmq.NOBLOCK))
            return
        except zmq.ZMQError as error:
            # EAGAIN: no reply has arrived. EFSM: the request could not be sent. In both cases, the
            # monitor reports whether the connection has failed.
            if error.errno not in (zmq.EAGAIN, zmq.EFSM):
                raise
        try:
            failure = recv_monitor_message(monitor, zmq.NOBLOCK)
        except zmq.Again:
            return
        self.connection_refused = failure["event"] == zmq.EVENT_CLOSED
        if self.connection_refused:
            self._on_not_connected()
        elif failure["event"] == zmq.EVENT_CONNECTED:
            self._connected_s = clock.now()
        else:
            self._on_failed(failure["event"])

    def close(self) -> None:
        self._short_paths.close()
        if self.sockets:
            request, monitor = self.sockets
            self.sockets = ()
            close_monitor(monitor)
            request.close(0)

    def ask(self) -> None:
        """Sends the request on a new connection."""
        if not self.address:
            self.reply = _error("no_address", NO_ADDRESS)
            return
        if not has_descriptors():
            self.reply = _error("no_descriptors", NO_DESCRIPTORS)
            return
        self.connection_refused, self._connected_s = False, clock.now()
        try:
            with ExitStack() as undo:
                request = undo.enter_context(self._context.socket(zmq.REQ))
                request.linger = 0
                self.sockets = (request, open_monitor(self._context, request, _MONITORED_EVENTS))
                undo.pop_all()
        except zmq.ZMQError as error:
            self.reply = _error("no_sockets", NO_SOCKET.format(error))
            return
        try:
            address = self.address
            if address.startswith(IPC):
                path = Path(address.removeprefix(IPC))
                address = IPC + self._short_paths.enter_context(short_path(path))
            self._dialing = Dialing(request, address, self._curve)
        except (zmq.ZMQError, OSError) as error:
            self.reply = _error("bad_address", str(error))
            return
        self._send()

    def _send(self) -> None:
        with suppress(zmq.Again):  # the connection has already failed, and the monitor reports why
            self.sockets[0].send(self._request, zmq.NOBLOCK)

    def _on_not_connected(self) -> None:
        """Tries the next IP address once. After that, libzmq reconnects automatically."""
        if self._dialing is None or self._has_tried_next:
            return
        if self._dialing.on_unreached():
            self._has_tried_next = True
            self.close()
            self.ask()

    def _on_failed(self, event: int) -> None:
        reason = why_failed(event, self._curve, clock.now() - self._connected_s)
        if reason == TOO_SLOW:
            self.failure_hint = f"; {reason}"
            self.close()
            self.ask()
        elif self._curve is None:
            # The node may only be stopping, and libzmq reconnects.
            self.failure_hint = f"; {reason}"
        elif self._other_curves:
            self._curve = self._other_curves.pop()
            self.close()
            self.ask()
        else:
            self.reply = _error(NOT_LET_IN, reason)


def _decode(data: bytes) -> dict[str, Any]:
    try:
        reply = unpack(data, use_list=True, strict_map_key=False)
    except ValueError as error:
        return _error("malformed", f"the reply is {error}")
    if not isinstance(reply, dict):
        return _error("malformed", "the reply is not a map")
    return reply


def _error(code: str, message: str) -> dict[str, Any]:
    return {"error": {"code": code, "message": message}}

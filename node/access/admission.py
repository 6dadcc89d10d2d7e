"""Decides whether a frame of a client is passed on or refused with an error.

The loop uses this module for every frame, so the common case must be fast. RequestAdmission counts
the connections in use and the pending requests of each connection. For this purpose, the loop
reports every received frame and every sent answer. RequestAdmission also counts and logs refusals,
with a fixed limit for its memory.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple, TypeVar

from metastore.node.access.permissions import Reason
from metastore.transport.protocol.envelope import ClientFrame, encode_error
from metastore.transport.protocol.framing import ErrorCode
from metastore.transport.protocol.watch_frames import Cancel, Credit, ProgressRequest, Watch

IDLE_MS_MAX: Final = 60_000  # a connection without frames for this long is no longer counted
LOOKED_AT: Final = 256  # minimum number of connections that one tick checks for idleness
REFUSED_MAX: Final = 256  # names and keys with their own counters; the rest count as OTHERS
ANYBODY: Final = "(anybody)"  # without encryption, clients have no names
OTHERS: Final = "(others)"
NODES: Final = "(nodes)"

FOREIGN_KEY: Final = "the id of this connection is that of another key's"

# The watch service answers these frames directly. All other frames get exactly one answer through
# the replies of the loop.
_WATCH_FRAMES = frozenset((Watch, Credit, Cancel, ProgressRequest))

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionLimits:
    """`requests_in_flight_max` is the limit for one connection. `tick_ms` is the time between two
    calls of tick()."""

    connections_max: int
    requests_in_flight_max: int
    tick_ms: int


class Refusal(NamedTuple):
    """The error that the client receives."""

    code: ErrorCode
    text: str


class _Connection:
    """A connection in use. `user` is the public key of the client, or "" without encryption."""

    __slots__ = ("in_flight", "last_tick", "user")

    def __init__(self, user: str, tick: int) -> None:
        self.user = user
        self.last_tick = tick
        self.in_flight = 0


class RequestAdmission:
    """Checks each frame and counts the answers. Only one thread may use an instance.

    The caller passes each frame to `refusal`, or to `refuses`, which also sends the error. The
    caller reports each answer with `ended` or `answering`. Without `is_node`, all clients may do
    everything."""

    def __init__(
        self,
        is_node: Callable[[str], bool] | None,
        limits: AdmissionLimits,
        *,
        answer: Callable[[bytes, bytes], None],
        has_watches: Callable[[bytes], bool],
        node_id: int,
        logger: Any,
    ) -> None:
        """`answer(identity, frame)` adds a frame to the replies of the loop.
        `has_watches(identity)` returns whether a connection has watches. Such a connection is
        always in use."""
        self._is_node = is_node
        self._limits = limits
        self._in_flight_max = limits.requests_in_flight_max
        self._idle_ticks_max = max(1, IDLE_MS_MAX // limits.tick_ms)
        # Enough to check all connections within the idle time.
        self._checks_per_tick = max(LOOKED_AT, limits.connections_max // self._idle_ticks_max + 1)
        self._answer = answer
        self._has_watches = has_watches
        # Names the node, because a follower forwards writes to the leader, which checks them again.
        self._unknown_key = f"this key is not known to node {node_id}"
        self._log = logger
        self._tick = 0
        self._connections: dict[bytes, _Connection] = {}  # in the order of the checks
        self._refused: dict[str, dict[str, int]] = {}  # by client name and by reason

    def refuses(self, identity: bytes, frame: ClientFrame, user: str) -> bool:
        """Returns whether the frame is refused. In this case, the client also gets the error."""
        refusal = self.refusal(identity, user, frame)
        if refusal is None:
            return False
        self._answer(identity, encode_error(frame.request_id, refusal.code, refusal.text))
        return True

    def refusal(self, identity: bytes, user: str, frame: ClientFrame) -> Refusal | None:
        """Returns the error for the client, or None if the frame may pass.

        A request counts as in flight until its answer is reported with `ended`. The error for a
        refused frame is also such an answer."""
        connection = self._connections.get(identity)
        if connection is None:
            if self._is_full(user):
                return self._too_many_connections(user)
            connection = self._connections[identity] = _Connection(user, self._tick)
        is_answered = type(frame) not in _WATCH_FRAMES
        if is_answered:
            connection.in_flight += 1
        refusal = self._refusal(connection, user, frame)
        if refusal is not None and not is_answered:
            connection.in_flight += 1
        return refusal

    def _refusal(self, connection: _Connection, user: str, frame: ClientFrame) -> Refusal | None:
        if connection.user != user:
            return self._refuse(self._name_of(user), Reason.KEY, FOREIGN_KEY)
        connection.last_tick = self._tick
        if connection.in_flight > self._in_flight_max:
            return self._too_much_in_flight(user)
        if self._is_node is None or self._is_node(user):
            return None
        return self._refuse(self._name_of(user), Reason.KEY, self._unknown_key)

    def ended(self, identity: bytes, count: int = 1) -> None:
        """Records that `count` answers were sent to this connection, or that the connection no
        longer exists."""
        connection = self._connections.get(identity)
        if connection is not None:
            connection.in_flight = max(0, connection.in_flight - count)

    def answering(
        self, reply: Callable[[bytes, Sequence[bytes]], T]
    ) -> Callable[[bytes, Sequence[bytes]], T]:
        """Returns a function that calls `ended` and then `reply`."""

        def counted(identity: bytes, frames: Sequence[bytes]) -> T:
            self.ended(identity, len(frames))
            return reply(identity, frames)

        return counted

    def tick(self) -> None:
        """Checks some connections, and no longer counts those that have been idle for long."""
        self._tick += 1
        connections = self._connections
        for identity in list(islice(connections, self._checks_per_tick)):
            connection = connections.pop(identity)
            is_idle = self._tick - connection.last_tick > self._idle_ticks_max
            if not is_idle or connection.in_flight or self._has_watches(identity):
                connections[identity] = connection  # to the end of the queue

    def counters(self) -> dict[str, Any]:
        """Returns a copy of the counters, as {"connections": number in use, "refused": {name or
        key: {reason: count}}}."""
        refused = {name: dict(reasons) for name, reasons in self._refused.items()}
        return {"connections": len(self._connections), "refused": refused}

    def _is_full(self, user: str) -> bool:
        """Returns whether the limit of connections is reached. The limit does not apply to the
        nodes of the cluster."""
        if len(self._connections) < self._limits.connections_max:
            return False
        return self._is_node is None or not self._is_node(user)

    def _too_many_connections(self, user: str) -> Refusal:
        count = self._limits.connections_max
        text = f"this node serves {count} connections at most (setting connections_max)"
        return self._refuse(self._name_of(user), Reason.CONNECTIONS, text, ErrorCode.UNAVAILABLE)

    def _too_much_in_flight(self, user: str) -> Refusal:
        text = (
            f"{self._in_flight_max} requests of this connection are pending; wait for some replies"
        )
        return self._refuse(self._name_of(user), Reason.IN_FLIGHT, text, ErrorCode.UNAVAILABLE)

    def _name_of(self, user: str) -> str:
        if self._is_node is None:
            return ANYBODY
        return NODES if self._is_node(user) else f"key {user}"

    def _refuse(
        self, name: str, reason: Reason, text: str, code: ErrorCode = ErrorCode.PERMISSION_DENIED
    ) -> Refusal:
        if name not in self._refused and len(self._refused) >= REFUSED_MAX:
            name = OTHERS
        counts = self._refused.setdefault(name, {})
        if reason not in counts:
            self._log.warning("client refused", who=name, reason=reason.value, why=text)
        counts[reason.value] = counts.get(reason.value, 0) + 1
        return Refusal(code, text)

"""Decides whether a frame of a client is passed on or refused with an error.

The loop uses this module for every frame, so the common case must be fast. RequestAdmission counts
the connections in use and the pending requests of each connection. For this purpose, the loop
reports every received frame and every sent answer. RequestAdmission also counts and logs refusals,
with a fixed limit for its memory.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final, TypeVar

from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.store import Store
from metastore.node.access import strangers, token_frames
from metastore.node.access.held_frames import HeldFrames
from metastore.node.forwarding.forwarded import is_forwarded
from metastore.node.member_record import Membership
from metastore.transport.client_socket import OWN_GATEWAY, ClientMessage
from metastore.transport.protocol.auth_ops import UNKNOWN_TOKEN, as_token
from metastore.transport.protocol.envelope import (
    Cancel,
    ClientFrame,
    Credit,
    ErrorCode,
    ProgressRequest,
    WatchRequest,
    encode_error,
)
from metastore.transport.protocol.schema import MalformedRequest, Operation

IDLE_MS_MAX: Final = 60_000  # a connection without frames for this long is no longer counted
LOOKED_AT: Final = 256  # minimum number of connections that one tick checks for idleness
REFUSED_MAX: Final = 256  # users with their own counters; the rest count as OTHERS
ANYBODY: Final = "(anybody)"  # without a secret, clients have no names
ADMINISTRATOR: Final = "(administrator)"
UNKNOWN: Final = "(unknown token)"
OTHERS: Final = "(others)"

FOREIGN_KEY: Final = "the id of this connection is that of another key's"
UNCONFIRMED: Final = "this node cannot confirm that its users and tokens are current; try again"

# The reason of a refusal, as a short word for the counters, and the code of its error.
_CODES = {
    "permission": ErrorCode.PERMISSION_DENIED,
    "key": ErrorCode.PERMISSION_DENIED,
    "malformed": ErrorCode.INVALID,
    "unconfirmed": ErrorCode.UNAVAILABLE,
    "connections": ErrorCode.UNAVAILABLE,
    "in_flight": ErrorCode.UNAVAILABLE,
}
# The watch service answers these frames directly. All other frames get exactly one answer through
# the replies of the loop.
_WATCH_FRAMES = frozenset((WatchRequest, Credit, Cancel, ProgressRequest))

T = TypeVar("T")


@quick_dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionLimits:
    """`requests_in_flight_max` is the limit for one connection. `tick_ms` is the time between two
    calls of tick()."""

    connections_max: int
    requests_in_flight_max: int
    tick_ms: int


@quick_dataclass(slots=True)
class _Connection:
    """A connection in use. `key` is the public key of the client, or "" without a secret."""

    key: str
    last_tick: int = 0
    in_flight: int = 0


class RequestAdmission:
    """Checks each frame and counts the answers. Only one thread may use an instance.

    The caller passes each frame to `admit`, and again when `held` returns it. The caller reports
    each answer with `ended` or `answering`."""

    def __init__(
        self,
        is_node: Callable[[str], bool] | None,
        store: Store,
        held: HeldFrames,
        limits: AdmissionLimits,
        *,
        answer: Callable[[bytes, bytes], None],
        has_watches: Callable[[bytes], bool],
        logger: Any,
    ) -> None:
        """`is_node(key)` returns whether a key comes from the secret. Without a secret, all clients
        may do everything. `answer(identity, frame)` adds a frame to the replies of the loop.
        `has_watches(identity)` returns whether a connection has watches. Such a connection is
        always in use."""
        self._is_node = is_node
        # Set if the node serves only its own gateway. Returns the members; see strangers.py.
        self.membership: Callable[[], Membership] | None = None
        self._store = store
        self.held = held
        self._limits = limits
        self._idle_ticks_max = max(1, IDLE_MS_MAX // limits.tick_ms)
        # Enough to check all connections within the idle time.
        self._checks_per_tick = max(LOOKED_AT, limits.connections_max // self._idle_ticks_max + 1)
        self._answer = answer
        self._has_watches = has_watches
        self._log = logger
        self._tick = 0
        self._connections: dict[bytes, _Connection] = {}  # in the order of the checks
        self._refused: dict[str, dict[str, int]] = {}  # by user and by reason

    def admit(self, message: ClientMessage, is_confirmed: bool | None = None) -> ClientFrame | None:
        """Returns the frame that the node must carry out. Returns None if the frame is held, or if
        the client gets an error. `is_confirmed` is None unless HeldFrames.take has returned it.

        A request counts as in flight until its answer is reported with `ended`."""
        identity, frame, key = message
        is_token = self._is_node is not None and not self._is_node(key)
        admitted = self._permitted(message, is_confirmed) if is_token else frame
        if self.membership is not None and key != OWN_GATEWAY:
            admitted = self._of_stranger(message, self.membership())
        if admitted is None:
            return None  # before the count, so that unknown tokens cannot use up the connections
        connection, limits = self._connections.get(identity), self._limits
        if connection is None:
            is_limited = is_token or (self._is_node is None and key != OWN_GATEWAY)
            if is_limited and len(self._connections) >= limits.connections_max:
                text = f"this node serves {limits.connections_max} connections at most"
                self._refuse(message, "connections", f"{text} (setting connections_max)")
                return None
            connection = self._connections[identity] = _Connection(key)
        if connection.key != key:
            self._refuse(message, "key", FOREIGN_KEY)
            return None
        connection.last_tick = self._tick
        if type(frame) not in _WATCH_FRAMES:
            if connection.in_flight >= limits.requests_in_flight_max:
                text = f"{limits.requests_in_flight_max} requests of this connection are pending"
                self._refuse(message, "in_flight", f"{text}; wait for some replies")
                return None
            connection.in_flight += 1
        return admitted

    def _permitted(self, message: ClientMessage, is_confirmed: bool | None) -> ClientFrame | None:
        """Checks the permissions of a token. Returns the same as `admit`."""
        identity, frame, key = message
        denial = UNKNOWN_TOKEN
        if is_confirmed is None and identity in self.held.identities:
            denial = "an earlier request waits"  # the frames of a connection must stay in order
        elif self._store.user_of_token(key) is not None:
            try:
                operations, admitted = token_frames.translate(key, frame)
            except MalformedRequest as error:
                self._refuse(message, "malformed", str(error))
                return None
            if not (denial := self._denial(key, operations)):
                return admitted
        # The other node has accepted a forwarded key, which can be that of the next secret.
        if is_confirmed and not (denial == UNKNOWN_TOKEN and is_forwarded(identity)):
            self._refuse(message, "permission", denial)
        elif is_confirmed is not None or not self.held.hold(message):
            self._refuse(message, "unconfirmed", f"{UNCONFIRMED} ({denial})")
        return None

    def _of_stranger(self, message: ClientMessage, membership: Membership) -> ClientFrame | None:
        try:
            admitted = strangers.admitted_or_refusal(message.frame, membership)
        except MalformedRequest as error:
            self._refuse(message, "malformed", str(error))
            return None
        if isinstance(admitted, str):
            self._refuse(message, "permission", admitted)
            return None
        return admitted

    def _denial(self, key: str, operations: Sequence[Operation]) -> str:
        refusal = self._store.refusal_or_none(as_token(key), operations)
        return "" if refusal is None else str(refusal[1])

    def why_not_watch(self, identity: bytes, key: bytes, range_end: bytes) -> str:
        """Returns why an existing watch is no longer allowed, or "" if it is still allowed."""
        connection = self._connections.get(identity)
        token = "" if connection is None else connection.key
        if self._is_node is None or self._is_node(token):
            return ""
        return self._denial(token, token_frames.reading(key, range_end))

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
        """Returns a copy of the counters, as {"connections": number in use, "refused": {user:
        {reason: count}}}."""
        refused = {name: dict(reasons) for name, reasons in self._refused.items()}
        return {"connections": len(self._connections), "refused": refused}

    def _refuse(self, message: ClientMessage, reason: str, text: str) -> None:
        identity, frame, key = message
        if (connection := self._connections.get(identity)) is not None:
            connection.in_flight += 1  # the error will be reported like any other answer
        self._answer(identity, encode_error(frame.request_id, _CODES[reason], text))
        name = ANYBODY if self._is_node is None else ADMINISTRATOR
        if self._is_node is not None and not self._is_node(key):
            name = self._store.user_of_token(key) or UNKNOWN
        if name not in self._refused and len(self._refused) >= REFUSED_MAX:
            name = OTHERS
        counts = self._refused.setdefault(name, {})
        if reason not in counts:
            self._log.warning("client refused", who=name, reason=reason, why=text)
        counts[reason] = counts.get(reason, 0) + 1

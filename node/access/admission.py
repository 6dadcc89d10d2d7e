"""Admission control: decides whether a client's frame is passed on or refused with an error.

The loop calls this module for every frame, so the common case must be fast. The module limits the
number of active connections and the pending requests per connection, and counts and logs refusals.

A request made with a token is authorized on arrival (engines/auth/authorizer.py), so that a refused
request never reaches the log. An allowed request is given the token's header, and the store checks
it again when it is applied or read.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import Struct

from metastore.engines.store import Store
from metastore.node.access import unauthenticated
from metastore.node.access.audit import ADMINISTRATOR, ANYBODY, UNKNOWN
from metastore.node.logs import Logger
from metastore.node.member_record import Membership
from metastore.node.raft.node import RaftCore
from metastore.node.read_barrier import ReadBarrier, Ticket
from metastore.node.replies import FORWARDED, Replies
from metastore.transport.client_socket import FOLDER_USER, OWN_GATEWAY, ClientMessage
from metastore.transport.limits import REQUESTS_IN_FLIGHT_MAX, RequestLimits
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import Need, PermissionCheck, TokenHeader
from metastore.transport.protocol.envelope import (
    Cancel,
    ClientFrame,
    Confirm,
    Credit,
    Error,
    ErrorCode,
    Hello,
    ProgressRequest,
    ReadLevel,
    Request,
    WaitRequest,
    WatchRequest,
)
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.member_ops import NodeOperation
from metastore.transport.protocol.operations import Claim, Operation
from metastore.transport.protocol.schema import MalformedRequest

HELD_BYTES_MAX: Final = 16 << 20
FRAME_BYTES: Final = 1 << 10  # estimated memory per held frame, excluding its request and keys
_AS_ROOT = (PermissionCheck(Need.ADMIN, b"", b""),)
IDLE_MS_MAX: Final = 60_000  # a connection idle for longer does not count toward connections_max
IDLE_CHECKS_MIN: Final = 256  # minimum number of connections that one tick checks for idleness
# Maximum number of users with their own refusal counters; further users are counted as OTHERS.
REFUSED_MAX: Final = 256
OTHERS: Final = "(others)"
FOREIGN_KEY: Final = "this connection id is already in use with another key"
UNCONFIRMED: Final = "this node cannot confirm that its users and tokens are up to date; try again"
# Trusted without a secret. The socket of a folder limits its connections itself.
_OWN = (OWN_GATEWAY, FOLDER_USER)
# The reason of a refusal, as a short word for the counters, and the code of its error.
_CODES = {
    "permission": ErrorCode.PERMISSION_DENIED,
    "key": ErrorCode.PERMISSION_DENIED,
    "malformed": ErrorCode.INVALID,
    "size": ErrorCode.INVALID,
    "unconfirmed": ErrorCode.UNAVAILABLE,
    "connections": ErrorCode.UNAVAILABLE,
    "in_flight": ErrorCode.UNAVAILABLE,
}
# The watch service replies to these frames directly. All other frames get exactly one reply through
# the replies of the loop.
_WATCH_FRAMES = frozenset((WatchRequest, WaitRequest, Credit, Cancel, ProgressRequest))


class HeldFrames:
    """Holds back frames that this node's state does not allow, until the state is confirmed.

    A node that lags may lack a new token or permission. So it decides again when it has passed the
    read barrier. Allowed frames wait only while the node replays its log, so a node that is cut off
    continues to serve local reads. `identities` are the connections of the held frames."""

    def __init__(
        self, core: RaftCore, barrier: ReadBarrier, is_quarantined: Callable[[], bool]
    ) -> None:
        self._core = core
        self._barrier = barrier
        self._is_quarantined = is_quarantined
        self.identities: set[bytes] = set()
        self._messages: list[ClientMessage] = []
        self._size_bytes = 0
        self._ticket: Ticket | None = None
        self._covered = 0  # how many of the held messages arrived before `_ticket` was taken
        self._ticks_left = 0

    def hold(self, message: ClientMessage) -> bool:
        """Returns False if the buffer is full, or if this node cannot confirm its state now."""
        frame, size_bytes = message.frame, self._size_bytes + FRAME_BYTES
        if isinstance(frame, Request):
            size_bytes += len(frame.request)
        elif isinstance(frame, WatchRequest):
            size_bytes += len(frame.key) + len(frame.range_end)
        elif isinstance(frame, WaitRequest):
            size_bytes += sum(FRAME_BYTES + len(queue.prefix) for queue in frame.queues)
        can_confirm = self._core.hears_leader and not self._is_quarantined()
        if size_bytes > HELD_BYTES_MAX or not can_confirm:
            return False
        self._size_bytes = size_bytes
        self._messages.append(message)
        self.identities.add(message.identity)
        return True

    def flush(self) -> None:
        """Takes one ticket for all held frames, unless earlier frames still wait with theirs."""
        if self._messages and self._ticket is None:
            self._ticket, self._covered = self._barrier.enter(), len(self._messages)
            self._ticks_left = self._core.config.election_timeout_ticks

    def on_tick(self) -> None:
        self._ticks_left -= 1

    @property
    def _is_confirmed(self) -> bool:
        return self._ticket is not None and self._barrier.has_passed(self._ticket)

    @property
    def is_due(self) -> bool:
        """Whether the state is confirmed, or the wait has timed out."""
        return self._ticket is not None and (self._is_confirmed or self._ticks_left <= 0)

    def take(self) -> tuple[list[ClientMessage], bool, list[ClientMessage]]:
        """Removes all frames. Returns those that the ticket covers, whether the state is confirmed
        for them, and the later ones."""
        messages, covered, is_confirmed = self._messages, self._covered, self._is_confirmed
        self._messages, self._size_bytes, self._ticket = [], 0, None
        self.identities.clear()
        return messages[:covered], is_confirmed, messages[covered:]


class TokenRequest(NamedTuple):
    """An allowed request made with a token, with its header. The check has already decoded it."""

    request_id: int
    read_level: ReadLevel
    request: bytes
    may_be_forwarded: bool
    operations: Sequence[Operation]


def _reading(key: bytes, range_end: bytes) -> Sequence[Operation]:
    """Returns the operations that stand for a watch of these keys."""
    return (PermissionCheck(Need.READ, key, range_end),)


class _Connection(Struct):
    """A connection in use. `key` is the public key of the client, or "" without a secret."""

    key: str
    last_tick: int = 0


class RequestAdmission:
    """Checks each frame. Only one thread may use an instance.

    The caller passes each frame to `admit`, and again when `held` returns it."""

    def __init__(
        self,
        is_node: Callable[[str], bool] | None,
        store: Store,
        held: HeldFrames,
        replies: Replies,
        *,
        connections_max: int,
        limits: RequestLimits,
        tick_ms: int,
        has_watches: Callable[[bytes], bool],
        has_leader: Callable[[], bool],
        is_replaying: Callable[[], bool],
        logger: Logger,
        membership: Callable[[], Membership] | None = None,
    ) -> None:
        """`is_node(key)` returns whether a key comes from the secret. Without a secret, all clients
        may do everything. `tick_ms` is the time between two calls of `tick`.
        `has_watches(identity)` returns whether a connection has watches. Such a connection is
        always in use. `membership` returns the members, and is given only if the node serves only
        its own gateway; see unauthenticated.py."""
        self._is_node = is_node
        self._membership = membership
        self._has_leader = has_leader
        self._is_replaying = is_replaying
        self._store = store
        self.held = held
        self._connections_max = connections_max
        self._limits = limits
        self._request_bytes_max = limits.encoded_bytes
        self._txn_items_max = limits.txn_items
        self._idle_ticks_max = max(1, IDLE_MS_MAX // tick_ms)
        # Enough to check all connections within the idle time.
        self._checks_per_tick = max(IDLE_CHECKS_MIN, connections_max // self._idle_ticks_max + 1)
        self._replies = replies
        self._has_watches = has_watches
        self._log = logger
        self._tick = 0
        # The connections by identity, in the order in which `tick` checks them for idleness.
        self._connections: dict[bytes, _Connection] = {}
        self._refused: dict[str, dict[str, int]] = {}  # user -> reason -> number of refusals

    def admit(
        self, message: ClientMessage, is_confirmed: bool | None = None
    ) -> ClientFrame | TokenRequest | None:
        """Returns the frame that the node must carry out. Returns None if the frame is held, or if
        the client gets an error. `is_confirmed` is None unless HeldFrames.take has returned it.
        """
        identity, frame, key = message
        # The socket limits the frames of clients, but not what other members forward.
        if type(frame) is Request and len(frame.request) > self._request_bytes_max:
            self._refuse(message, "size", self._limits.too_large(len(frame.request)))
            return None
        is_token = self._is_node is not None and not self._is_node(key)
        try:
            admitted = self._of_token(message, is_confirmed) if is_token else frame
        except MalformedRequest as error:
            self._refuse(message, "malformed", str(error))
            return None
        if self._membership is not None and key not in _OWN:
            admitted = self._admit_unauthenticated(message, self._membership())
        if admitted is None:
            # Return before counting the connection, so that unknown tokens cannot exhaust the
            # limit.
            return None
        connection = self._connections.get(identity)
        if connection is None:
            is_limited = is_token or (self._is_node is None and key not in _OWN)
            if is_limited and len(self._connections) >= self._connections_max:
                text = f"this node accepts at most {self._connections_max} connections"
                self._refuse(message, "connections", f"{text} (setting connections_max)")
                return None
            connection = self._connections[identity] = _Connection(key)
        if connection.key != key:
            self._refuse(message, "key", FOREIGN_KEY)
            return None
        connection.last_tick = self._tick
        if type(frame) not in _WATCH_FRAMES:
            in_flight = self._replies.expected.get(identity, 0)
            if in_flight >= REQUESTS_IN_FLIGHT_MAX:
                text = f"this connection already has {REQUESTS_IN_FLIGHT_MAX} pending requests"
                self._refuse(message, "in_flight", f"{text}; wait for some replies")
                return None
            self._replies.expected[identity] = in_flight + 1
        return admitted

    def _of_token(
        self, message: ClientMessage, is_confirmed: bool | None
    ) -> ClientFrame | TokenRequest | None:
        """Checks the permissions of a token. Returns the same as `admit`."""
        identity, frame, key = message
        denial, is_unknown = Reason.UNKNOWN_TOKEN.message, self._store.user_of_token(key) is None
        operations: Sequence[Operation] = ()
        if is_confirmed is None and identity in self.held.identities:
            # A connection's frames must stay in order.
            denial, is_unknown = "an earlier request is waiting", False
        elif not is_confirmed and self._is_replaying():
            # The rest of the log may revoke the token.
            denial, is_unknown = "this node is still loading its data", False
        elif not is_unknown:
            if isinstance(frame, Request):
                operations = schema.decode_client_request(frame.request, self._txn_items_max)
            if not (denial := self._denial(key, operations_to_allow(frame, operations))):
                return _with_header(key, frame, operations)
        # The other node has accepted a forwarded key, which can be that of the next secret.
        if is_confirmed and not (is_unknown and identity.startswith(FORWARDED)):
            # "No" is a normal answer to a question about permissions, so nobody is warned.
            is_question = {type(operation) for operation in operations} == {PermissionCheck}
            (self._send_error if is_question else self._refuse)(message, "permission", denial)
        elif is_confirmed is not None or not self.held.hold(message):
            doubt = "the token may not have reached this node yet" if is_unknown else denial
            self._refuse(message, "unconfirmed", f"{UNCONFIRMED} ({doubt})")
        return None

    def _admit_unauthenticated(
        self, message: ClientMessage, membership: Membership
    ) -> ClientFrame | None:
        admitted = unauthenticated.admitted_or_refusal(
            message.frame, membership, has_leader=self._has_leader()
        )
        if isinstance(admitted, str):
            self._refuse(message, "permission", admitted)
            return None
        return admitted

    def _denial(self, key: str, operations: Sequence[Operation]) -> str:
        refusal = self._store.refusal_or_none(TokenHeader(key), operations)
        return "" if refusal is None else refusal.message

    def why_not_watch(self, identity: bytes, key: bytes, range_end: bytes) -> str:
        """Returns why an existing watch is no longer allowed, or "" if it is still allowed."""
        connection = self._connections.get(identity)
        token = "" if connection is None else connection.key
        if self._is_node is None or self._is_node(token):
            return ""
        return self._denial(token, _reading(key, range_end))

    def tick(self) -> None:
        """Checks some connections, and no longer counts those that have been idle for long."""
        self._tick += 1
        connections = self._connections
        for identity in list(islice(connections, self._checks_per_tick)):
            connection = connections.pop(identity)
            is_idle = self._tick - connection.last_tick > self._idle_ticks_max
            if not is_idle or identity in self._replies.expected or self._has_watches(identity):
                connections[identity] = connection  # move it to the end of the queue

    def counters(self) -> dict[str, Any]:
        """Returns a copy of the counters, as {"connections": number in use, "refused": {user:
        {reason: count}}}."""
        refused = {name: dict(reasons) for name, reasons in self._refused.items()}
        return {"connections": len(self._connections), "refused": refused}

    def _send_error(self, message: ClientMessage, reason: str, text: str) -> None:
        identity, frame, _ = message
        expected = self._replies.expected
        # Count the error as an expected reply, because sending it decrements this count.
        expected[identity] = expected.get(identity, 0) + 1
        self._replies.add(identity, Error(frame.request_id, _CODES[reason], text).encode())

    def _refuse(self, message: ClientMessage, reason: str, text: str) -> None:
        self._send_error(message, reason, text)
        _, _, key = message
        name = ANYBODY if self._is_node is None else ADMINISTRATOR
        if self._is_node is not None and not self._is_node(key):
            name = self._store.user_of_token(key) or UNKNOWN
        if name not in self._refused and len(self._refused) >= REFUSED_MAX:
            name = OTHERS
        counts = self._refused.setdefault(name, {})
        if reason not in counts:
            self._log.warning("client refused", who=name, reason=reason, why=text)
        counts[reason] = counts.get(reason, 0) + 1


def operations_to_allow(frame: ClientFrame, operations: Sequence[Operation]) -> Sequence[Operation]:
    """Returns the operations that a token must be allowed, in order to send this frame."""
    if isinstance(frame, Request):
        return operations
    if isinstance(frame, WatchRequest):
        return _reading(frame.key, frame.range_end)
    if isinstance(frame, WaitRequest):  # a worker that cannot claim would delay the messages
        return [Claim(prefix, 0, 0, limit) for prefix, limit in frame.queues]
    # Questions about the leader and the frames about an existing watch need only a known token.
    is_free = isinstance(frame, Hello | Confirm | Credit | Cancel | ProgressRequest)
    return () if is_free else _AS_ROOT


def _with_header(
    key: str, frame: ClientFrame, operations: Sequence[Operation]
) -> ClientFrame | TokenRequest:
    """Adds the header of the token to a request for the store. Raises MalformedRequest."""
    if not isinstance(frame, Request) or isinstance(operations[0], NodeOperation):
        return frame
    operations = (TokenHeader(key), *operations)
    # With the header added, the request must still be valid, so that every replica can decode it.
    schema.check_request(operations)
    request = schema.encode_request(operations)
    return TokenRequest(
        frame.request_id, frame.read_level, request, frame.may_be_forwarded, operations
    )

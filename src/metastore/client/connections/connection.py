"""One connection to one node, the requests pending on it, and the errors that they fail with.

A connection is never repaired. If its channel breaks, the client drops it and creates a new one, so
no reply to an old request can arrive later. Not thread-safe: connections and requests change only
while the driver's lock is held.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from metastore.client.connections.environment import Channel
from metastore.client.connections.watch_state import WatchState
from metastore.client.errors import (
    InvalidRequest,
    MetastoreError,
    OutcomeUnknown,
    PermissionDenied,
    RequestRefused,
    ResponseTooLarge,
    WrongCluster,
    WrongVersion,
)
from metastore.client.results import BatchResult, decode_result
from metastore.transport.addresses import address_for_client, folder_or_none
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.member_ops import CheckReplicas, MoveLeader, NodeOperation
from metastore.transport.protocol.operations import ListAlarms, Operation, SessionOpen, is_read_only
from metastore.transport.protocol.results import Code, Failure, Result, StoreOk

CONNECT_S_MAX = 2.0  # timeout for connecting to a node and receiving its reply to the first HELLO
# Seconds without a message while replies are due. Then the client sends a HELLO.
SILENCE_S_MAX = 1.0
SLOW_S = 0.5  # if the leader is silent for this long, the client asks the other nodes who leads
PING_TIMEOUT_S = 0.5  # timeout for the HELLO to a silent node; a healthy node replies at once
FRAMES_MAX = 512  # the maximum number of frames in a multipart message
# The maximum size of a multipart message in bytes, unless a single frame is larger.
FRAMES_BYTES_MAX = 1 << 20
RECEIVE_MESSAGES_MAX = 256  # the maximum number of messages received per loop iteration
# So many unread frames may have filled a buffer, behind which more are waiting.
BACKLOG_FRAMES_MIN = 64
# Milliseconds for sending the last message after the connection was closed.
SESSION_CLOSE_MS_MAX = 200
# Placeholder ID in the outbox for frames whose reply, if any, does not count for `is_slow`.
NOTICE_ID = 0
_REFUSALS: dict[str, Callable[[str], InvalidRequest | RequestRefused]] = {
    ErrorCode.INVALID: InvalidRequest,
    ErrorCode.TOO_LARGE: ResponseTooLarge,
    ErrorCode.PERMISSION_DENIED: PermissionDenied,
    ErrorCode.NO_SPACE: lambda text: RequestRefused(text, Code.RESOURCE_EXHAUSTED),
    ErrorCode.WRONG_CLUSTER: WrongCluster,
    ErrorCode.WRONG_VERSION: WrongVersion,
}


def _repeats_itself(operations: Sequence[Operation]) -> bool:
    """Returns whether the leader gives the same reply if the request is repeated. Among the
    requests about members, only a transfer of the leadership without a node ID is different. A
    second transfer could undo the first."""
    first = operations[0]
    if isinstance(first, MoveLeader):
        return bool(first.node_id)
    return isinstance(first, NodeOperation)


class PendingRequest:
    """One request: its operations, its progress and its result.

    is_sent: the request was sent on its current connection, and there is no reply yet.
    reply_lost: the request was sent before, and the client can no longer receive the reply. The
        cluster may have applied the request.
    is_forwarded: the node of the current connection forwards the request to the leader.
    """

    __slots__ = (
        "after_watch",
        "deadline",
        "encoded",
        "error",
        "index",
        "is_done",
        "is_forwarded",
        "is_idempotent",
        "is_of_members",
        "is_read",
        "is_repeatable",
        "is_sent",
        "level",
        "met_quarantine",
        "needs_barrier",
        "on_done",
        "operations",
        "plain_encoded",
        "reason",
        "reply_lost",
        "results",
        "round",
        "sent_at",
        "sequence",
        "session",
        "term",
        "too_large_for",
        "wants_session",
    )

    def __init__(
        self,
        operations: Sequence[Operation],
        level: ReadLevel,
        deadline: float,
        *,
        use_sessions: bool = False,
    ) -> None:
        self.operations = operations
        self.plain_encoded = self.encoded = schema.encode_request(operations)
        self.is_read = is_read_only(operations)
        # For an idempotent request, it does not matter whether the cluster applied it twice, once
        # or not at all.
        self.is_idempotent = self.is_read or all(op.is_idempotent for op in operations)
        self.is_repeatable = self.is_idempotent or _repeats_itself(operations)
        # The store contains the sessions, and requests about members never reach the store.
        self.is_of_members = bool(operations) and isinstance(operations[0], NodeOperation)
        self.wants_session = use_sessions and not self.is_of_members and not self.is_repeatable
        self.session: object | None = None
        self.sequence = 0
        self.level = level if self.is_read else ReadLevel.LINEARIZABLE
        # The Round that began after this request, and that must confirm a provisional result.
        self.round: object | None = None
        # Whether the leader must collect the quorum, because this is a write or a round has failed.
        self.needs_barrier = not self.is_read
        self.deadline = deadline  # in seconds on the driver's `now()` clock
        # The number of the last watch that a node must accept before this request is sent, or 0.
        self.after_watch = 0
        self.sent_at = 0.0  # timestamp taken just before the request was last sent
        self.is_sent = False
        # The last connection for which the request was too large, or None. The client asks that
        # node for its current limit and leader before it fails the request.
        self.too_large_for: object | None = None
        self.met_quarantine = False  # whether a quarantined replica has refused the request
        self.is_forwarded = False
        self.reply_lost = False
        self.is_done = False
        # Called when the request succeeds or fails. Must not block or raise.
        self.on_done: Callable[[], None] | None = None
        self.results: Sequence[Result] = ()
        self.term = 0  # the term of the node that replied
        # The reply reflects no changes beyond this index of the Raft log.
        self.index = 0
        self.error: MetastoreError | None = None
        # Why the request has not been served so far.
        self.reason = "the timeout expired before the request could be sent"

    @property
    def opens_session(self) -> bool:
        return isinstance(self.operations[0], SessionOpen)

    @property
    def has_failure(self) -> bool:
        """True if the request ended with an error, or the cluster refused one of its operations."""
        is_complete = len(self.results) == len(self.operations)
        return not is_complete or any(isinstance(result, Failure) for result in self.results)

    @property
    def uses_keys(self) -> bool:
        """Whether the request is about more than the members and the alarms."""
        return not isinstance(self.operations[-1], NodeOperation | ListAlarms)

    def may_be_sent_again(self) -> bool:
        """Returns whether the client may send the request again if it was sent without a reply."""
        return self.is_repeatable or self.session is not None

    def may_have_happened(self) -> bool:
        """Returns whether the cluster may have applied the request."""
        return (self.is_sent or self.reply_lost) and not self.is_idempotent

    def revision_in(self, results: Sequence[Result]) -> int:
        """Returns the revision of the store in these results, or 0 if the results contain none."""
        last = results[-1]
        return last.revision if isinstance(last, StoreOk) else 0

    def finish(self, results: Sequence[Result], term: int = 0, index: int = 0) -> None:
        self.results = results
        self.term = term
        self.index = index
        self._end()

    def fail(self, error: MetastoreError) -> None:
        self.error = error
        self._end()

    def _end(self) -> None:
        self.is_done = True
        if self.on_done is not None:
            self.on_done()


def results_of(request: PendingRequest) -> list[BatchResult]:
    """Returns the results of a finished request, in the order of its operations. Raises the error
    of the request if it failed."""
    if request.error is not None:
        # Each caller gets a new traceback, because several requests can share one error.
        raise request.error.with_traceback(None)
    if len(request.results) != len(request.operations):
        raise WrongVersion(
            f"the node sent {len(request.results)} results for {len(request.operations)} operations"
        )
    pairs = zip(request.operations, request.results, strict=True)
    return [decode_result(operation, result) for operation, result in pairs]


class Connection:
    """A connection to one node. `is_ready` is True when the node has answered with a WELCOME.
    `is_broken` stays True after the channel has ended."""

    def __init__(
        self,
        channel: Channel,
        endpoint: str,
        now: Callable[[], float],
        curve: CurveClient | None = None,
    ) -> None:
        """`curve` has the keys with which the channel encrypts. `now` returns the seconds of
        base/clock.py, or of its replacement in a simulation."""
        self.channel = channel
        self.endpoint = endpoint  # the address of the node's client socket
        self.address = address_for_client(endpoint)  # the form shown in logs and errors
        self.curve = curve
        self.refusal = ""  # why the node or this client refused the connection; otherwise empty
        # The reason, if the node currently serves only member and alarm requests.
        self.not_serving = ""
        self.is_ready = False
        self.is_broken = False
        self.is_closed = False
        self.in_flight: dict[int, PendingRequest] = {}
        # Requests that were resent because the node was unresponsive. Its reply can still arrive.
        self.superseded: dict[int, PendingRequest] = {}
        self.watches: dict[int, WatchState] = {}  # request ID of the WATCH frame -> watch
        self.hello_ids: set[int] = set()  # request IDs of HELLO frames without a reply
        self.hello_cluster_id = 0  # the cluster ID that `send_hello` last sent to the node
        # The HELLO that waits for a new leader: its request ID (0: none), `other_than` and time.
        self.leader_poll_id = 0
        self.other_than = 0
        self.asked_at = -math.inf
        self.node_id = 0  # `node_id` and `voters` come from the node's last WELCOME frame
        self.voters: Sequence[int] = ()
        self.made_at = now()
        self.heard_at = self.made_at
        # When the client first sent a request after it last heard from the node (`heard_at`).
        self._unanswered_since = 0.0
        # When the client first queued a HELLO after it last heard from the node.
        self._hello_at = 0.0
        self._outbox: deque[tuple[int, bytes]] = deque()
        self._linger_ms_min = 0
        self._now = now

    def send_hello(self, request_id: int, cluster_id: int) -> None:
        """Queues a HELLO, which asks the node for its ID, the leader and the members."""
        self.hello_ids.add(request_id)
        self.hello_cluster_id = cluster_id
        if not self._is_hello_pending():
            # The time of queueing counts, not the time of sending, because the channel to a stopped
            # node can be full.
            self._hello_at = self._now()
        self._outbox.append((request_id, envelope.Hello(request_id, cluster_id).encode()))

    def ask_for_leader(self, request_id: int, cluster_id: int, other_than: int) -> None:
        """Queues a HELLO that the node answers when it knows a leader other than this one. The
        reply is never overdue."""
        self.leader_poll_id = request_id
        self.other_than = other_than
        self.asked_at = self._now()
        self.queue_notice(envelope.Hello(request_id, cluster_id, other_than).encode())

    def queue(
        self, request_id: int, request: PendingRequest, *, is_forwarded: bool = False
    ) -> None:
        """Queues a request. With `is_forwarded`, the node forwards the request to the leader if the
        node itself does not lead."""
        request.is_forwarded = is_forwarded
        level = request.level if request.round is None else ReadLevel.PROVISIONAL
        frame = envelope.Request(request_id, level, request.encoded, is_forwarded)
        self.in_flight[request_id] = request
        self._outbox.append((request_id, frame.encode()))

    def queue_watch(self, request_id: int, watch: WatchState, frame: bytes) -> None:
        self.watches[request_id] = watch
        self._outbox.append((request_id, frame))

    def queue_notice(self, frame: bytes) -> None:
        """Queues a frame whose reply, if there is one, does not count for `is_slow`."""
        self._outbox.append((NOTICE_ID, frame))

    def send_queued(self) -> None:
        """Sends all queued frames, many in one message, until the channel accepts no more."""
        while self._outbox and not self.is_broken:
            batch = self._next_batch()
            if not batch:
                return
            # Read the clock before sending, so that a lease's lifetime is never overestimated.
            now = self._now()
            if not self.channel.send([frame for _, frame in batch]):
                self._outbox.extendleft(reversed(batch))
                return
            # A HELLO must not restart the time of requests that already wait.
            expected = self.in_flight or self.hello_ids
            expects_reply = any(key in expected or key in self.watches for key, _ in batch)
            if expects_reply and self._unanswered_since <= self.heard_at:
                self._unanswered_since = now
            for request_id, _ in batch:
                request = self.in_flight.get(request_id)
                if request is not None:
                    request.is_sent = True
                    request.sent_at = now

    def _next_batch(self) -> list[tuple[int, bytes]]:
        batch: list[tuple[int, bytes]] = []
        size_bytes = 0
        while self._outbox and len(batch) < FRAMES_MAX:
            request_id, frame = self._outbox[0]
            size_bytes += len(frame)
            if batch and size_bytes > FRAMES_BYTES_MAX:
                break
            self._outbox.popleft()
            if request_id == NOTICE_ID or self._must_be_sent(request_id):
                batch.append((request_id, frame))
        return batch

    def _must_be_sent(self, request_id: int) -> bool:
        """Returns whether a queued frame must still be sent. A request that timed out before
        sending was reported as not applied, so it must not be sent. Closed watches are not sent
        either."""
        return (
            request_id in self.in_flight
            or request_id in self.hello_ids
            or request_id in self.watches
        )

    def receive(self) -> Iterator[bytes]:
        """Yields the frames that have arrived, from at most RECEIVE_MESSAGES_MAX messages."""
        for _ in range(RECEIVE_MESSAGES_MAX):
            if self.is_closed:
                return
            frames = self.channel.receive_or_none()
            if frames is None:
                return
            self.heard_at = self._now()
            yield from frames

    def may_have_backlog(self, received_count: int) -> bool:
        """Returns whether more may be waiting behind the frames that `receive` has just yielded."""
        # A node that has frozen in the middle of a frame must not delay every later read.
        is_sending = self.channel.has_partial_frame and not self._is_hello_pending()
        return received_count >= BACKLOG_FRAMES_MIN or is_sending

    def has_forwarded(self) -> bool:
        """Returns whether the node is forwarding requests to the leader."""
        return any(request.is_forwarded for request in self.in_flight.values())

    def check_broken(self) -> bool:
        """Returns whether the connection is broken. The caller must then still receive the messages
        that arrived before."""
        if not self.is_broken and self.channel.check_broken():
            self.is_broken = True
            self.refusal = self.channel.refusal
        return self.is_broken

    @property
    def ending(self) -> str:
        """The reason why the connection is broken."""
        if self.refusal or self.is_ready:
            return self.refusal or "the connection broke"
        if self.channel.is_reached:
            return "the node disconnected without replying; check the node's port"
        if folder_or_none(self.endpoint) is not None:
            return "connection refused"
        # A node's address has its base port or none, but a firewall must allow the client port.
        return f"connection refused on client port {self.endpoint.rpartition(':')[2]}"

    def needs_ping(self, now: float) -> bool:
        """Returns whether a reply is overdue, so that the client must send a HELLO. The node may be
        stopped, or busy with one long request (Hash). Only a working node replies to the HELLO."""
        return self._is_reply_overdue(now, SILENCE_S_MAX) and not self._is_hello_pending()

    def is_unresponsive(self, now: float) -> bool:
        """Returns whether a reply is overdue and the node has not replied to a HELLO either. The
        node may have been stopped. Only a message from the node ends this state, not the time-out
        of the requests."""
        is_ignored = self._is_hello_pending() and now - self._hello_at > PING_TIMEOUT_S
        return is_ignored and self._is_reply_overdue(now, SILENCE_S_MAX)

    def is_slow(self, now: float) -> bool:
        """Returns whether a reply is so late that another node may lead soon."""
        return self._is_reply_overdue(now, SLOW_S)

    def _is_reply_overdue(self, now: float, limit_s: float) -> bool:
        is_expected = bool(self.in_flight) or self._unanswered_since > self.heard_at
        return is_expected and now - max(self.heard_at, self._unanswered_since) > limit_s

    def _is_hello_pending(self) -> bool:
        """Returns whether a HELLO is in flight and no message has arrived since."""
        return self._hello_at > self.heard_at

    def connect_timed_out(self, now: float) -> bool:
        """Returns whether the node has not answered the first HELLO in time."""
        return not self.is_ready and now - self.made_at > CONNECT_S_MAX

    def cancel_watches(self) -> None:
        """Ends the watches at the node before `close`, if this is possible without waiting. The
        node would otherwise keep them until it fails to send a progress notification."""
        if self.is_broken:
            return
        cancels = [envelope.Cancel(request_id).encode() for request_id in self.watches]
        for start in range(0, len(cancels), FRAMES_MAX):
            # Bypass the outbox, whose requests must stay unsent.
            if self.channel.send(cancels[start : start + FRAMES_MAX]):
                self._linger_ms_min = SESSION_CLOSE_MS_MAX

    def close(self, linger_ms: int = 0) -> None:
        """Closes the connection. `linger_ms` is the time in milliseconds for sending messages that
        are already in the channel. Closing again has no effect."""
        if self.is_closed:
            return
        self.is_broken = self.is_closed = True
        self.channel.close(max(linger_ms, self._linger_ms_min))


def end_request(request: PendingRequest, error: MetastoreError, reason: str) -> None:
    """Ends a request with `error`. If the operations may have been applied, ends it with
    OutcomeUnknown and the text `reason` instead."""
    request.fail(unknown_of(request, reason) if request.may_have_happened() else error)


def unknown_of(request: PendingRequest, reason: str) -> OutcomeUnknown:
    """Returns the error for a request whose outcome is not known."""
    if not request.is_of_members:
        return unknown_write(reason)
    if isinstance(request.operations[0], CheckReplicas):
        return OutcomeUnknown(f"{reason}; the check may still be running, and is safe to retry")
    return OutcomeUnknown(
        f"{reason}; the members or the leader may have changed, or may still change, so check the "
        "member list before retrying"
    )


def unknown_write(reason: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"{reason}; the write may have been applied or may still be, so read the keys before "
        "retrying"
    )


def refusal_error(code: str, text: str) -> InvalidRequest | RequestRefused:
    """Returns the error for a node's refusal. An unknown code becomes InvalidRequest."""
    return _REFUSALS.get(code, InvalidRequest)(text)


def too_large(size_bytes: int) -> ResponseTooLarge:
    return ResponseTooLarge(
        f"the reply is too large ({size_bytes} bytes); set a limit, or use scan()"
    )

"""One request from its encoding to its result, and the errors that it can fail with.

routing.py decides what happens to a request. Not thread-safe.
"""

from collections.abc import Callable, Sequence
from itertools import count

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
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ErrorCode, ReadLevel
from metastore.transport.protocol.member_ops import CheckReplicas, MoveLeader, NodeOperation
from metastore.transport.protocol.operations import ListAlarms, Operation, SessionOpen, is_read_only
from metastore.transport.protocol.results import Code, Failure, Result, StoreOk

_REFUSALS: dict[str, Callable[[str], InvalidRequest | RequestRefused]] = {
    ErrorCode.INVALID: InvalidRequest,
    ErrorCode.TOO_LARGE: ResponseTooLarge,
    ErrorCode.PERMISSION_DENIED: PermissionDenied,
    ErrorCode.NO_SPACE: lambda text: RequestRefused(text, Code.RESOURCE_EXHAUSTED),
    ErrorCode.WRONG_CLUSTER: WrongCluster,
    ErrorCode.WRONG_VERSION: WrongVersion,
}
_SERIALS = count()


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

    A request may take several attempts. Only its own methods change its progress:

    is_sent: the current attempt was sent, and has been neither rejected nor given up for a retry.
    reply_lost: an earlier attempt was sent, and the client can no longer receive the reply. The
        cluster may have applied the request.
    is_done: the request has its results or its error. This is final, and independent of `is_sent`,
        because a caller that stops waiting can fail a request that is still in flight.
    """

    __slots__ = (
        "after_watch",
        "awaits_upgrade",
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
        "serial",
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
        self.level = level if self.is_read else ReadLevel.LINEARIZABLE
        self.deadline = deadline  # in seconds on the driver's `now()` clock

        # Set by the caller
        # The number of the last watch that a node must accept before this request is sent, or 0.
        self.after_watch = 0
        # Whether the request is retried while the cluster version is too low for it.
        self.awaits_upgrade = True
        # Called when the request succeeds or fails. Must not block or raise.
        self.on_done: Callable[[], None] | None = None

        # Set by sessions.py, which also adds the session's header to `encoded`
        self.session: object | None = None
        self.sequence = 0

        # For quorum_reads.py
        # The Round that began after this request, and that must confirm a provisional result.
        self.round: object | None = None
        # Whether the leader must collect the quorum, because this is a write or a round has failed.
        self.needs_barrier = not self.is_read

        # For routing.py
        self.serial = next(_SERIALS)  # higher for each later request
        self.is_forwarded = False  # whether the current attempt goes through another node
        # The last connection for which the request was too large, or None. The client asks that
        # node for its current limit and leader before it fails the request.
        self.too_large_for: object | None = None
        self.met_quarantine = False  # whether a quarantined replica has refused the request
        # Why the request has not been served so far.
        self.reason = "the timeout expired before the request could be sent"

        # Progress and outcome
        self.is_sent = False
        self.sent_at = 0.0  # timestamp taken just before the request was last sent
        self.reply_lost = False
        self.is_done = False
        self.results: Sequence[Result] = ()
        self.term = 0  # the term of the node that replied
        self.index = 0  # the reply reflects no changes beyond this index of the Raft log
        self.error: MetastoreError | None = None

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

    def on_sent(self, now: float) -> None:
        self.is_sent = True
        self.sent_at = now

    def end_attempt(self, *, reply_lost: bool) -> None:
        """Ends the current attempt. With `reply_lost`, an attempt that was sent may have been
        applied. Otherwise, the node has replied that it had no effect."""
        self.reply_lost |= reply_lost and self.is_sent
        self.is_sent = False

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
    if code == ErrorCode.INVALID and "unknown operation" in text:
        # An older node cannot tell a later release's operation from a malformed one.
        advice = "the nodes run an older release than this client, so upgrade the nodes first"
        text = f"the request requires a higher cluster version ({text}); {advice}"
    return _REFUSALS.get(code, InvalidRequest)(text)


def too_large(size_bytes: int) -> ResponseTooLarge:
    return ResponseTooLarge(
        f"the reply is too large ({size_bytes} bytes); set a limit, or use scan()"
    )

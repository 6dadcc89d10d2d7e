"""One request: its operations, its progress and its result.

A PendingRequest only stores data. The driver changes it while the driver's lock is held.
"""

from collections.abc import Callable, Sequence
from typing import Any, Literal, TypeAlias

from metastore.client.errors import InvalidRequest, MetastoreError
from metastore.transport.protocol import auth_ops, member_ops, schema
from metastore.transport.protocol.envelope import ReadLevel

Level: TypeAlias = Literal["linearizable", "lease", "local"]
LEVELS = {level.name.lower(): level for level in ReadLevel}
# Writes that have no additional effect if they are applied twice, so they need no session, and the
# headers that name a user.
_HARMLESS = frozenset((schema.Op.LEASE_KEEP_ALIVE, schema.Op.SESSION_OPEN, *auth_ops.USER_HEADERS))


def _repeats_itself(operations: Sequence[schema.Operation]) -> bool:
    """Returns whether the leader gives the same reply if the request is repeated. Among the
    requests about members, only a transfer of the leadership without a node id is different. A
    second transfer could undo the first."""
    kind = operations[0][0]
    is_named_move = kind == member_ops.MOVE_LEADER and bool(operations[0][1])
    return kind in (member_ops.MEMBER_CHANGE, member_ops.CHECK_REPLICAS) or is_named_move


def to_level(name: str) -> ReadLevel:
    """Returns the read level with this name. Raises InvalidRequest if `name` is not "linearizable",
    "lease" or "local"."""
    level = LEVELS.get(name) if isinstance(name, str) else None
    if level is None:
        raise InvalidRequest(f"level must be one of {', '.join(LEVELS)}, not {name!r}")
    return level


class PendingRequest:
    """A request and its state.

    is_sent: the request was sent on its current connection, and there is no reply yet.
    is_lost: the request was sent before, and the client can no longer receive the reply. The
        cluster may have applied the request.
    is_forwarded: the node of the current connection forwards the request to the leader.
    """

    __slots__ = (
        "deadline",
        "error",
        "follows",
        "index",
        "is_done",
        "is_fenced_off",
        "is_forwarded",
        "is_harmless",
        "is_lost",
        "is_of_members",
        "is_read",
        "is_repeatable",
        "is_sent",
        "level",
        "on_done",
        "operations",
        "plain_request",
        "reason",
        "request",
        "results",
        "sent_at",
        "sequence",
        "session",
        "term",
        "wants_session",
    )

    def __init__(
        self,
        operations: Sequence[schema.Operation],
        level: ReadLevel,
        deadline: float,
        *,
        use_sessions: bool = False,
    ) -> None:
        self.operations = operations
        self.plain_request = self.request = schema.encode_request(operations)
        self.is_read = schema.is_read_only(operations) or operations[0][0] == member_ops.MEMBERS
        # For a harmless request, it does not matter whether the cluster applied it twice, once or
        # not at all.
        self.is_harmless = self.is_read or all(op[0] in _HARMLESS for op in operations)
        self.is_repeatable = self.is_harmless or _repeats_itself(operations)
        # The store contains the sessions, and requests about members never reach the store.
        self.is_of_members = operations[0][0] in member_ops.MEMBER_OPERATIONS
        self.wants_session = use_sessions and not self.is_of_members and not self.is_repeatable
        self.session: object | None = None
        self.sequence = 0
        self.level = level if self.is_read else ReadLevel.LINEARIZABLE
        self.deadline = deadline  # in seconds of the driver's `now()`
        # The number of the last watch that a node must accept before this call is sent, or 0.
        self.follows = 0
        self.sent_at = 0.0  # at or shortly before the last sending
        self.is_sent = False
        self.is_fenced_off = False  # a fenced replica has refused the request
        self.is_forwarded = False
        self.is_lost = False
        self.is_done = False
        self.on_done: Callable[[], None] | None = None  # must not block or raise
        self.results: Sequence[Any] = ()
        self.term = 0  # the term of the node that replied
        self.index = 0  # of the log; see envelope.Results
        self.error: MetastoreError | None = None
        # Why the request has not been served so far.
        self.reason = "its time limit ended before it could be sent"

    @property
    def opens_session(self) -> bool:
        return bool(self.operations[0][0] == schema.Op.SESSION_OPEN)

    @property
    def has_failure(self) -> bool:
        """True if the request ended with an error, or the cluster refused one of its operations."""
        is_complete = len(self.results) == len(self.operations)
        return not is_complete or any(result[0] != schema.Code.OK for result in self.results)

    def may_be_sent_again(self) -> bool:
        """Returns whether the client may send the request again if it was sent without a reply."""
        return self.is_repeatable or self.session is not None

    def may_have_happened(self) -> bool:
        """Returns whether the cluster may have applied the request."""
        return (self.is_sent or self.is_lost) and not self.is_harmless

    def revision_in(self, results: Sequence[Any]) -> int:
        """Returns the revision of the store in these results, or 0 if the results contain none."""
        last = results[-1]
        return 0 if self.is_of_members or last[0] != schema.Code.OK else int(last[1])

    def finish(self, results: Sequence[Any], term: int = 0, index: int = 0) -> None:
        self.results, self.term, self.index = results, term, index
        self._end()

    def fail(self, error: MetastoreError) -> None:
        self.error = error
        self._end()

    def _end(self) -> None:
        self.is_done = True
        if self.on_done is not None:
            self.on_done()

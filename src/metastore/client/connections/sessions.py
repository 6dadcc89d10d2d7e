"""Numbers a client's writes, so that the cluster can deduplicate retries (dissertation, §6.3).

The client opens a session at its first write, and a new one if the cluster has deleted the old one.
Not thread-safe. No method blocks.
"""

import struct
from collections import deque
from collections.abc import Callable, Sequence

from metastore.client.connections.request import PendingRequest
from metastore.client.errors import InvalidRequest, NotRaftLeader, ReplicaCorrupt, RequestRefused
from metastore.client.requests.admission import admitted_as
from metastore.client.results import ErrorResult, error_of
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Flag, SessionClose, SessionHeader, SessionOpen
from metastore.transport.protocol.results import Failure, Result

# Seconds for one attempt to open a session; the waiting requests have their own limits.
OPEN_S_MAX = 5.0
# The maximum number of numbered writes without a reply. A node stores 1024 replies of a session.
# The client can request the reply to its oldest write again as long as this write is in flight.
UNANSWERED_MAX = 1000
# A request that has not ended so long after its deadline was lost in a turn cut short by Ctrl-C.
LOST_S = 2.0
SESSION_ID_MAX = (1 << 63) - 1

_REFUSALS = (Reason.SESSION_NOT_FOUND, Reason.SESSION_ANSWERED, Reason.REPLY_TOO_LARGE)
# If opening a session fails with one of these errors, the waiting requests end with the same error.
_FINAL = (InvalidRequest, RequestRefused, NotRaftLeader, ReplicaCorrupt)

# A SessionHeader, encoded as msgpack by hand, so that the operations are encoded only once.
_SESSION_CODE = schema.code_of(SessionHeader)
_HEADER = struct.Struct(">BBBQBQBQ")
_ARRAY_4 = 0x94
_UINT_64 = 0xCF
_ARRAY_16 = 0xDC
_SMALL_ARRAY = 0x90
_SMALL_ARRAY_MAX = 15
# Adding the header can also lengthen the request's array prefix by two bytes.
HEADER_BYTES_MAX = _HEADER.size + 2


def add_header(encoded: bytes, count: int, session: int, sequence: int, below: int) -> bytes:
    """Returns the encoded request of `count` operations with a session header in front of them."""
    header = _HEADER.pack(
        _ARRAY_4, _SESSION_CODE, _UINT_64, session, _UINT_64, sequence, _UINT_64, below
    )
    operations = encoded[1:] if count <= _SMALL_ARRAY_MAX else encoded[3:]
    if count < _SMALL_ARRAY_MAX:
        return bytes((_SMALL_ARRAY | (count + 1),)) + header + operations
    return struct.pack(">BH", _ARRAY_16, count + 1) + header + operations


class Session:
    """One session in the cluster. Each request gets the next sequence number."""

    __slots__ = ("_next_sequence", "_unanswered", "session_id")

    def __init__(self, session_id: int) -> None:
        self.session_id = session_id
        self._next_sequence = 1
        # The first request has no reply yet. Later requests may already have replies.
        self._unanswered: deque[PendingRequest] = deque()

    def number(self, request: PendingRequest, now: float) -> bool:
        """Gives the request the next number of the session. Returns False if too many requests are
        in flight."""
        unanswered = self._unanswered
        while unanswered and (
            unanswered[0].is_done
            or unanswered[0].session is not self
            or unanswered[0].deadline + LOST_S < now
        ):
            unanswered.popleft()
        below = unanswered[0].sequence if unanswered else self._next_sequence
        if self._next_sequence - below >= UNANSWERED_MAX:
            return False
        request.session = self
        request.sequence = self._next_sequence
        request.encoded = add_header(
            request.plain_encoded, len(request.operations), self.session_id, request.sequence, below
        )
        self._next_sequence += 1
        unanswered.append(request)
        return True

    def repeat_as_new_work(self, request: PendingRequest) -> None:
        """Prepares a request that was refused at the ceiling, but whose earlier attempt may have
        been applied. New work is refused only in the log, after the session has deduplicated it, so
        the next reply is definite."""
        operations = [admitted_as(Flag.NEW_WORK, operation) for operation in request.operations]
        encoded = schema.encode_request(operations)
        request.encoded = add_header(encoded, len(operations), self.session_id, request.sequence, 0)


class Sessions:
    """The session of one client. There is at most one at a time."""

    def __init__(self, randbelow: Callable[[int], int]) -> None:
        """`randbelow` draws the session IDs. Two clients of a cluster must never draw the same
        id."""
        self._randbelow = randbelow
        self._session: Session | None = None
        self._next: Session | None = None  # the session that is being opened
        self._opening: PendingRequest | None = None

    def admit(self, request: PendingRequest, now: float) -> bool:
        """Returns whether the request can be sent now. Gives the request a number if it has none.
        If the session could not be opened, ends the request with the same error."""
        if request.session is not None:
            return True
        self._settle()
        if self._session is not None:
            return self._session.number(request, now)
        if self._opening is not None and isinstance(self._opening.error, _FINAL):
            request.fail(self._opening.error)
        return False

    @property
    def why_not_admitted(self) -> str:
        if self._session is None:
            return "the client's session is not open yet"
        return (
            f"{UNANSWERED_MAX} earlier writes of this client have no reply yet; send fewer at a "
            "time, or increase timeout_s"
        )

    def forget_failure(self) -> None:
        """Allows a new attempt after the cluster has refused to open a session. The requests that
        waited for that session have ended."""
        if self._opening is not None and isinstance(self._opening.error, _FINAL):
            self._opening = None

    def opening_or_none(self, now: float) -> PendingRequest | None:
        """Returns the request that opens a session. Returns None if a session is already open or
        being opened.

        Each attempt uses a new session ID. A delayed request with an old ID could open that session
        again after the cluster has deleted it. The session would then have no record of earlier
        writes, so the cluster could apply them twice.
        """
        opening = self._opening
        is_opening = opening is not None and not opening.is_done and now < opening.deadline + LOST_S
        if self._session is not None or is_opening:
            return None
        self._next = Session(1 + self._randbelow(SESSION_ID_MAX))
        operation = SessionOpen(self._next.session_id)
        self._opening = PendingRequest([operation], ReadLevel.LINEARIZABLE, now + OPEN_S_MAX)
        return self._opening

    def _settle(self) -> None:
        """Processes the result of the opening."""
        opening = self._opening
        if opening is None or not opening.is_done or opening.error is not None:
            return
        (result,) = opening.results
        if not isinstance(result, Failure):
            self._session, self._next, self._opening = self._next, None, None
        else:
            opening.error = error_of(
                ErrorResult(result.code, f"cannot open a session: {result.message}", result.name)
            )

    def refusal_or_none(self, request: PendingRequest, results: Sequence[Result]) -> Reason | None:
        """Returns the reason for which the session refused the whole request. Returns None if the
        session did not refuse it."""
        if request.session is None or len(results) != 1:
            return None
        (result,) = results
        return result.reason if isinstance(result, Failure) and result.reason in _REFUSALS else None

    def renumber(self, request: PendingRequest, refusal: Reason) -> None:
        """Prepares a refused request for a new number. The request was certainly not applied."""
        if refusal is Reason.SESSION_NOT_FOUND and request.session is self._session:
            self._session = None
        request.session = None
        request.encoded = request.plain_encoded

    def closing_or_none(self) -> PendingRequest | None:
        """Returns the request that closes the session, or None if there is no session."""
        self._settle()
        if self._session is None:
            return None
        operation = SessionClose(self._session.session_id)
        return PendingRequest([operation], ReadLevel.LINEARIZABLE, 0.0)


def why_unknown(refusal: Reason) -> str:
    """Returns the reason why the outcome of a write is unknown. The first reply to the write was
    lost, and the session refused the repeated request."""
    if refusal is Reason.REPLY_TOO_LARGE:
        return (
            "the write was applied, but its reply was lost and was too large to be stored for a "
            "retry"
        )
    return f"the reply was lost, and the cluster has no record of the write ({refusal.message})"

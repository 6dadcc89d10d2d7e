"""The session of a client: numbers the writes, so that the cluster applies a repeated write only
once.

§6.3 of the dissertation. The client opens a session at the first write, and a new one if the
cluster has deleted the old one. This module makes decisions and assigns numbers, but sends nothing.
The router calls it while the driver's lock is held.
"""

import struct
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from metastore.client.connections.pending_request import PendingRequest
from metastore.client.errors import InvalidRequest, NotRaftLeader, ReplicaCorrupt, RequestRefused
from metastore.client.results import Refused, error_of
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel

# Seconds for one attempt to open a session; the waiting calls have their own limits.
OPEN_S_MAX = 5.0
# The maximum number of numbered writes without a reply. A node stores 1024 replies of a session.
# The client can request the reply to its oldest write again as long as this write is in flight.
UNANSWERED_MAX = 1000
# A call that has not ended so long after its deadline was lost in a turn that Ctrl-C has cut short.
LOST_S = 2.0
SESSION_ID_MAX = (1 << 63) - 1

_REFUSALS = frozenset((schema.SESSION_NOT_FOUND, schema.SESSION_ANSWERED, schema.REPLY_TOO_LARGE))
# If opening a session fails with one of these errors, the waiting calls end with the same error.
_FINAL = (InvalidRequest, RequestRefused, NotRaftLeader, ReplicaCorrupt)

# The header [SESSION, session, sequence, answered_below], encoded as msgpack by hand. A packer for
# each write would need more time than the rest of the write.
_HEADER = struct.Struct(">BBBQBQBQ")
_ARRAY_4, _UINT_64, _ARRAY_16 = 0x94, 0xCF, 0xDC
_SMALL_ARRAY, _SMALL_ARRAY_MAX = 0x90, 15
HEADER_BYTES_MAX = _HEADER.size + 2  # the surrounding array can need two more bytes


def add_header(request: bytes, count: int, session: int, sequence: int, below: int) -> bytes:
    """Returns the encoded request of `count` operations with a session header in front of them."""
    header = _HEADER.pack(
        _ARRAY_4, schema.Op.SESSION, _UINT_64, session, _UINT_64, sequence, _UINT_64, below
    )
    operations = request[1:] if count <= _SMALL_ARRAY_MAX else request[3:]
    if count < _SMALL_ARRAY_MAX:
        return bytes((_SMALL_ARRAY | (count + 1),)) + header + operations
    return struct.pack(">BH", _ARRAY_16, count + 1) + header + operations


class Session:
    """One session in the cluster. Each call gets the next sequence number."""

    __slots__ = ("_next_sequence", "_unanswered", "session_id")

    def __init__(self, session_id: int) -> None:
        self.session_id = session_id
        self._next_sequence = 1
        # The first call has no reply yet. Later calls may already have replies.
        self._unanswered: deque[PendingRequest] = deque()

    def number(self, call: PendingRequest, now: float) -> bool:
        """Gives the call the next number of the session. Returns False if too many calls are in
        flight."""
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
        call.session, call.sequence = self, self._next_sequence
        call.request = add_header(
            call.plain_request, len(call.operations), self.session_id, call.sequence, below
        )
        self._next_sequence += 1
        unanswered.append(call)
        return True


class Sessions:
    """The session of one client. There is at most one at a time."""

    def __init__(self, randbelow: Callable[[int], int]) -> None:
        """`randbelow` draws the session ids. Two clients of a cluster must never draw the same
        id."""
        self._randbelow = randbelow
        self._session: Session | None = None  # the open session
        self._next: Session | None = None  # the session that is being opened
        self._opening: PendingRequest | None = None

    def admit(self, call: PendingRequest, now: float) -> bool:
        """Returns whether the call can be sent now. Gives the call a number if it has none. If the
        session could not be opened, ends the call with the same error."""
        if call.session is not None:
            return True
        self._settle()
        if self._session is not None:
            return self._session.number(call, now)
        if self._opening is not None and isinstance(self._opening.error, _FINAL):
            call.fail(self._opening.error)
        return False

    @property
    def why_not_admitted(self) -> str:
        if self._session is None:
            return "the session for it is not open yet"
        return (
            f"{UNANSWERED_MAX} earlier writes of this client have no reply yet; send fewer at a "
            "time, or set a longer time limit"
        )

    def forget_failure(self) -> None:
        """Allows a new attempt after the cluster has refused to open a session. The calls that
        waited for that session have ended."""
        if self._opening is not None and isinstance(self._opening.error, _FINAL):
            self._opening = None

    def opening_or_none(self, now: float) -> PendingRequest | None:
        """Returns the call that opens a session. Returns None if a session is already open or being
        opened.

        Each attempt uses a new session id. A delayed request with an old id could open that session
        again after the cluster has deleted it. The session would then have no record of earlier
        writes, so the cluster could apply them twice.
        """
        opening = self._opening
        is_opening = opening is not None and not opening.is_done and now < opening.deadline + LOST_S
        if self._session is not None or is_opening:
            return None
        self._next = Session(1 + self._randbelow(SESSION_ID_MAX))
        operation = (int(schema.Op.SESSION_OPEN), self._next.session_id)
        self._opening = PendingRequest([operation], ReadLevel.LINEARIZABLE, now + OPEN_S_MAX)
        return self._opening

    def _settle(self) -> None:
        """Processes the result of the opening."""
        opening = self._opening
        if opening is None or not opening.is_done or opening.error is not None:
            return
        status = opening.results[0] if opening.results else (int(schema.Code.UNIMPLEMENTED), "")
        if status[0] == schema.Code.OK:
            self._session, self._next, self._opening = self._next, None, None
        else:
            opening.error = error_of(Refused(int(status[0]), f"no session: {status[1]}"))

    def refusal_or_none(self, call: PendingRequest, results: Sequence[Any]) -> str | None:
        """Returns the message with which the session refused the whole request. Returns None if the
        session did not refuse it."""
        if call.session is None or len(results) != 1:
            return None
        status = results[0]
        if status[0] != schema.Code.FAILED_PRECONDITION or status[1] not in _REFUSALS:
            return None
        return str(status[1])

    def renumber(self, call: PendingRequest, refusal: str) -> None:
        """Prepares a refused call for a new number. The call was certainly not applied."""
        if refusal == schema.SESSION_NOT_FOUND and call.session is self._session:
            self._session = None
        call.session = None
        call.request = call.plain_request

    def farewell_or_none(self) -> PendingRequest | None:
        """Returns the call that closes the session, or None if there is no session."""
        self._settle()
        if self._session is None:
            return None
        operation = (int(schema.Op.SESSION_CLOSE), self._session.session_id)
        return PendingRequest([operation], ReadLevel.LINEARIZABLE, 0.0)


def why_unknown(refusal: str) -> str:
    """Returns the reason why the outcome of a write is unknown. The first reply to the write was
    lost, and the session refused the repeated request."""
    if refusal == schema.REPLY_TOO_LARGE:
        return "the write was applied; its answer was lost and was too large to be kept"
    return f"the answer was lost, and the cluster cannot tell any more ({refusal})"

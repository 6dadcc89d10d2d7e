"""Client sessions: a retried command is deduplicated and receives its original reply.

See §6.3 of the Raft dissertation. Sessions are part of the replicated state: they are opened,
closed and evicted in the order of the log, never by a clock. If a limit is exceeded, old sessions
or replies are evicted. A repeated command whose reply was evicted is refused, never applied again.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from struct import Struct
from struct import error as StructError
from typing import Final

from metastore.engines.contract import StorageDamaged
from metastore.engines.meta_rows import decode_owner, encode_owner, in_order
from metastore.transport.protocol import rules
from metastore.transport.protocol.failures import DetailedFailure, Reason
from metastore.transport.protocol.results import Failure, Result
from metastore.transport.protocol.schema import encode_results

SESSION_ROW = b"session/"
REPLY_ROW = b"reply/"

_ID = Struct(">q")
_REPLY_NAME = Struct(">qq")
_SESSION = Struct(">qqq")
_SEQUENCE_MAX = (1 << 63) - 1
# Stored instead of a reply that is too large. An encoded reply is never empty.
_NOT_KEPT: Final = b""
_NOT_FOUND = encode_results((Reason.SESSION_NOT_FOUND.failure,))
_ANSWERED = encode_results((Reason.SESSION_ANSWERED.failure,))
_TOO_LARGE = encode_results((Reason.REPLY_TOO_LARGE.failure,))


class StoredSession:
    """One session with its stored replies by sequence number. `used` is the log position of the
    last use: (index of the entry, position within the entry). Sequence numbers lower than
    `answered_below` count as answered, and their replies are no longer stored. The object was
    created in the epoch `epoch` of its table, see SessionTable. `owner` is as for a lease."""

    __slots__ = ("answered_below", "bytes_kept", "epoch", "owner", "replies", "used")

    def __init__(
        self, owner: str | None, answered_below: int = 0, used: tuple[int, int] = (0, 0)
    ) -> None:
        self.owner = owner
        self.answered_below = answered_below
        self.used = used
        self.replies: dict[int, bytes] = {}
        self.bytes_kept = 0
        self.epoch = 0


class SessionTable:
    """All sessions, from the least to the most recently used.

    Each call of `meta_rows` or `reply_rows` begins a new epoch. Another thread may still read the
    StoredSession objects of earlier epochs, so these objects never change. Before a change, a copy
    replaces the object."""

    def __init__(self) -> None:
        self._sessions: OrderedDict[int, StoredSession] = OrderedDict()
        self.bytes_kept = 0
        self._epoch = 0
        # The rows to write to disk, by name; a value of None deletes the row. The attribute is None
        # unless the store tracks changes.
        self.changed_rows: dict[bytes, bytes | None] | None = None

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session_id: int) -> StoredSession | None:
        return self._sessions.get(session_id)

    def largest_beyond(self, bytes_max: int) -> Iterator[int]:
        """Yields the fewest sessions without which the stored replies fit into `bytes_max`."""
        if (excess_bytes := self.bytes_kept - bytes_max) > 0:
            sizes = sorted(
                (session.bytes_kept, number) for number, session in self._sessions.items()
            )
            while excess_bytes > 0:
                size_bytes, session_id = sizes.pop()
                excess_bytes -= size_bytes
                yield session_id

    def open(self, session_id: int, used: tuple[int, int], owner: str | None) -> None:
        """Opens a session. If the session is already open, only its last use changes. `used` is the
        log position of the operation."""
        session = self._copy_on_write_or_none(session_id)
        if session is None:
            session = self._sessions[session_id] = StoredSession(owner)
            session.epoch = self._epoch
            if len(self._sessions) > rules.SESSIONS_MAX:
                self._forget_oldest()
        self._use(session_id, session, used)

    def close(self, session_id: int) -> None:
        """Closes a session. Does nothing if the session does not exist."""
        if session_id in self._sessions:
            self._forget(session_id)

    def trim(self, session_id: int) -> None:
        """Evicts the stored replies of a session, if it exists."""
        if (session := self._copy_on_write_or_none(session_id)) and session.replies:
            answered_below = min(max(session.replies) + 1, _SEQUENCE_MAX)
            self._drop_answered(session_id, session, answered_below)
            self._note(session_id, session)

    def begin(
        self, session_id: int, sequence: int, answered_below: int, used: tuple[int, int]
    ) -> bytes | None:
        """Checks whether a command must be applied. Returns None if the command is new; the caller
        then applies it and passes the reply to `keep`. Otherwise returns the encoded reply for the
        client: the stored reply or an error. `answered_below` means that the client no longer needs
        the replies to all lower sequence numbers."""
        session = self._copy_on_write_or_none(session_id)
        if session is None:
            return _NOT_FOUND
        if answered_below > session.answered_below:
            self._drop_answered(session_id, session, answered_below)
        self._use(session_id, session, used)
        kept = session.replies.get(sequence)
        if kept is not None:
            return kept or _TOO_LARGE
        return _ANSWERED if sequence < session.answered_below else None

    def keep(self, session_id: int, sequence: int, results: Sequence[Result], reply: bytes) -> None:
        """Stores the reply to a command, which encodes `results`. Must be called directly after the
        command was applied."""
        session = self._copy_on_write_or_none(session_id)
        if session is None:  # the command closed its own session
            return
        if DetailedFailure in map(type, results):
            # Strip the error details, because they can differ between replicas.
            reply = encode_results(
                [
                    Failure(result.code, result.name) if isinstance(result, Failure) else result
                    for result in results
                ]
            )
        if len(reply) > rules.REPLY_BYTES_MAX:
            reply = _NOT_KEPT
        self._put(session, sequence, reply)
        if self.changed_rows is not None:
            self.changed_rows[REPLY_ROW + _REPLY_NAME.pack(session_id, sequence)] = reply
        if len(session.replies) > rules.REPLIES_MAX:
            self._drop_answered(session_id, session, min(session.replies) + 1)
            self._note(session_id, session)
        # The current session was used last, so it is not evicted here. REPLIES_MAX and
        # REPLY_BYTES_MAX limit the size of one session.
        while self.bytes_kept > rules.KEPT_BYTES_MAX and len(self._sessions) > 1:
            self._forget_oldest()

    # Conversion to and from meta rows

    def meta_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the meta rows of the sessions, without the replies, in ascending order of their
        names. The meta rows are as they are at this call. Another thread may read them."""
        return (
            (SESSION_ROW + name, _encode(session)) for name, session in _by_name(self._freeze())
        )

    def reply_rows(self) -> Iterator[tuple[bytes, bytes]]:
        """Returns the meta rows of all stored replies, in ascending order of their names. The meta
        rows are as they are at this call. Another thread may read them."""
        return (
            (REPLY_ROW + name + sequence, session.replies[_ID.unpack(sequence)[0]])
            for name, session in _by_name(self._freeze())
            for sequence in in_order(map(_ID.pack, session.replies))
        )

    def _freeze(self) -> Mapping[int, StoredSession]:
        """Returns the current sessions. They never change."""
        self._epoch += 1
        return dict(self._sessions)

    def load(self, meta_rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Loads all sessions from `meta_rows`, which can be in any order. There must be no sessions
        before the call. Raises StorageDamaged if a meta row is invalid."""
        sessions: dict[int, StoredSession] = {}
        replies: list[tuple[bytes, bytes]] = []
        try:
            for name, value in meta_rows:
                if name.startswith(REPLY_ROW):
                    replies.append((name, value))
                    continue
                answered_below, *used = _SESSION.unpack_from(value)
                owner = decode_owner(value[_SESSION.size :])
                session = StoredSession(owner, answered_below, (used[0], used[1]))
                sessions[_ID.unpack(name[len(SESSION_ROW) :])[0]] = session
            for name, value in sorted(replies):
                session_id, sequence = _REPLY_NAME.unpack(name[len(REPLY_ROW) :])
                self._put(sessions[session_id], sequence, value)
        except KeyError, StructError, ValueError:
            raise StorageDamaged(f"invalid session row: {name!r}") from None
        self._sessions = OrderedDict(sorted(sessions.items(), key=lambda item: item[1].used))

    def _copy_on_write_or_none(self, session_id: int) -> StoredSession | None:
        """Returns the object of a session for a change, or None if the session does not exist."""
        session = self._sessions.get(session_id)
        if session is None or session.epoch == self._epoch:
            return session
        self._sessions[session_id] = copy = StoredSession(
            session.owner, session.answered_below, session.used
        )
        copy.replies = session.replies.copy()
        copy.bytes_kept = session.bytes_kept
        copy.epoch = self._epoch
        return copy

    def _put(self, session: StoredSession, sequence: int, reply: bytes) -> None:
        session.replies[sequence] = reply
        cost = len(reply) + rules.KEPT_OVERHEAD_BYTES
        session.bytes_kept += cost
        self.bytes_kept += cost

    def _use(self, session_id: int, session: StoredSession, used: tuple[int, int]) -> None:
        session.used = used
        self._sessions.move_to_end(session_id)
        if self.changed_rows is not None:
            self.changed_rows[SESSION_ROW + _ID.pack(session_id)] = _encode(session)

    def _note(self, session_id: int, session: StoredSession) -> None:
        if self.changed_rows is not None:
            self.changed_rows[SESSION_ROW + _ID.pack(session_id)] = _encode(session)

    def _drop_answered(self, session_id: int, session: StoredSession, answered_below: int) -> None:
        replies = session.replies
        span = range(session.answered_below, answered_below)
        session.answered_below = answered_below
        # Iterate over the shorter collection: the newly answered sequence numbers or the stored
        # replies.
        candidates: Iterable[int] = span
        if answered_below - span.start > len(replies):
            candidates = sorted(sequence for sequence in replies if sequence < answered_below)
        for sequence in candidates:
            reply = replies.pop(sequence, None)
            if reply is None:
                continue
            cost = len(reply) + rules.KEPT_OVERHEAD_BYTES
            session.bytes_kept -= cost
            self.bytes_kept -= cost
            if self.changed_rows is not None:
                self.changed_rows[REPLY_ROW + _REPLY_NAME.pack(session_id, sequence)] = None

    def _forget_oldest(self) -> None:
        self._forget(next(iter(self._sessions)))

    def _forget(self, session_id: int) -> None:
        session = self._sessions.pop(session_id)
        self.bytes_kept -= session.bytes_kept
        if self.changed_rows is not None:
            for sequence in session.replies:
                self.changed_rows[REPLY_ROW + _REPLY_NAME.pack(session_id, sequence)] = None
            self.changed_rows[SESSION_ROW + _ID.pack(session_id)] = None


def _by_name(sessions: Mapping[int, StoredSession]) -> Iterator[tuple[bytes, StoredSession]]:
    for name in in_order(map(_ID.pack, sessions)):
        yield name, sessions[_ID.unpack(name)[0]]


def _encode(session: StoredSession) -> bytes:
    return _SESSION.pack(session.answered_below, *session.used) + encode_owner(session.owner)

"""Handles HASH, the only read that takes too long for the loop.

read_requests.py uses this module when the read may be served. The store computes the hash on
another thread, and the reply comes back through the loop's inbox as `Hashed`. If the same hash is
already being computed, all its clients get the same reply.
"""

from collections.abc import Callable, Sequence

from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.contract import Store
from metastore.node.requests.pending_proposals import Waiter, single_operation
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthAction, Need, auth

HASHES_MAX = 4  # computed at the same time; each one reads the whole store
_HASH = int(schema.Op.HASH)
_CHECK = auth(AuthAction.CHECK, int(Need.ADMIN), b"", b"")  # a hash depends on all keys

# (requested revision, last_applied at the start of the computation). Equal questions have the same
# reply.
Question = tuple[int, int]


@quick_dataclass(frozen=True, slots=True)
class Hashed:
    """A report to the loop with the reply to all HASH requests that have this question."""

    question: Question
    reply: bytes


class TooManyHashes(Exception):
    """Raised if HASHES_MAX hashes are being computed. The client can safely repeat the request
    later."""


def is_hash(request: bytes) -> bool:
    """Returns whether HASH is the only operation of the request. A user's header is not counted.

    `may_be_read` must have returned True for the request. The request must be encoded as by
    schema.encode_request."""
    return single_operation(request) == _HASH


class HashRequests:
    """Starts the computation of hashes, and stores the waiting requests.

    Only the loop thread may call `start` and `on_done`. `report` is called from another thread."""

    def __init__(self, store: Store, report: Callable[[Hashed], None]) -> None:
        self._store = store
        self._report = report
        self._waiters: dict[Question, list[Waiter]] = {}  # for the hashes in progress

    def start(self, waiter: Waiter, request: bytes) -> bytes | None:
        """Starts the computation, or waits for an equal one that is in progress. Returns None.

        If the user has no permission, returns the refusal as a reply instead. Raises
        schema.MalformedRequest if the request is invalid, and TooManyHashes if too many hashes are
        in progress."""
        *header, (_, revision) = schema.decode_request(request)
        if header:
            reply = self._store.read(schema.encode_request((*header, _CHECK)))
            if schema.decode_results(reply)[0][0] != schema.Code.OK:
                return reply
        question = (revision, self._store.last_applied)
        if (waiters := self._waiters.get(question)) is not None:
            waiters.append(waiter)
            return None
        if len(self._waiters) >= HASHES_MAX:
            raise TooManyHashes(f"{HASHES_MAX} hashes are being computed; try again later")
        self._store.hash_at(revision, lambda reply: self._report(Hashed(question, reply)))
        self._waiters[question] = [waiter]
        return None

    def on_done(self, question: Question) -> Sequence[Waiter]:
        """Removes and returns the requests that wait for this hash."""
        return self._waiters.pop(question)

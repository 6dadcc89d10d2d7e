"""Serves Hash requests. Another thread computes each hash, and equal requests share it."""

from collections.abc import Callable

from msgspec import Struct

from metastore.engines.store import Store
from metastore.node.replies import DecodedRequest, Replies, Waiter
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import Need, PermissionCheck
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.results import Failure, StoreOk

HASHES_MAX = 4  # maximum concurrent hash computations; each reads the whole store
_CHECK = PermissionCheck(Need.ADMIN, b"", b"")  # a hash covers all keys, so only admins may ask

# (requested revision, last_applied at the start of the computation). Equal keys have the same
# reply.
type HashKey = tuple[int, int]


class Hashed(Struct, frozen=True):
    """A report to the loop with the reply to all Hash requests with these parameters."""

    hash_key: HashKey
    reply: bytes


class HashRequests:
    """The hashes that are being computed, and the clients that wait for them."""

    def __init__(self, store: Store, replies: Replies, report: Callable[[Hashed], None]) -> None:
        """Another thread calls `report`. The loop passes the report to `on_hashed`."""
        self._store = store
        self._replies = replies
        self._report = report
        self._hashing: dict[HashKey, list[Waiter]] = {}

    def start(self, request: DecodedRequest, revision: int) -> None:
        """Starts the computation, or waits for an equal one that is in progress."""
        *header, _ = request.operations
        if header:
            permission = self._store.read((*header, _CHECK))
            if isinstance(schema.decode_only_result(StoreOk, permission), Failure):
                self._replies.answer([request.waiter], [permission])
                return
        hash_key = (revision, self._store.last_applied)
        if hash_key in self._hashing:
            self._hashing[hash_key].append(request.waiter)
        elif len(self._hashing) >= HASHES_MAX:
            text = f"{HASHES_MAX} hashes are already being computed; try again later"
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, text)
        else:
            self._store.hash_at(revision, lambda reply: self._report(Hashed(hash_key, reply)))
            self._hashing[hash_key] = [request.waiter]

    def on_hashed(self, hashed: Hashed) -> None:
        waiters = self._hashing.pop(hashed.hash_key)
        self._replies.answer(waiters, [hashed.reply] * len(waiters))

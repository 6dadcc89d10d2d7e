"""Decides whether a leader accepts, delays or refuses a write. write_requests.py proposes them.

A write that the log cannot take yet waits, in the order of its connection. Lease renewals go ahead,
so that a backlog does not cost a live process its locks.
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import NamedTuple

from metastore.engines.store import Store
from metastore.node.membership.manager import MembershipManager
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.replies import DecodedRequest, Replies
from metastore.node.services.quota import Quota
from metastore.transport.protocol import rules, versions
from metastore.transport.protocol.envelope import ErrorCode
from metastore.transport.protocol.operations import (
    Add,
    Enqueue,
    ExtendedEnqueue,
    ExtendedPut,
    Flag,
    Header,
    Hit,
    LeaseKeepAlive,
    Operation,
    Put,
    TaggedEnqueue,
    Txn,
    with_nested,
)

# Smaller writes continue while the history is too large, so that locks and leases are not affected.
LARGE_WRITE_BYTES = 1 << 10
# A connection with more pending requests is a pipeline. It must not overtake a waiting write,
# because it could keep the history too large forever.
PENDING_REQUESTS_MAX = 32
# A put that keeps its value is small, but can add much to the history. After so many bytes, the
# next writes wait for a turn, so that the size of the history is checked again.
COPIED_BYTES_PER_TURN_MAX = 16 << 20

# The operations that store a value.
_PUTS = frozenset({Put, ExtendedPut, Add, Enqueue, TaggedEnqueue, ExtendedEnqueue, Hit})


class Decision(Enum):
    ACCEPT = auto()
    # The quota and the cluster version cannot be checked yet: this leader has not applied all
    # entries of earlier leaders, or its next batch or its unapplied entries are too large.
    CHECK_LATER = auto()
    # The write must wait for a compaction, because it is large, stores several values, or follows a
    # waiting write that it must not overtake.
    HOLD = auto()
    REDIRECT = auto()  # the client is redirected to the leader


class Refusal(NamedTuple):
    code: ErrorCode
    text: str


OVERLOADED = Refusal(ErrorCode.UNAVAILABLE, "too many requests are waiting; slow down")
# With UNAVAILABLE, the client's retries would hold up its locks and settlements, too.
NO_SPACE = Refusal(
    ErrorCode.NO_SPACE,
    "the store is full and at or near its ceiling; `metastore doctor` shows what to do",
)


class WriteQueue:
    """Waiting writes in the order of their arrival, and their total size."""

    def __init__(self) -> None:
        self.requests: list[DecodedRequest] = []
        self.size_bytes = 0

    def append(self, request: DecodedRequest) -> None:
        self.requests.append(request)
        self.size_bytes += len(request.data)

    def drain(self) -> list[DecodedRequest]:
        """Removes and returns all writes."""
        requests = self.requests
        self.requests = []
        self.size_bytes = 0
        return requests


class WriteAdmission:
    """Holds each write from its arrival until `take_batch` hands it over for a proposal."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        members: MembershipManager,
        replies: Replies,
        *,
        quota: Quota,
        is_overflowing: Callable[[], bool],
        on_accepted: Callable[[Sequence[Operation]], None],
    ) -> None:
        """`is_overflowing` returns whether large or multi-value writes must wait for compaction."""
        self._core = core
        self._store = store
        self._members = members
        self._replies = replies
        self._quota = quota
        self._is_overflowing = is_overflowing
        self._on_accepted = on_accepted
        self._waiting_bytes_max = quota.capacity.waiting_bytes
        self._accepted = WriteQueue()
        self._unchecked = WriteQueue()
        self._held = WriteQueue()
        self._held_connections: set[bytes] = set()
        # An upper bound on the size of the existing values that this turn's IGNORE_VALUE puts will
        # copy.
        self._copied_bytes = 0
        self.largest_bytes = 0  # an upper bound on the size of any accepted, unapplied write

    def add(self, request: DecodedRequest) -> None:
        """Queues a write, or refuses it."""
        match self._decide(request):
            case Decision.ACCEPT:
                self._accepted.append(request)
                self.largest_bytes = max(self.largest_bytes, len(request.data))
                self._on_accepted(request.operations)
            case Decision.CHECK_LATER:
                self._unchecked.append(request)
            case Decision.HOLD:
                self._held.append(request)
                self._held_connections.add(_connection_of(request))
            case Decision.REDIRECT:
                self._replies.refuse_not_leader([request.waiter])
            case Refusal(code, text):
                self._replies.refuse([request.waiter], code, text)

    def _decide(self, request: DecodedRequest) -> Decision | Refusal:
        operations = request.operations
        if self._core.role is not RaftRole.LEADER:
            return Decision.REDIRECT
        if self._waiting_bytes > max(0, self._waiting_bytes_max - len(request.data)):
            return OVERLOADED
        if self._is_new_leader:
            return Decision.CHECK_LATER
        if self._is_backlogged and not _is_renewal(operations):
            return Decision.CHECK_LATER
        if self._quota.lacks_space_for(operations):
            return NO_SPACE
        if self._awaits_compaction(request) and not _is_renewal(operations):
            return Decision.HOLD
        is_upgrading = self._members.cluster_version < versions.CLUSTER_VERSION_MAX
        if is_upgrading and (text := self._why_too_new(operations)):
            # The client retries, because an upgraded member may be about to register its version.
            return Refusal(ErrorCode.UNAVAILABLE, text)
        return Decision.ACCEPT

    @property
    def has_batch(self) -> bool:
        """Whether a write is accepted, or the reason for a write's delay has ended."""
        return bool(
            self._accepted.requests
            or (self._unchecked.requests and not (self._is_new_leader or self._is_behind))
            or (self._held.requests and not self._is_overflowing())
        )

    def take_batch(self) -> list[DecodedRequest]:
        """Decides again about the delayed writes, then removes and returns the accepted writes."""
        self._copied_bytes = 0
        released = self._drain_held() if self._held.requests and not self._is_overflowing() else []
        for request in released + self._unchecked.drain():
            self.add(request)
        return self._accepted.drain()

    def take_all(self) -> list[DecodedRequest]:
        """Removes and returns all writes, including the delayed ones."""
        return self._accepted.drain() + self._drain_held() + self._unchecked.drain()

    def _drain_held(self) -> list[DecodedRequest]:
        self._held_connections.clear()
        return self._held.drain()

    @property
    def _waiting_bytes(self) -> int:
        return self._accepted.size_bytes + self._unchecked.size_bytes + self._held.size_bytes

    @property
    def _is_new_leader(self) -> bool:
        return self._store.applied.term != self._core.term

    @property
    def _is_backlogged(self) -> bool:
        return (
            bool(self._unchecked.requests)
            or self._accepted.size_bytes > self._quota.capacity.burst_bytes
            or self._copied_bytes >= COPIED_BYTES_PER_TURN_MAX
            or self._is_behind
        )

    @property
    def _is_behind(self) -> bool:
        return self._core.uncommitted_bytes > self._quota.capacity.burst_bytes

    def _awaits_compaction(self, request: DecodedRequest) -> bool:
        """Returns whether the request must wait. While the history is too large, only small writes
        of one value continue, because compaction deletes their versions faster than they arrive."""
        is_large = self._count_with_copies(request) > LARGE_WRITE_BYTES
        if self._held_connections and not self._may_overtake(_connection_of(request)):
            return True
        return (is_large or _count_puts(request.operations) > 1) and self._is_overflowing()

    def _may_overtake(self, connection: bytes) -> bool:
        is_pipeline = self._replies.expected.get(connection, 0) > PENDING_REQUESTS_MAX
        return not is_pipeline and connection not in self._held_connections

    def _count_with_copies(self, request: DecodedRequest) -> int:
        """Returns the size that the request would have if its puts contained the values that they
        keep, and counts these values against the turn."""
        if not has_read_cost(request):
            return len(request.data)
        copied_bytes = 0
        for operation in with_nested(request.operations):
            if isinstance(operation, Put) and operation.flags & Flag.IGNORE_VALUE:
                size_bytes = self._store.value_bytes(operation.key)
                copied_bytes += size_bytes
                # An earlier write, or this one, may still replace the value.
                self._copied_bytes += max(size_bytes, self.largest_bytes, len(request.data))
                # The store refuses a request that copies more, so stop counting.
                if copied_bytes >= rules.READ_BYTES_MAX:
                    break
        return len(request.data) + copied_bytes

    def _why_too_new(self, operations: Sequence[Operation]) -> str:
        """Returns the error text if a member could not apply the operations, otherwise ""."""
        needed = versions.version_needed(operations)
        # A member that cannot load the state gains nothing from a refusal.
        in_use = TaggedEnqueue.cluster_version if self._store.has_tags else 0
        if self._store.has_properties:
            in_use = ExtendedEnqueue.cluster_version
        if needed <= max(self._members.cluster_version, in_use):
            return ""
        node_ids = ", ".join(map(str, self._members.membership.ids_below(needed)))
        return (
            f"{versions.REFUSAL} {needed}, but the cluster is at version "
            f"{self._members.cluster_version}; first upgrade and start these nodes, or remove them "
            f"with `metastore member remove`: {node_ids}"
        )


def has_read_cost(request: DecodedRequest) -> bool:
    for operation in request.operations:  # noqa: SIM110 - a generator would slow down every put
        if operation.has_read_cost:
            return True
    return False


def _connection_of(request: DecodedRequest) -> bytes:
    return request.waiter[0]


def _count_puts(operations: Sequence[Operation]) -> int:
    """Returns how many values the operations can store."""
    count = 0
    for operation in operations:  # a generator or isinstance would slow down every put
        if type(operation) in _PUTS:
            count += 1
        elif type(operation) is Txn:
            count += max(_count_puts(operation.success), _count_puts(operation.failure))
    return count


def _is_renewal(operations: Sequence[Operation]) -> bool:
    return all(isinstance(operation, Header | LeaseKeepAlive) for operation in operations)

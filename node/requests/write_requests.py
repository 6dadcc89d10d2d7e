"""Proposes the writes of clients, and replies when their entries are applied.

All writes of one turn become one log entry, or several entries if they exceed ENTRY_BYTES_MAX.
"""

from collections.abc import Callable, Sequence

from metastore.engines.store import READ_BYTES_MAX, READ_KEYS_MAX, Store
from metastore.node.membership.manager import MembershipManager
from metastore.node.monitoring.request_times import HEADERS, SEVERAL, Groups
from metastore.node.raft.model import Entry, ProposalDropped, Role
from metastore.node.raft.node import RaftCore
from metastore.node.replies import Replies
from metastore.node.requests.pending_proposals import PendingProposals, Request, split_by_size
from metastore.node.runtime.environment import Disk
from metastore.node.services.lease_clock import Downtime
from metastore.node.services.space import Space
from metastore.transport.protocol import schema, versions
from metastore.transport.protocol.envelope import ErrorCode

# While this many appends are not durable, new writes wait. The waiting writes are then proposed
# together.
APPENDS_IN_FLIGHT_MAX = 2
WAITING_BYTES_MAX = 64 << 20
# Smaller writes continue while the history is too large, so that locks and leases are not affected.
LARGE_WRITE_BYTES = 1 << 10
OVERFLOWING = "the history grows faster than it can be compacted; slow down, or raise quota_bytes"
NO_RESERVE = "the store is full, and so is its reserve for locks; delete keys, or raise quota_bytes"
NO_PROPOSALS = "the leader takes no proposals right now"
STOPPING = "this node is stopping"
READS_TOO_MUCH = (
    f"the request writes, and would also read or return more than {READ_KEYS_MAX} keys or "
    f"{READ_BYTES_MAX >> 20} MiB; read in a request of its own, and delete without prev_kv"
)


class WriteRequests:
    """The writes of one node. `add` queues a write, and `flush` proposes all waiting writes."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        disk: Disk,
        members: MembershipManager,
        replies: Replies,
        space: Space,
        downtime: Downtime,
    ) -> None:
        # Returns whether large writes must wait for a compaction.
        self.is_overflowing: Callable[[], bool] = bool
        self._downtime = downtime
        self._space = space
        self._core = core
        self._raft = core.raft
        self._store = store
        self._disk = disk
        self._members = members
        self._replies = replies
        self.pending = PendingProposals()
        self._waiting: list[Request] = []
        # Writes whose cost and cluster version cannot be checked yet: this leader has not applied
        # all entries of earlier leaders, or the checks have already read much in this turn.
        self._unchecked: list[tuple[Request, Sequence[schema.Operation]]] = []
        self._checked_weight = 0.0  # of the writes that were checked since the last proposal
        self.waiting_bytes = 0  # of both lists
        self._waiting_times: Groups = {}  # of `_waiting`
        self._times: dict[int, Groups] = {}  # of the proposed writes, by the index of their entry
        self.failed_count = 0  # writes that were proposed without a known success

    def add(self, request: Request, operations: Sequence[schema.Operation]) -> None:
        """Queues a write. `operations` are the decoded operations of the request."""
        is_upgrading = self._members.cluster_version < versions.CLUSTER_VERSION_MAX
        if self._raft.role is not Role.LEADER:
            self._replies.refuse_not_leader([request.waiter])
        elif self.waiting_bytes + len(request.data) > WAITING_BYTES_MAX:
            text = "too many requests are waiting; slow down"
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, text)
        elif self._unchecked or self._checked_weight >= 1.0 or self._is_new_leader:
            self._unchecked.append((request, operations))
            self.waiting_bytes += len(request.data)
        elif len(request.data) > LARGE_WRITE_BYTES and self.is_overflowing():
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, OVERFLOWING)
        elif not self._space.has_reserve and _may_use_reserve(operations):
            self._replies.refuse([request.waiter], ErrorCode.UNAVAILABLE, NO_RESERVE)
        elif is_upgrading and (text := self._why_too_new(operations)):
            self._replies.refuse([request.waiter], ErrorCode.INVALID, text)
        else:
            weight = self._store.cost_of(operations)
            self._checked_weight += weight
            if weight > 1.0:
                self._replies.refuse([request.waiter], ErrorCode.INVALID, READS_TOO_MUCH)
                return
            self._waiting.append(request._replace(weight=weight) if weight else request)
            self._downtime.on_write(operations)
            has_several = len(operations) > 1 and operations[-2][0] not in HEADERS
            key = (request.arrival_s, SEVERAL if has_several else operations[-1][0])
            self._waiting_times[key] = self._waiting_times.get(key, 0) + 1
            self.waiting_bytes += len(request.data)

    @property
    def _is_new_leader(self) -> bool:
        return self._store.applied.term != self._raft.term

    def _why_too_new(self, operations: Sequence[schema.Operation]) -> str:
        """Returns the error text if a member could not apply the operations, otherwise ""."""
        needed = versions.version_needed(operations)
        if needed <= self._members.cluster_version:
            return ""
        node_ids = ", ".join(map(str, self._members.membership.ids_below(needed)))
        return (
            f"the request needs cluster version {needed}, but the cluster has version "
            f"{self._members.cluster_version}; if the nodes have just started, try again; "
            f"otherwise, first upgrade and start these nodes: {node_ids}"
        )

    @property
    def has_more(self) -> bool:
        """Returns whether `flush` can now propose writes that had to wait for their check."""
        is_ready = bool(self._unchecked) and not self._is_new_leader
        return is_ready and self._disk.outstanding < APPENDS_IN_FLIGHT_MAX

    def flush(self) -> None:
        """Proposes the waiting writes, unless the disk is behind."""
        if self._disk.outstanding < APPENDS_IN_FLIGHT_MAX:
            self.propose_waiting()

    def propose_waiting(self) -> None:
        """Proposes the waiting writes, even if the disk is behind."""
        self._checked_weight = 0.0
        if self._unchecked and not self._is_new_leader:
            unchecked, self._unchecked = self._unchecked, []
            self.waiting_bytes -= sum(len(request.data) for request, _ in unchecked)
            for request, operations in unchecked:
                self.add(request, operations)
        if self._waiting:
            waiting, self._waiting = self._waiting, []
            self.waiting_bytes = sum(len(request.data) for request, _ in self._unchecked)
            times, self._waiting_times = self._waiting_times, {}
            for group in split_by_size(waiting):
                self._propose(group, times)
                times = {}  # a second entry is rare, and is measured with the first one
            self._downtime.on_proposed()

    def _propose(self, group: Sequence[Request], times: Groups) -> None:
        waiters = [request.waiter for request in group]
        if self._raft.role is not Role.LEADER:
            self._replies.refuse_not_leader(waiters)
            return
        try:
            self._core.propose(schema.encode_batch([request.data for request in group]))
        except ProposalDropped:
            self.failed_count += len(waiters)
            self._replies.refuse(waiters, ErrorCode.UNAVAILABLE, NO_PROPOSALS)
        else:
            index = self._raft.log.last_index
            self.pending.add(index, self._raft.term, waiters)
            self._times[index] = times

    def on_applied(self, index: int, term: int, results: Sequence[bytes]) -> None:
        """Replies to the clients whose writes became the entry at `index`, which is now applied.

        If the term of the entry is another one, a later leader has replaced the writes, and the
        clients are refused."""
        waiters, is_same_entry = self.pending.take(index, term)
        if not waiters:
            return
        times = self._times.pop(index, None)
        if is_same_entry:
            self._replies.answer(waiters, results)
            if times:
                self._replies.times.add_writes(times)
        else:
            self.failed_count += len(waiters)
            self._replies.refuse_not_leader(waiters)

    def reply_early(self, entry: Entry, place: int, result: bytes) -> None:
        """Replies to the request at this place of a committed entry that is not applied yet."""
        if (waiter := self.pending.take_one_or_none(entry.index, entry.term, place)) is not None:
            self._replies.answer([waiter], [result])

    def give_up(self, reason: str, *, is_stopping: bool) -> None:
        """Refuses all writes. Must be called when leadership is lost or the node stops.

        A write that was already proposed can still be committed, so its client gets
        OUTCOME_UNKNOWN. The other writes will not be applied."""
        unknown = self.pending.take_all()
        self.failed_count += len(unknown)
        self._times.clear()
        self._waiting_times.clear()
        if unknown:
            self._replies.refuse(unknown, ErrorCode.OUTCOME_UNKNOWN, reason)
        waiting = [*self._waiting, *(request for request, _ in self._unchecked)]
        self._waiting, self._unchecked, self.waiting_bytes = [], [], 0
        waiters = [request.waiter for request in waiting]
        if is_stopping:  # a redirect to this node itself would be useless
            self._replies.refuse(waiters, ErrorCode.UNAVAILABLE, STOPPING)
        else:
            self._replies.refuse_not_leader(waiters)


def _may_use_reserve(operations: Sequence[schema.Operation]) -> bool:
    return any(
        operation[0] in schema.ATOMIC_OPERATIONS
        or (operation[0] == schema.Op.TXN and any(map(_may_use_reserve, operation[2:])))
        for operation in operations
    )

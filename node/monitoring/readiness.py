"""Determines when a node has caught up with its cluster after its start.

A node knows the leader soon after its start, but may still lack entries. If another node stops in
this moment, the cluster has no quorum for new entries until this node has received all old ones. So
a rolling restart must wait until the node is ready.
"""

from metastore.engines.store import Store
from metastore.node.membership.manager import MembershipManager
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol.member_ops import MemberState

NO_PLACE = "its place in a cluster"
NO_LEADER = "a leader: is a majority running?"
NO_VOTE = "its vote, which it gets when it has received the data"
BEHIND = "the entries that it lacks"
NOT_REGISTERED = "its registration with the leader"


class Readiness:
    """Requests a read index, as a linearizable read does. The answer proves that the leader
    receives the messages of this node, and that the leader has a quorum.

    The node has caught up if it has applied the read index within `limit_ticks` of the request. A
    node that takes longer lacks the entries of that time, and makes another request.

    The loop calls `on_tick` once per tick, and `confirm` for each read index."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        members: MembershipManager,
        context_prefix: bytes,
        limit_ticks: int,
    ) -> None:
        """`context_prefix` is unique to this start of this node, and to this user of read
        indexes."""
        self._core = core
        self._store = store
        self._members = members
        self._context_prefix = context_prefix
        self._limit_ticks = limit_ticks
        self._is_registered = False
        self.refused_for = ""  # why the last attempt to register has failed
        self._has_caught_up = False
        self._requests = 0
        self._ticks_left = 0  # for the current request
        self._read_index: int | None = None

    def waits_for(self) -> str:
        """Returns what the node waits for. Returns "" if the node is ready."""
        if self.refused_for and not self._is_registered and not self._members.membership.index:
            return f"{NO_PLACE}; {self.refused_for}"
        if not self._core.hears_leader:
            return NO_LEADER
        if self._has_caught_up:
            return "" if self._is_registered else NOT_REGISTERED
        return NO_VOTE if self._is_joining() else BEHIND

    def on_registered(self) -> None:
        """Records that the leader has accepted this start of the node.

        The leader refuses a node that has lost its data. Such a node can receive all entries before
        it is refused."""
        self._is_registered = True

    def on_tick(self) -> None:
        if self._has_caught_up or not self._core.leader_id:
            return
        if self._ticks_left:
            self._ticks_left -= 1
            self._maybe_finish()
        else:
            self._ticks_left, self._read_index = self._limit_ticks, None
            self._requests += 1
            self._core.read_index(self._context())

    def confirm(self, context: bytes, read_index: int) -> None:
        """Handles a read index that is not for the reads of clients."""
        if context == self._context():
            self._read_index = read_index
            self._maybe_finish()

    def _maybe_finish(self) -> None:
        if self._read_index is not None and self._store.last_applied >= self._read_index:
            self._has_caught_up = not self._is_joining()

    def _context(self) -> bytes:
        return self._context_prefix + str(self._requests).encode()

    def _is_joining(self) -> bool:
        """Returns whether the node will vote, but does not yet. Until then, the other voters need
        each other."""
        own_member = self._members.membership.get(self._core.id)
        if own_member is None:
            return True
        return self._members.membership.state_of(own_member) is not MemberState.MEMBER

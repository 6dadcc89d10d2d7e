"""Determines when a node has caught up with its cluster after its start.

A node knows the leader soon after its start, but may still lack entries. If another node stops at
that moment, the cluster has no quorum for new entries until this node has received all old ones. A
rolling restart must therefore wait until the node is ready.
"""

from metastore.node.membership.manager import MembershipManager
from metastore.node.raft.node import RaftCore
from metastore.node.read_barrier import ReadBarrier, Ticket
from metastore.transport.protocol.member_ops import MemberState

NO_MEMBER_ID = "a member id"
NO_LEADER = "a leader (is a majority of the nodes running?)"
OWN_ELECTION = "its own election"
LOADING = "its data to load"
NO_VOTE = "promotion to voter, which follows once it has received the data"
BEHIND = "replication to catch up"
NOT_REGISTERED = "its registration with the leader"


class Readiness:
    """Waits at the read barrier, as a linearizable read does. This proves that the leader receives
    the messages of this node, and that the leader has a quorum.

    The node has caught up if it passes within `limit_ticks`. A node that takes longer lacks the
    entries of that time, and enters the barrier again.

    The loop calls `on_tick` once per tick, and `on_turn` after it has applied entries."""

    def __init__(
        self, core: RaftCore, barrier: ReadBarrier, members: MembershipManager, limit_ticks: int
    ) -> None:
        self._core = core
        self._barrier = barrier
        self._members = members
        self._limit_ticks = limit_ticks
        self._is_registered = False
        self.refused_for = ""  # why this node's last attempt to register with the leader failed
        self._has_caught_up = False
        self._ticket: Ticket | None = None
        self._ticks_left = 0  # ticks until the current wait at the read barrier times out

    def waits_for(self) -> str:
        """Returns what the node waits for. Returns "" if the node is ready."""
        if self.refused_for and not self._is_registered and not self._members.membership.index:
            return f"{NO_MEMBER_ID}; {self.refused_for}"
        if not self._core.hears_leader:
            return OWN_ELECTION if self._core.is_sole_voter else NO_LEADER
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
        else:
            self._ticks_left, self._ticket = self._limit_ticks, self._barrier.enter()

    def on_turn(self) -> None:
        if not self._has_caught_up and self._ticket and self._barrier.has_passed(self._ticket):
            self._has_caught_up = not self._is_joining()

    def _is_joining(self) -> bool:
        """Returns whether the node will vote, but does not yet. Until then, the other voters need
        each other."""
        own_member = self._members.membership.get(self._core.id)
        if own_member is None:
            return True
        return self._members.membership.state_of(own_member) is not MemberState.MEMBER

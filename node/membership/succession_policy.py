"""Chooses learners to promote and the next leader, without a request from an operator.

manager.py calls this module on every tick. The module only makes suggestions, which are planned and
checked like requests of an operator. Times are in ticks. The limits assume that an election timeout
is about one second.
"""

from collections.abc import Callable, Collection

from metastore.node.member_record import MemberRecord, Membership
from metastore.node.raft.model import NO_NODE
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol.member_ops import MemberState

CAUGHT_UP_ENTRIES = 1000  # a learner this close to the commit index counts as caught up
# A member's priority counts in the choice of the next leader only if the member lags by at most
# this many entries, because writes wait while it catches up.
HANDOVER_ENTRIES = 100
# After starting a leadership transfer to a member with a higher priority, the leader waits this
# many election timeouts before it starts another automatic transfer.
HANDOVER_INTERVAL_TIMEOUTS = 10


class SuccessionPolicy:
    """Makes suggestions for one node, which may be a follower. In all methods, `alive` contains the
    members that sent a message within an election timeout."""

    def __init__(
        self,
        core: RaftCore,
        election_timeout_ticks: int,
        unfit: Callable[[], Collection[int]] = lambda: (),
        slow: Callable[[], Collection[int]] = lambda: (),
    ) -> None:
        """`unfit` returns the members that must never lead, regardless of their priority. `slow`
        returns the members that may lead, but rank last whatever their priority."""
        self._core = core
        self._unfit = unfit
        self._slow = slow
        self._timeout_ticks = election_timeout_ticks
        self._next_check_tick = 0
        self._next_transfer_tick = 0

    def is_caught_up(self, membership: Membership, alive: Collection[int], node_id: int) -> bool:
        """Returns whether the learner could vote at once. The learner must have the log entry that
        produced the current member list. Otherwise, the learner may not have the entry of its own
        membership."""
        match_index = self._core.match_index_or_none(node_id)
        if match_index is None or node_id not in alive:
            return False
        required_index = max(membership.index, self._core.commit_index - CAUGHT_UP_ENTRIES)
        return match_index >= required_index

    def joining(self, membership: Membership) -> list[int]:
        """Returns the learners that will become voters. The caller may have to try several of them.
        A learner may not have caught up."""
        return [
            member.node_id
            for member in membership.members
            if membership.state_of(member) is MemberState.JOINING
        ]

    def successors(self, membership: Membership, alive: Collection[int]) -> tuple[int, ...]:
        """Returns the members that can lead after this leader, the best one first.

        Among members that have almost complete logs and are not slow, the highest priority wins.
        Otherwise the longest log wins."""

        def rank(member: MemberRecord) -> tuple[int, int, int]:
            return (self._priority(member), self._match_index(member), -member.node_id)

        candidates = sorted(self._possible_leaders(membership, alive), key=rank, reverse=True)
        return tuple([member.node_id for member in candidates])

    def successor_or_none(self, membership: Membership, alive: Collection[int]) -> int | None:
        """Returns the member that should lead if this leader must stop leading, or None if no
        member can."""
        return next(iter(self.successors(membership, alive)), None)

    def preferred_or_none(
        self, membership: Membership, alive: Collection[int], tick: int
    ) -> int | None:
        """Returns the member to which this leader should transfer its leadership now, or None.

        The reason is that the member has a higher priority, or that this leader is unfit. The
        method checks this once per election timeout. After it has suggested a member with a higher
        priority, it pauses for HANDOVER_INTERVAL_TIMEOUTS. That member may be unable to win the
        election or to stay leader."""
        if tick < max(self._next_check_tick, self._next_transfer_tick):
            return None
        self._next_check_tick = tick + self._timeout_ticks
        successor = self.successor_or_none(membership, alive)
        if self._core.id in self._unfit():
            return successor
        leader, candidate = membership.get(self._core.id), membership.get(successor or NO_NODE)
        if leader is None or candidate is None or self._priority(candidate) <= leader.priority:
            return None
        self._next_transfer_tick = tick + HANDOVER_INTERVAL_TIMEOUTS * self._timeout_ticks
        return successor

    def is_unfit(self, node_id: int) -> bool:
        """Returns whether the node must not lead."""
        return node_id in self._unfit()

    def _priority(self, member: MemberRecord) -> int:
        """A member that is slow or far behind cannot take over in time, so it ranks below the
        other members, whatever its priority."""
        is_ready = self._is_near(member) and member.node_id not in self._slow()
        return member.priority if is_ready else -1

    def _is_near(self, member: MemberRecord) -> bool:
        return self._match_index(member) >= self._core.last_index - HANDOVER_ENTRIES

    def _match_index(self, member: MemberRecord) -> int:
        return self._core.match_index_or_none(member.node_id) or 0

    def _possible_leaders(
        self, membership: Membership, alive: Collection[int]
    ) -> list[MemberRecord]:
        """Returns the other members that can lead: running voters that will remain voters."""
        unfit = self._unfit()
        return [
            member
            for member in membership.members
            if member.node_id in membership.configuration.voters
            and member.node_id in alive
            and member.node_id != self._core.id
            and member.node_id not in unfit
        ]

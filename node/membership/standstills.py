"""Makes a leader give way if its own log stands still while the majority's logs advance, or if the
majority's logs stand still while their disks are idle.

Heartbeats are small and touch no disk, so they pass a hanging disk and a link that loses large
packets. A member therefore counts as working only while its log advances whenever entries wait for
it. This decides who may lead. Safety does not depend on this module.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Collection

from metastore.node.member_record import Membership
from metastore.node.membership.failure_detector import FailureDetector
from metastore.node.membership.follower_reports import FollowerReports
from metastore.node.raft.configuration import VoteResult, joint_vote
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore

GIVE_WAY_MS_MIN = 2_000  # a leader outlasts a shorter standstill, whatever its election timeout
# The priority of a node that has given way would bring the leadership back at once. It counts again
# when the node's log has moved freely for this many timeouts. A node whose entries were lost is no
# successor meanwhile, because the leadership would circulate if all links lose them.
PROBATION_TIMEOUTS = 60
MEMORY_TIMEOUTS = 30  # for about this long, a slow majority makes its leader more patient
APPENDS_KEPT = 3_000  # ticks with new entries; a longer lag is underestimated


class Standstills:
    """A leader measures all members, and a follower only itself. The caller calls `on_tick` once
    per tick."""

    def __init__(self, core: RaftCore, tick_ms: int) -> None:
        self._core = core
        self._timeout_ticks = core.config.election_timeout_ticks
        self._disk_limit_ticks = max(self._timeout_ticks, GIVE_WAY_MS_MIN // tick_ms)
        # A follower needs one timeout to report that the entries wait for its disk.
        self._link_limit_ticks = max(2 * self._timeout_ticks, self._disk_limit_ticks)
        self._indexes: dict[int, int] = {}  # node ID -> the last index on its disk
        self._ticks: dict[int, int] = {}  # only for the logs that stand still
        self._majority_ticks = 0.0  # the longest wait for a commit, which fades
        self._probation_ends = 0
        self._were_entries_lost = False  # whether this node gave way for its links, not its disk
        # The last index of this leader's log and the tick at which it got there, oldest first.
        self._appends: deque[tuple[int, int]] = deque(maxlen=APPENDS_KEPT)

    def on_tick(self) -> None:
        core = self._core
        indexes = {}
        if core.role is RaftRole.LEADER:
            indexes = {node_id: peer.match_index for node_id, peer in core.progress.items()}
            if not self._appends or self._appends[-1][0] != core.last_index:
                self._appends.append((core.last_index, core.ticks))
        else:
            self._appends.clear()
        indexes[core.id] = core.stable_index
        self._ticks = {
            node_id: self._ticks_of(node_id) + 1
            for node_id, index in indexes.items()
            if index < core.last_index and index == self._indexes.get(node_id)
        }
        self._indexes = indexes
        faded = self._majority_ticks * (1 - 1 / (MEMORY_TIMEOUTS * self._timeout_ticks))
        self._majority_ticks = max(faded, self.lag_ticks(core.commit_index))
        if self._is_own_disk_slow() and core.ticks < self._probation_ends:
            self._extend_probation()

    def lag_ticks(self, match_index: int) -> int:
        """Returns for how long the entry after `match_index` has waited on this leader. A log that
        advances too slowly never stands still, but its lag grows. The cause can be too many writes,
        so a lag makes no leader give way."""
        appends = self._appends
        position = bisect_right(appends, match_index, key=lambda append: append[0])
        return self._core.ticks - appends[position][1] if position < len(appends) else 0

    def stuck(self) -> set[int]:
        """Returns the other members whose logs have stood still for an election timeout."""
        return self._lasting(self._timeout_ticks) - {self._core.id}

    def is_unfit(self, membership: Membership) -> bool:
        """Returns whether this follower must tell its leader that it should not lead. The leader
        then also knows that its entries wait for this disk, and were not lost on their way."""
        core = self._core
        if self._is_own_disk_slow():
            return True
        own, leader = membership.get(core.id), membership.get(core.leader_id)
        is_preferred = own is not None and leader is not None and own.priority > leader.priority
        return core.ticks < self._probation_ends and (is_preferred or self._were_entries_lost)

    def must_give_way(self, detector: FailureDetector, reports: FollowerReports) -> bool:
        """Returns whether writes wait only because this node leads. That is so if its disk is much
        slower than the majority, or if it cannot reach the logs of a majority that could work
        without it."""
        core = self._core
        if core.role is not RaftRole.LEADER or not self._ticks:
            return False
        patience_ticks = self._disk_limit_ticks + 2 * self._majority_ticks
        if self._is_outrun() and self._ticks_of(core.id) >= patience_ticks:
            return True
        # Another leader would have to send a snapshot, too, and would begin again.
        waiting = [
            node_id
            for node_id, peer in core.progress.items()
            if peer.pending_snapshot or peer.next_index < core.first_index
        ]
        alive = detector.alive()
        others = alive.difference(reports.nodes_with_backlog(), waiting, [core.id])
        unreached = others & self._lasting(self._link_limit_ticks)
        return self._is_majority(others) and not self._is_majority(alive - unreached)

    def begin_probation(self) -> None:
        self._were_entries_lost = not self._is_outrun()
        self._extend_probation()

    def _extend_probation(self) -> None:
        self._probation_ends = self._core.ticks + PROBATION_TIMEOUTS * self._timeout_ticks

    def _ticks_of(self, node_id: int) -> int:
        return self._ticks.get(node_id, 0)

    def _is_outrun(self) -> bool:
        return self._core.commit_index > self._core.stable_index

    def _is_own_disk_slow(self) -> bool:
        return self._ticks_of(self._core.id) >= self._timeout_ticks

    def _lasting(self, ticks_min: int) -> set[int]:
        return {n for n, ticks in self._ticks.items() if ticks >= ticks_min}

    def _is_majority(self, node_ids: Collection[int]) -> bool:
        configuration, votes = self._core.configuration, dict.fromkeys(node_ids, True)
        result = joint_vote(configuration.voters, configuration.voters_outgoing, votes)
        return result is VoteResult.WON

"""Decides when a leader gives way, because writes wait only for its disk or its links.

Heartbeats are small and touch no disk, so they pass a hanging disk and a link that loses large
packets. This module watches the logs instead. A log *stands still* while it lacks entries and gains
none. Times are in election timeouts, but no leader gives way after less than two seconds.

* A member whose log has stood still for one timeout is *stuck*, and is no successor.
* A leader gives way if its log stands still for one timeout while the majority commits without it.
  It waits longer by twice the slowest recent commit, so it stays if the other disks are slow, too.
* A leader gives way if the logs that it needs for a majority stand still for three timeouts,
  although their disks are idle.
* A probation keeps the leadership from returning. After a node was stuck, it ranks last among the
  successors, whatever its priority. After it has given way for its links, it is no successor.

Safety does not depend on this module.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Collection
from enum import StrEnum

from metastore.node.membership.failure_detector import FailureDetector
from metastore.node.membership.follower_reports import FollowerReports
from metastore.node.raft.configuration import VoteResult, joint_vote
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore

LIMIT_MS_MIN = 2_000  # an ordinary hiccup of a disk is shorter
PROBATION_TIMEOUTS = 60
MEMORY_TIMEOUTS = 30  # the memory of a slow commit fades to about a third in this time
APPENDS_KEPT = 3_000  # ticks with new entries; a longer lag is underestimated


class Cause(StrEnum):
    """The part of a leader for which writes wait."""

    DISK = "disk"
    LINKS = "links"


class Standstills:
    """A leader measures all members, and a follower only itself. The caller calls `on_tick` once
    per tick."""

    def __init__(self, core: RaftCore, tick_ms: int) -> None:
        self._core = core
        self._timeout_ticks = core.config.election_timeout_ticks
        self._disk_limit_ticks = max(self._timeout_ticks, LIMIT_MS_MIN // tick_ms)
        # One timeout each for the entries to arrive, for a follower to find that its disk is slow,
        # and for its report to arrive.
        self._link_limit_ticks = max(3 * self._timeout_ticks, self._disk_limit_ticks)
        self._indexes: dict[int, int] = {}  # node ID -> the last index on its disk
        self._ticks: dict[int, int] = {}  # node ID -> the length of its standstill, if it has one
        self._commit_ticks = 0.0  # the duration of the slowest recent commit
        self._probation_ends = dict.fromkeys(Cause, 0)  # ticks
        # The last index of this leader's log and the tick at which it got there, oldest first.
        self._appends: deque[tuple[int, int]] = deque(maxlen=APPENDS_KEPT)

    def on_tick(self) -> None:
        self._measure_standstills()
        self._measure_commits()
        if self._core.id in self._stuck():
            self.begin_probation(Cause.DISK)

    def _measure_standstills(self) -> None:
        core = self._core
        indexes = {}
        if core.role is RaftRole.LEADER:
            indexes = {node_id: peer.match_index for node_id, peer in core.progress.items()}
        indexes[core.id] = core.stable_index
        self._ticks = {
            node_id: self._ticks.get(node_id, 0) + 1
            for node_id, index in indexes.items()
            if index < core.last_index and index == self._indexes.get(node_id)
        }
        self._indexes = indexes

    def _measure_commits(self) -> None:
        core = self._core
        if core.role is not RaftRole.LEADER:
            self._appends.clear()
        elif not self._appends or self._appends[-1][0] != core.last_index:
            self._appends.append((core.last_index, core.ticks))
        remembered = self._commit_ticks * (1 - 1 / (MEMORY_TIMEOUTS * self._timeout_ticks))
        self._commit_ticks = max(remembered, self.lag_ticks(core.commit_index))

    def lag_ticks(self, match_index: int) -> int:
        """Returns for how long the entry after `match_index` has waited on this leader. A log that
        advances too slowly never stands still, but its lag grows. The cause can be too many writes,
        so a lag makes no leader give way."""
        appends = self._appends
        position = bisect_right(appends, match_index, key=lambda append: append[0])
        return self._core.ticks - appends[position][1] if position < len(appends) else 0

    # On a leader

    def stuck_followers(self) -> set[int]:
        return self._stuck() - {self._core.id}

    def cause_or_none(self, detector: FailureDetector, reports: FollowerReports) -> Cause | None:
        """Returns why this node must give way, or None if it need not."""
        if self._core.role is not RaftRole.LEADER or not self._ticks:
            return None
        if self._is_outrun():
            return Cause.DISK
        if self._are_entries_lost(detector.alive(), reports.nodes_with_backlog()):
            return Cause.LINKS
        return None

    def _is_outrun(self) -> bool:
        core = self._core
        is_behind = core.stable_index < core.commit_index
        patience_ticks = self._disk_limit_ticks + 2 * self._commit_ticks
        return is_behind and core.id in self._lasting(patience_ticks)

    def _are_entries_lost(self, alive: set[int], unfit: Collection[int]) -> bool:
        core = self._core
        # Another leader would have to send a snapshot, too, and would begin again.
        need_snapshots = [
            node_id
            for node_id, peer in core.progress.items()
            if peer.pending_snapshot or peer.next_index < core.first_index
        ]
        idle = alive.difference(unfit, need_snapshots, [core.id])
        unreached = idle & self._lasting(self._link_limit_ticks)
        return self._is_majority(idle) and not self._is_majority(alive - unreached)

    def begin_probation(self, cause: Cause) -> None:
        self._probation_ends[cause] = self._core.ticks + PROBATION_TIMEOUTS * self._timeout_ticks

    # On a follower

    def is_on_probation(self, cause: Cause) -> bool:
        return self._core.ticks < self._probation_ends[cause]

    def is_unfit(self) -> bool:
        """Returns whether this follower must tell its leader that it should not lead. The leader
        then does not blame its own links for this follower's standstill, so the leadership does not
        circulate if all links lose entries."""
        return self._core.id in self._stuck() or self.is_on_probation(Cause.LINKS)

    def _stuck(self) -> set[int]:
        return self._lasting(self._timeout_ticks)

    def _lasting(self, ticks_min: float) -> set[int]:
        return {node_id for node_id, ticks in self._ticks.items() if ticks >= ticks_min}

    def _is_majority(self, node_ids: Collection[int]) -> bool:
        configuration, votes = self._core.configuration, dict.fromkeys(node_ids, True)
        result = joint_vote(configuration.voters, configuration.voters_outgoing, votes)
        return result is VoteResult.WON

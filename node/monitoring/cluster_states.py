"""Records how a node saw the cluster, for the dashboard's history.

A node notices a failure only after a timeout, or after its own stall has ended. It then dates the
record back to when the failure began, so that an outage lasts as long as it lasted.
"""

import math
from collections.abc import Callable, Mapping
from itertools import groupby

from metastore.metrics.time_series import ClusterState

STATES_MAX = 500


class ClusterStates:
    """The latest states of one node. All times are seconds since its start.

    Only the loop may call the methods. Any thread may read `records`, the oldest first."""

    def __init__(self, node_id: int) -> None:
        self.records: tuple[ClusterState, ...] = ()
        self._node_id = node_id
        self._followed_id = 0  # the last other node that led

    def add(
        self,
        state: ClusterState,
        silent_s: Mapping[int, float],
        unheard_s: Callable[[int], float],
    ) -> None:
        """Records a state unless nothing has changed. `silent_s` is how long this node has waited
        for each of `state.silent`, and `unheard_s(node_id)` is the age of a node's last message."""
        last = self.records[-1] if self.records else state
        if self.records and last[1:] == state[1:]:
            return
        now_s, followed_id = state.uptime_s, self._followed_id
        if last.leader_id == followed_id != 0 and state.leader_id != followed_id:
            self._amend(now_s - unheard_s(followed_id), lambda one: one._replace(leader_id=0))
        for node_id in set(state.silent) - set(last.silent):
            # A follower expects messages only from its leader, whose silence is therefore older.
            since_s = now_s - (unheard_s(node_id) if node_id == followed_id else silent_s[node_id])
            self._add_silence(since_s, node_id)
        if state.leader_id not in (0, self._node_id):
            self._followed_id = state.leader_id
        self._store([*self.records, state])

    def add_stall(self, begin_s: float, end_s: float) -> None:
        """Records that the node neither led nor followed, because its loop did not run."""
        self._amend(begin_s, lambda one: one._replace(leader_id=0, is_frozen=True), end_s)

    def _add_silence(self, since_s: float, node_id: int) -> None:
        self._amend(since_s, lambda one: one._replace(silent=tuple(sorted({*one.silent, node_id}))))

    def _amend(
        self,
        begin_s: float,
        change: Callable[[ClusterState], ClusterState],
        end_s: float = math.inf,
    ) -> None:
        """Applies a change to the states of a time span, and splits those at its ends."""
        begin_s, end_s = round(begin_s, 2), round(end_s, 2)
        states = {state.uptime_s: state for state in self.records}
        for at_s in filter(math.isfinite, (begin_s, end_s)):
            if earlier := [state for state in self.records if state.uptime_s <= at_s]:
                states[at_s] = earlier[-1]._replace(uptime_s=at_s)
        self._store(
            [change(states[s]) if begin_s <= s < end_s else states[s] for s in sorted(states)]
        )

    def _store(self, states: list[ClusterState]) -> None:
        changes = [next(equal) for _, equal in groupby(states, key=lambda state: state[1:])]
        self.records = tuple(changes[-STATES_MAX:])

"""Decides when the loop publishes its status on the status board.

The Raft status is published after each turn that has changed it. The details take a third of the
time of an idle node. So they are collected at the next tick if somebody has read them or the Raft
status has changed, and otherwise once per second.
"""

from functools import partial

from metastore.engines.contract import RaftStatus
from metastore.node.monitoring.histograms import histograms_of
from metastore.node.monitoring.recent_past import RecentPast
from metastore.node.monitoring.status_details import details_of
from metastore.node.runtime.node import Node

UNREAD_MS = 1_000  # between two collections while nobody reads the details


class DetailsWanted:
    """An item in the inbox: the status socket waits for new details."""


class StatusPublisher:
    """The loop calls `publish` at the start, `on_tick` once per tick, and `on_turn` after each
    turn."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._raft = node.core.raft
        node.status_board.histograms = partial(histograms_of, node)
        self._past = RecentPast(node)
        node.status_board.history = self._past.as_dict
        node.status_board.wake_loop = lambda: node.inbox.put(DetailsWanted())
        self._unread_ticks_max = max(1, UNREAD_MS // node.settings.tick_ms)
        self._published_tick = 0  # of the details
        self._shown: tuple[object, ...] = ()  # the facts in the published Raft status
        self._detailed: tuple[object, ...] = ()  # the facts when the details were collected

    def _facts(self) -> tuple[object, ...]:
        raft = self._raft
        applied_index = self._node.store.applied.index
        return (raft.term, raft.leader_id, raft.role, raft.log.commit_index, applied_index)

    def _raft_status(self) -> RaftStatus:
        raft = self._raft
        return RaftStatus(
            node_id=self._node.settings.node_id,
            term=raft.term,
            leader_id=raft.leader_id,
            state=raft.role.value,
            applied=self._node.store.applied.index,
            commit=raft.log.commit_index,
        )

    def publish(self) -> None:
        """Publishes the complete status."""
        self._published_tick = self._node.ticks.count
        self._shown = self._detailed = self._facts()
        raft, details = self._raft_status(), details_of(self._node)
        self._node.status_board.publish(raft, details)
        self._past.add(raft, details)

    def on_tick(self) -> None:
        """Publishes the complete status if it may interest somebody."""
        unread_ticks = self._node.ticks.count - self._published_tick
        if (
            self._node.status_board.was_read
            or unread_ticks >= self._unread_ticks_max
            or self._facts() != self._detailed
        ):
            self.publish()

    def on_turn(self) -> None:
        """Publishes the Raft status if it has changed. After a change of the term, the leader or
        the role, publishes the details too, because the old ones would contradict the status."""
        facts = self._facts()
        if facts == self._shown:
            return
        if facts[:3] != self._shown[:3]:
            self.publish()
        else:
            self._shown = facts
            self._node.status_board.publish(self._raft_status())

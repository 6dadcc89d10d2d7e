"""Holds back the refusal of a registration until a majority has confirmed the leader.

A refused node stops for good. A former leader would refuse every disk that is newer than its list.
The reply that an operator's change is already in effect waits here, too.
"""

import math
from typing import NamedTuple

from metastore.node.membership.registration import DECISION_S_MAX
from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.read_barrier import ReadBarrier, Ticket
from metastore.node.replies import Replies, Waiter
from metastore.node.ticks import Ticks
from metastore.transport.protocol.envelope import ErrorCode

UNCONFIRMED = "this leader could not confirm in time that its member list is current"


class _Refusal(NamedTuple):
    waiter: Waiter
    results: bytes
    term: int
    ticket: Ticket
    deadline_tick: int


class HeldRefusals:
    """A refusal is held at most as long as the registering node waits for a reply. The limit
    matters on a leader that keeps its majority but applies nothing, as with a hanging disk."""

    def __init__(
        self, core: RaftCore, barrier: ReadBarrier, replies: Replies, ticks: Ticks
    ) -> None:
        self._core = core
        self._barrier = barrier
        self._replies = replies
        self._ticks = ticks
        self._held: list[_Refusal] = []

    def add(self, waiter: Waiter, results: bytes) -> None:
        ticket = self._barrier.enter()
        deadline_tick = self._ticks.count + math.ceil(DECISION_S_MAX / self._ticks.tick_s)
        self._held.append(_Refusal(waiter, results, self._core.term, ticket, deadline_tick))

    def on_tick(self) -> None:
        held, self._held = self._held, []
        for refusal in held:
            if self._core.role is not RaftRole.LEADER or self._core.term != refusal.term:
                self._replies.refuse_not_leader([refusal.waiter])
            elif self._barrier.has_passed(refusal.ticket):
                self._replies.answer([refusal.waiter], [refusal.results])
            elif self._ticks.count >= refusal.deadline_tick:
                self._replies.refuse([refusal.waiter], ErrorCode.UNAVAILABLE, UNCONFIRMED)
            else:
                self._held.append(refusal)

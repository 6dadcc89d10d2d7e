"""Holds back the refusal of a registration until a majority has confirmed the leader.

A refused node stops for good. A former leader would refuse every disk that is newer than its list.
"""

from typing import NamedTuple

from metastore.node.raft.model import RaftRole
from metastore.node.raft.node import RaftCore
from metastore.node.read_barrier import ReadBarrier, Ticket
from metastore.node.replies import Replies, Waiter


class _Refusal(NamedTuple):
    waiter: Waiter
    results: bytes
    term: int
    ticket: Ticket


class HeldRefusals:
    """Needs no time limit, because a leader without a majority steps down."""

    def __init__(self, core: RaftCore, barrier: ReadBarrier, replies: Replies) -> None:
        self._core = core
        self._barrier = barrier
        self._replies = replies
        self._held: list[_Refusal] = []

    def add(self, waiter: Waiter, results: bytes) -> None:
        self._held.append(_Refusal(waiter, results, self._core.term, self._barrier.enter()))

    def on_tick(self) -> None:
        held, self._held = self._held, []
        for refusal in held:
            if self._core.role is not RaftRole.LEADER or self._core.term != refusal.term:
                self._replies.refuse_not_leader([refusal.waiter])
            elif self._barrier.has_passed(refusal.ticket):
                self._replies.answer([refusal.waiter], [refusal.results])
            else:
                self._held.append(refusal)

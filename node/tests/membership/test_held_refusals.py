"""Only a confirmed leader refuses a registration. In doubt, the node is told to try again."""

from types import SimpleNamespace
from typing import Any

import pytest

from metastore.node.membership.held_refusals import HeldRefusals
from metastore.node.membership.planning import ChangeDenied
from metastore.node.membership.registration import DECISION_S_MAX
from metastore.node.raft.model import RaftRole
from metastore.node.tests.membership.member_cluster import Recorder
from metastore.node.tests.scripted_barrier import ScriptedBarrier
from metastore.node.ticks import Ticks
from metastore.transport.protocol.envelope import ErrorCode

REFUSAL = ChangeDenied("the directory was replaced")
TERM = 3
LIMIT_TICKS = 8


class Leader:
    """A leader that holds one refusal. `codes` contains the codes of its replies."""

    def __init__(self) -> None:
        self.core: Any = SimpleNamespace(role=RaftRole.LEADER, term=TERM, leader_id=1)
        self.barrier = ScriptedBarrier()
        self.codes: list[int | str] = []
        self._ticks = Ticks(lambda: 0.0, DECISION_S_MAX / LIMIT_TICKS)
        replies = Recorder(self.core, lambda _, outcome: self.codes.append(outcome.code))
        self._refusals = HeldRefusals(self.core, self.barrier, replies, self._ticks)
        self._refusals.add((b"node", 1), REFUSAL.encode())

    def run(self, ticks: int) -> None:
        for _ in range(ticks):
            self._ticks.count += 1
            self._refusals.on_tick()


def test_a_refusal_waits_until_a_majority_has_confirmed_the_leader() -> None:
    leader = Leader()
    leader.run(LIMIT_TICKS - 1)
    assert leader.codes == []
    leader.barrier.answer(read_index=0)
    leader.run(LIMIT_TICKS)
    assert leader.codes == [REFUSAL.failure.code]


@pytest.mark.parametrize(("role", "term"), [(RaftRole.FOLLOWER, TERM), (RaftRole.LEADER, TERM + 2)])
def test_a_refusal_ends_with_the_leadership_that_decided_it(role: RaftRole, term: int) -> None:
    leader = Leader()
    leader.core.role, leader.core.term = role, term
    leader.barrier.answer(read_index=0)
    leader.run(1)
    assert leader.codes == [ErrorCode.NOT_LEADER]


def test_a_leader_that_applies_nothing_asks_the_node_to_try_again() -> None:
    leader = Leader()
    leader.barrier.answer(read_index=5)
    leader.run(2 * LIMIT_TICKS)
    assert leader.codes == [ErrorCode.UNAVAILABLE]

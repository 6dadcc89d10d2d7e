"""Reads that could return old data. Each scenario once returned a value that had been replaced
seconds before.
"""

from collections.abc import Callable

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import machine_of
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import Connection
from metastore.node.raft.model import RaftRole
from metastore.transport.protocol.envelope import ReadLevel

SEEDS = range(1, 6)


class Play:
    """Three nodes whose leader has acknowledged "old". `others` are the followers."""

    def __init__(self, seed: int, **settings: int) -> None:
        self.simulation = Simulation(seed)
        self.cluster = SimulatedNodes(self.simulation, size=3, options=settings)
        self.cluster.start()
        self.cluster.settle()
        self.simulation.run_for(10.0)
        leader = self.cluster.leader_or_none()
        assert leader is not None
        self.leader = leader
        self.others = [node for node in self.cluster.nodes.values() if node is not leader]
        self.reader = Connection(self.cluster, leader)
        self.reader.write("old")
        self.reader.ask(ReadLevel.LINEARIZABLE)
        assert self.reader.value_read() == b"old"

    def wait(self, condition: Callable[[], bool], limit_s: float = 30.0) -> None:
        assert self.simulation.run_until(condition, limit_s)


def _leads(node: SimulatedNode) -> bool:
    return node.real.core.role is RaftRole.LEADER and node.real.core.raft.has_committed_in_term


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_a_reply_to_a_forwarded_read_request_does_not_confirm_another_read(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node without news of the leader change sends its read request to the former leader. The
    former leader forwards the request and receives the reply. All nodes once used the same request
    numbers, so the reply also confirmed a read of the former leader.
    """
    play = Play(seed)
    former, (successor, ignorant) = play.leader, play.others
    # Both nodes must have made equally many requests, and the former leader has made one already.
    ignorant.real.replication.barrier._request_count = (
        former.real.replication.barrier._request_count
    )
    play.cluster.links.cut(successor.node_id, ignorant.node_id)
    former.real.core.transfer_leadership(successor.node_id)
    play.wait(lambda: _leads(successor) and former.real.core.leader_id == successor.node_id, 1.0)
    play.simulation.run_for(0.02)
    assert ignorant.real.core.leader_id == former.node_id
    network, way = play.cluster.networks.peers, (successor.node_id, former.node_id)
    delay_s = network._delay_s

    def slow_on_that_way(source: str, target: str) -> float:
        is_slow = (machine_of(source), machine_of(target)) == way
        return 0.05 if is_slow else delay_s(source, target)

    writer, reader = (Connection(play.cluster, node) for node in (successor, ignorant))
    monkeypatch.setattr(network, "_delay_s", slow_on_that_way)
    play.cluster.links.heal()
    reader.ask(ReadLevel.LINEARIZABLE)
    play.simulation.run_for(0.01)
    writer.write("new")
    play.reader.ask(ReadLevel.LINEARIZABLE)
    assert play.reader.value_read() == b"new"

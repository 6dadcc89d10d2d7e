"""How often an idle cluster wakes up. The simulator makes the number repeatable."""

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation
from metastore.node.runtime.loop import NodeLoop

IDLE_S = 10
# Per second, for all three nodes. There are five heartbeats per second. A heartbeat takes one turn
# of the leader, one of each follower, and one of the leader for each reply.
IDLE_TURNS_MAX = 27


def test_an_idle_cluster_wakes_only_for_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each turn of an idle node costs about as much as ten puts of a busy node."""
    simulation = Simulation(1)
    cluster = SimulatedNodes(simulation, size=3)
    cluster.start()
    cluster.settle()
    simulation.run_for(IDLE_S)  # the followers adjust their ticks to the heartbeats
    turns: list[NodeLoop] = []
    turn = NodeLoop.turn

    def counted_turn(loop: NodeLoop) -> None:
        turns.append(loop)
        turn(loop)

    monkeypatch.setattr(NodeLoop, "turn", counted_turn)
    simulation.run_for(IDLE_S)
    assert IDLE_TURNS_MAX / 2 < len(turns) / IDLE_S <= IDLE_TURNS_MAX

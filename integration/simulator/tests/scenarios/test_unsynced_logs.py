"""With `sync = interval` or `never`, a power loss can remove entries of one node. The leader sends
them again.
"""

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import KEY, Connection
from metastore.client import ops


@pytest.mark.long
@pytest.mark.parametrize("sync", ["always", "interval", "never"])
@pytest.mark.parametrize("seed", range(1, 6))
def test_a_follower_that_lost_its_power_gets_the_missing_entries(sync: str, seed: int) -> None:
    simulation = Simulation(seed)
    cluster = SimulatedNodes(simulation, size=3, options={"sync": sync})
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    assert leader is not None
    writer = Connection(cluster, leader)
    for number in range(50):
        writer.write(f"{number}")
    victim = next(node for node in cluster.running() if node is not leader)
    before = victim.real.core.commit_index
    victim.lose_power()
    simulation.run_for(0.5)
    victim.start()
    writer.write("after")

    def has_caught_up() -> bool:
        applied = victim.real.store.last_applied if victim.is_running else 0
        return before < applied == leader.real.store.last_applied

    assert simulation.run_until(has_caught_up, 10.0)
    assert cluster.leader_or_none() is leader


@pytest.mark.parametrize("seed", range(1, 6))
def test_a_restarted_leader_gets_its_missing_entries_without_a_snapshot(seed: int) -> None:
    """The new leader has received no message from the old one yet. A snapshot would copy the whole
    store.
    """
    simulation = Simulation(seed)
    cluster = SimulatedNodes(simulation, size=3)
    cluster.start()
    cluster.settle()
    former = cluster.leader_or_none()
    assert former is not None
    writer = Connection(cluster, former)
    for number in range(20):
        writer.write(f"{number}")
    former.kill()
    cluster.settle()
    successor = cluster.leader_or_none()
    assert successor is not None
    Connection(cluster, successor).write("later")
    former.start()
    simulation.run_for(0.1)

    def has_caught_up() -> bool:
        return former.real.store.last_applied == successor.real.store.last_applied

    assert simulation.run_until(has_caught_up, 10.0)
    assert former.real.core.raft.log.first_index == 2, "the former leader must keep its log"


def test_a_late_acknowledgement_does_not_hide_that_a_follower_has_lost_entries() -> None:
    """The paused leader reads messages of the follower's old and new process in one turn."""
    simulation = Simulation(1)
    cluster = SimulatedNodes(simulation, size=2, options={"sync": "never"})
    cluster.start()
    simulation.run_for(5.0)
    leader, follower = cluster.nodes.values()
    before = leader.real.core.last_index
    Connection(cluster, leader).send(ops.put(KEY, "before"))
    assert simulation.run_until(lambda: follower.real.core.last_index > before, 1.0)
    leader.sleep()
    simulation.run_for(0.1)
    follower.kill()
    follower.disk.lose_power(keeps_nothing=True)
    follower.start()
    simulation.run_for(3.0)
    leader.wake()
    Connection(cluster, leader).write("after")

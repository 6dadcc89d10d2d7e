"""A deposed leader does not answer a change of the members from its old list."""

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import Connection
from metastore.transport.protocol.member_ops import MemberUpdate, member_change


def set_priority(connection: Connection, priority: int) -> None:
    connection.send(member_change([MemberUpdate(4, "", "", "", "", priority, "")]))


def test_only_a_confirmed_leader_replies_that_a_change_is_already_in_effect() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=3)
    cluster.start()
    cluster.join(4, "learner")
    simulation.run_for(8.0)
    old = cluster.leader_or_none()
    at_old = Connection(cluster, old)
    for _ in range(2):
        set_priority(at_old, 1)
        assert at_old.answer()
    old.sleep()
    cluster.links.partition([old.node_id], set(cluster.nodes) - {old.node_id})
    simulation.run_for(5.0)
    set_priority(at_new := Connection(cluster, cluster.leader_or_none()), 2)
    assert at_new.answer()
    set_priority(at_old, 1)
    simulation.after(0.1, old.wake, "wakes")
    assert at_old.answer(5.0) is None

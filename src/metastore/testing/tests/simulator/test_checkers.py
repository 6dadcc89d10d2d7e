"""The checkers must accept valid states that look wrong. test_twins.py tests real violations."""

from metastore.client import ops
from metastore.node.raft.messages import RequestVoteReply, TimeoutNow
from metastore.node.raft.model import Role
from metastore.testing.simulator.cluster import SimulatedCluster
from metastore.testing.simulator.nemesis import Harm, ask_leader
from metastore.testing.simulator.simulation import Simulation


def test_a_leader_elected_late_may_lack_entries_that_a_later_term_committed() -> None:
    """Found by seed 14478. The votes arrived a second late, when the next term already had a
    leader. No node follows such a late leader, and it commits nothing.
    """
    simulation = Simulation(1)
    cluster = SimulatedCluster(simulation, size=3)
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    assert leader is not None
    late, voter = (node for node in cluster.nodes.values() if node is not leader)
    term = leader.real.core.term + 1
    for other in (leader, voter):
        cluster.links.cut(other.node_id, late.node_id)
    late.real.core.step(TimeoutNow(sender=leader.node_id, to=late.node_id, term=term - 1))
    assert simulation.run_until(lambda: voter.real.core.term == term, 5.0)
    assert late.real.core.role is Role.CANDIDATE
    late.sleep()
    assert simulation.run_until(lambda: voter.real.core.leader_id not in (0, late.node_id), 30.0)
    ask_leader(Harm(cluster, simulation.chance("test")), ops.put("key", "value"))
    simulation.run_for(1.0)
    late.real.core.step(RequestVoteReply(sender=voter.node_id, to=late.node_id, term=term))
    late.wake()
    simulation.run_for(0.1)
    assert cluster.checkers.leaders[term] == late.node_id

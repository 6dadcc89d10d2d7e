"""Defects that the simulator found in MetaStore, each as the smallest scenario that shows it."""

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.nemesis import Harm, ask_leader
from integration.simulator.simulation import Simulation
from metastore.client import ops
from metastore.node.raft.messages import RequestVoteReply, TimeoutNow
from metastore.node.raft.model import RaftRole
from metastore.node.storage.identity import RemovedFromCluster
from metastore.transport.protocol.member_ops import Remove, member_change


def test_a_learner_that_was_removed_while_isolated_detects_its_removal() -> None:
    """Found by seed 191. A learner never gives up its leader, and only nodes without a leader asked
    the cluster whether they were still members. Therefore this learner waited without end.
    """
    simulation = Simulation(1)
    cluster = SimulatedNodes(simulation, size=3)
    cluster.start()
    cluster.settle()
    learner = cluster.join(4, "learner")
    assert simulation.run_until(lambda: 4 in _learners(cluster), 30.0)
    cluster.settle()
    cluster.links.partition([4], [1, 2, 3])
    ask_leader(Harm(cluster, simulation.rng("test")), member_change([Remove(4)]))
    assert simulation.run_until(lambda: 4 not in _learners(cluster), 30.0)
    cluster.links.heal()
    assert simulation.run_until(lambda: not learner.is_running, 60.0)
    assert isinstance(learner.ended_by, RemovedFromCluster)


def _learners(cluster: SimulatedNodes) -> frozenset[int]:
    leader = cluster.leader_or_none()
    return (
        frozenset() if leader is None else frozenset(leader.real.core.raft.configuration.learners)
    )


def test_a_leader_elected_late_may_lack_entries_that_a_later_term_committed() -> None:
    """Found by seed 14478. The votes arrived a second late, when the next term already had a
    leader. No node follows such a late leader, and it commits nothing.
    """
    simulation = Simulation(1)
    cluster = SimulatedNodes(simulation, size=3)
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
    assert late.real.core.role is RaftRole.CANDIDATE
    late.sleep()
    assert simulation.run_until(lambda: voter.real.core.leader_id not in (0, late.node_id), 30.0)
    ask_leader(Harm(cluster, simulation.rng("test")), ops.put("key", "value"))
    simulation.run_for(1.0)
    late.real.core.step(RequestVoteReply(sender=voter.node_id, to=late.node_id, term=term))
    late.wake()
    simulation.run_for(0.1)
    assert cluster.checkers.leaders[term] == late.node_id

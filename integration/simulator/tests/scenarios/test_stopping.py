"""A planned stop of the leader, in whole nodes."""

from integration.simulator.simulated import SimulatedCluster


def test_a_stopping_leader_transfers_the_leadership_to_the_node_with_the_highest_priority() -> None:
    with SimulatedCluster(3) as cluster:
        first = cluster.leader()
        second, third = (node_id for node_id in cluster.node_ids if node_id != first)
        client = cluster.client()
        client.admin.member_update(first, priority=10)
        client.admin.member_update(third, priority=5)  # equal logs alone would favour the lower id
        term = cluster.status(first)["term"]
        cluster.stop(first)
        cluster.wait_for("another leader", lambda: cluster.leader() not in (0, first))
        assert cluster.leader() == third
        cluster.run_for(20.0)
        assert (cluster.leader(), cluster.status(second)["term"]) == (third, term + 1)

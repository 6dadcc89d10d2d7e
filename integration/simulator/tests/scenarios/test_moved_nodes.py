"""A node returns at other addresses while the cluster has no quorum without it."""

from dataclasses import replace

import pytest

from metastore.simulator.cluster import SimulatedCluster, member_of
from metastore.simulator.simulation import Simulation

MOVED_TO = 102  # another machine


@pytest.mark.parametrize("seed", range(1, 5))
def test_a_cluster_of_two_voters_elects_a_leader_after_one_voter_changed_its_addresses(
    seed: int,
) -> None:
    simulation = Simulation(seed)
    cluster = SimulatedCluster(simulation, size=2)
    cluster.start()
    cluster.settle()
    moved = cluster.nodes[1 + seed % 2]
    moved.kill()
    address = str(member_of(MOVED_TO).addresses)
    moved.settings = replace(moved.settings, address=address, listen=address)
    simulation.run_for(5.0)  # the leader gives up
    moved.start()
    cluster.settle()

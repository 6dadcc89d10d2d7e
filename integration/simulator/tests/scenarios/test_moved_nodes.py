"""A node returns at other addresses while the cluster has no quorum without it."""

from dataclasses import replace

import pytest

from metastore.simulator.cluster import SimulatedCluster
from metastore.simulator.networks.peer_network import address_of
from metastore.simulator.simulation import Simulation

MOVED_TO = 102  # another machine


@pytest.mark.parametrize("seed", range(1, 5))
def test_a_cluster_of_two_voters_elects_a_leader_after_one_voter_changed_its_addresses(
    seed: int,
) -> None:
    simulation = Simulation(seed)
    cluster = SimulatedCluster(simulation, size=2)
    cluster.start()

    def registered() -> list[int]:
        """The leader of a simulated cluster does not register with itself."""
        leader = cluster.leader_or_none()
        members = leader.real.address_book.membership.members if leader else ()
        return [member.node_id for member in members if member.directory_id]

    assert simulation.run_until(lambda: bool(registered()), 60.0)
    cluster.settle()
    moved = cluster.nodes[registered()[0]]
    moved.kill()
    places = {
        f"{name}_{use}": address_of(MOVED_TO, name)
        for name in ("peer", "client", "status", "snapshot")
        for use in ("bind", "advertise")
    }
    moved.settings = replace(moved.settings, **places)
    simulation.run_for(5.0)  # the leader gives up
    moved.start()
    cluster.settle()

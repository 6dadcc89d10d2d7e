"""A node with an old member list must not count a new disk for the lost disk of the same ID.

The node misses the growth from three voters to five, so the others can replace a disk without it.
In its own list, it and that disk's node are still a majority.
"""

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import machine_of
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import Connection
from metastore.transport.protocol.envelope import ReadLevel


def add(cluster: SimulatedNodes, *node_ids: int) -> None:
    for node_id in node_ids:
        cluster.join(node_id)
        cluster.simulation.run_for(8.0)


def write(cluster: SimulatedNodes, value: str) -> None:
    cluster.settle()
    Connection(cluster, cluster.leader_or_none()).write(value)
    cluster.settle()


def read(cluster: SimulatedNodes, node: SimulatedNode) -> bytes | None:
    connection = Connection(cluster, node)
    connection.ask(ReadLevel.LINEARIZABLE)
    return connection.value_read()


def cut_peer_ports(cluster: SimulatedNodes, patch: pytest.MonkeyPatch, *side: int) -> None:
    """Separates `side` from the other nodes. Registrations still get through."""

    def copies(source: str, target: str) -> int:
        return int((machine_of(source) in side) == (machine_of(target) in side))

    patch.setattr(cluster.networks.peers, "copies", copies)


def test_a_new_disk_that_is_catching_up_elects_no_voter_with_an_old_list(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = SimulatedNodes(Simulation(1), size=2)
    cluster.start()
    add(cluster, 3)  # the leader takes a snapshot, which it later sends to the new disk
    write(cluster, "old")
    stale = cluster.nodes[3]
    stale.kill()
    add(cluster, 4, 5)
    write(cluster, "new")
    emptied = cluster.give_new_disk(2)
    emptied.start()
    assert cluster.simulation.run_until(lambda: emptied.loop and emptied.real.core.last_index, 20.0)
    cut_peer_ports(cluster, monkeypatch, 2, 3)
    stale.start()
    cluster.simulation.run_for(8.0)
    assert emptied.real.core.last_index < stale.real.core.last_index
    assert read(cluster, stale) is None
    monkeypatch.undo()
    cluster.settle()
    assert read(cluster, cluster.leader_or_none()) == b"new"


def test_a_new_disk_gives_a_former_leader_no_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SimulatedNodes(Simulation(1), size=3)
    cluster.start()
    write(cluster, "old")
    for node in cluster.nodes.values():
        node.kill()
    cluster.start()
    assert cluster.simulation.run_until(lambda: cluster.leader_or_none() is not None, 10.0)
    stale = cluster.leader_or_none()
    stale.sleep()  # before its registration has ended
    cut_peer_ports(cluster, monkeypatch, stale.node_id)
    cluster.settle()
    add(cluster, 4, 5)
    write(cluster, "new")
    emptied_id = min({1, 2, 3} - {stale.node_id, cluster.leader_or_none().node_id})
    cut_peer_ports(cluster, monkeypatch, stale.node_id, emptied_id)
    cluster.give_new_disk(emptied_id).start()
    cluster.simulation.run_for(20.0)
    stale.wake()
    cluster.simulation.run_for(4.0)
    assert read(cluster, stale) is None
    monkeypatch.undo()
    cluster.settle()
    assert read(cluster, cluster.leader_or_none()) == b"new"

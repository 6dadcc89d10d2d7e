"""A node starts again after it was killed between a snapshot and the log's record of it."""

from unittest.mock import Mock

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.disk import PowerLost
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import Connection
from metastore.transport.protocol.envelope import ReadLevel


def test_a_snapshot_that_a_kill_left_unsynced_survives_a_later_power_loss() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=1)
    cluster.start()
    simulation.run_for(3.0)
    node = cluster.nodes[1]
    Connection(cluster, node).write("acknowledged")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.disk.files, "sync_directory", Mock(side_effect=PowerLost("sync")))
        patch.setattr(node, "lose_power", node.kill)  # the page cache survives
        node.real.replication.snapshot_saver.save_now()
        assert simulation.run_until(lambda: not node.is_running, 2.0)
    node.start()
    cluster.settle()
    node.kill()
    node.disk.lose_power(keeps_nothing=True)
    node.start()
    cluster.settle()
    (reader := Connection(cluster, node)).ask(ReadLevel.LINEARIZABLE)
    assert reader.value_read() == b"acknowledged"

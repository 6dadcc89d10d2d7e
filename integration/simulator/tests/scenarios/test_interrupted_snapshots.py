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


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_joining_node_restarts_if_its_first_snapshot_overtook_its_log(engine: str) -> None:
    options = {"snapshot_entries": 10, "snapshot_trailing_entries": 2}
    cluster = SimulatedNodes(simulation := Simulation(1), size=1, engine=engine, options=options)
    cluster.start()
    simulation.run_for(3.0)
    writer, new = Connection(cluster, cluster.nodes[1]), cluster.join(2)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(new.disk, "latency_s", lambda: 5.0)
        while new.loop is None or not new.real.store.last_applied:
            writer.write("value")
        new.kill()
    new.start()
    cluster.settle()
    assert new.is_running

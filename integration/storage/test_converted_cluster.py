"""A cluster moves to RocksDB with a rolling restart."""

from collections.abc import Callable
from signal import SIGKILL, SIGTERM

import pytest

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import wait_for_same_hash
from integration.support.workloads.load import Written, start_writers
from metastore.testing.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.rocksdb]


def test_three_nodes_are_converted_one_by_one_under_load(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, ("--snapshot-entries", "150"))
    cluster.start()
    leader, written = cluster.leader(), Written()
    with cluster.client() as client:
        client.put("leased", "value", ttl_s=3600)
        leased, writers = client.get("leased"), start_writers(client, "load")

        def write_more() -> None:
            goal = sum(writer.number for writer in writers) + 500
            eventually("the writes continue", lambda: sum(one.number for one in writers) > goal)

        cluster.engine = "rocksdb"
        try:
            for node_id in (leader, *cluster.others(leader)):
                write_more()
                cluster.signal(SIGKILL if node_id == leader else SIGTERM, node_id)
                cluster.wait_until_gone(node_id)
                cluster.start(node_id)
            write_more()
        finally:
            written.stop(writers)
        written.check(client, "after the conversions")
        assert client.get("leased") == leased
        engines = {node_id: one.engine for node_id, one in client.admin.status().items()}
        assert engines == dict.fromkeys((1, 2, 3), "rocksdb")
        wait_for_same_hash(cluster, client.put("last", "").revision)
        assert client.admin.check_replicas().is_alike


def test_a_converted_node_sends_its_data_before_it_has_taken_a_snapshot(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1, ("--snapshot-entries", "100"))
    cluster.start()
    with cluster.client() as client:
        for number in range(110):
            client.put(f"key/{number}", "value")
        eventually("a snapshot exists", lambda: any(cluster.data_dir(1).glob("snapshots/*.state")))
        cluster.stop()
        cluster.engine, cluster.options = "rocksdb", ()
        cluster.start(1)
        cluster.join(2)
        received = "rocksdb/snapshots/*.state"
        eventually("node 2 has the data", lambda: any(cluster.data_dir(2).glob(received)))
        wait_for_same_hash(cluster, client.put("last", "").revision)

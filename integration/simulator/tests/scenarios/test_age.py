"""The default rules for snapshots and the history, in whole nodes."""

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, ops
from metastore.node.services.retention import LIMIT_AGE_MIN_CLUSTER_S, LIMIT_BYTES_MIN
from metastore.testing.nodes import Engine

KB = bytes(1000)


def churn(client: Client, requests: int) -> None:
    """Writes entries that take about 10 ms to replay."""
    for _ in range(requests):
        client.batch([ops.txn([], [ops.put("key", "")])] * 150)


def entries_after_snapshot(cluster: SimulatedCluster) -> int:
    store = cluster._node(1).real.store
    snapshot = store.latest_snapshot()
    return store.last_applied - (snapshot.index if snapshot else 0)


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
@pytest.mark.parametrize(("requests", "is_saved"), [(1, False), (20, True)])
def test_a_stop_takes_a_snapshot_if_that_shortens_the_next_start(
    engine: Engine, requests: int, is_saved: bool
) -> None:
    with SimulatedCluster(1, engine=engine) as cluster:
        churn(cluster.client(), requests)
        assert cluster._node(1).real.store.latest_snapshot() is None
        cluster.stop(1)
        cluster.wait_for("the end of the node", lambda: not cluster._node(1).is_running)
        cluster.start(1)
        cluster.settle()
        assert (cluster._node(1).real.store.latest_snapshot() is not None) == is_saved


@pytest.mark.extended
@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_the_log_of_a_node_that_is_always_killed_stays_short(engine: Engine) -> None:
    with SimulatedCluster(1, engine=engine) as cluster:
        client = cluster.client()
        for _ in range(8):
            for _ in range(5):
                client.put("large", bytes(1 << 20))
            cluster.run_for(1.0)
            cluster.kill(1)
            cluster.start(1)
            cluster.settle()
            assert entries_after_snapshot(cluster) < 35


@pytest.mark.extended
def test_a_watch_survives_a_burst_of_large_values_and_a_failover() -> None:
    with SimulatedCluster(3) as cluster:
        writer, reader = cluster.client(), cluster.client()
        with reader.watch("key") as watch:
            revisions = [writer.put("key", "first").revision]
            for number in range(30):
                if number == 10:
                    cluster.lose_power(cluster.leader())
                writer.put("large", bytes(1 << 20))
                revisions.append(writer.put("key", "").revision)
            events = [watch.get(30) for _ in revisions]
            assert [event and event.item.mod_revision for event in events] == revisions
        cluster.run_for(LIMIT_AGE_MIN_CLUSTER_S + 5)
        store = cluster._node(cluster.leader()).real.store
        assert store.size_bytes - store.live_bytes <= LIMIT_BYTES_MIN


@pytest.mark.extended
def test_a_quiet_watch_resumes_after_a_restart_in_a_burst() -> None:
    """The watch knows only the revision of its last event or progress notification."""
    with SimulatedCluster(1) as cluster:
        writer, reader = cluster.client(), cluster.client()
        with reader.watch("key") as watch:
            writer.put("key", "first")
            assert watch.get(30) is not None
            for _ in range(4):
                for _ in range(8):
                    writer.put("large", bytes(1 << 20))
                cluster.run_for(2.0)
            store = cluster._node(1).real.store
            assert store.compacted_revision > 3, "compaction must not wait for the watch"
            cluster.kill(1)
            cluster.start(1)
            revision = writer.put("key", "second").revision
            assert (event := watch.get(30)) is not None
            assert event.item.mod_revision == revision


@pytest.mark.extended
def test_a_scan_lasts_for_a_minute_beside_100_writes_per_second() -> None:
    with SimulatedCluster(1) as cluster:
        client, store = cluster.client(), cluster._node(1).real.store
        client.batch([ops.put(f"scanned/{number:02}", bytes(100_000)) for number in range(10)])
        client.batch([ops.put(f"scanned/{number:02}", bytes(100_000)) for number in range(10, 20)])
        writes = [ops.put(f"written/{number}", KB) for number in range(100)]
        while store.size_bytes - store.live_bytes < LIMIT_BYTES_MIN - 200_000:
            client.batch(writes)
        items = client.scan("scanned/", prefix=True)
        next(items)
        for _ in range(60):
            client.batch(writes)
            cluster.run_for(1.0)
        assert store.compacted_revision > 5000
        assert len(list(items)) == 19

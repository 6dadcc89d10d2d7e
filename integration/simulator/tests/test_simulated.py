"""The simulated cluster of the testing kit: faults, simulated time and seeds."""

from pathlib import Path

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Unavailable, ops, version


def story(seed: int) -> tuple[float, int, list[int]]:
    """Kills three leaders. Returns the simulated seconds, the steps and the leaders."""
    leaders = []
    with SimulatedCluster(seed=seed, loss=0.05) as cluster:
        client = cluster.client(timeout_s=60)
        for number in range(3):
            leaders.append(cluster.leader())
            cluster.kill(cluster.leader())
            client.put("k", str(number))
            cluster.start()
        return cluster.now, cluster.simulation.steps, leaders


@pytest.mark.long
def test_the_same_seed_repeats_the_same_run() -> None:
    assert story(1) == story(1)
    assert story(1) != story(2)


def test_an_acknowledged_write_survives_a_power_loss_of_all_nodes() -> None:
    with SimulatedCluster(nodes=3, seed=3) as cluster:
        client = cluster.client(timeout_s=60)
        client.put("k", "v")
        cluster.lose_power()
        cluster.start()
        found = client.get("k")
        assert found is not None
        assert found.value == b"v"


def test_an_isolated_leader_is_replaced_and_becomes_a_follower_when_the_links_are_restored() -> (
    None
):
    with SimulatedCluster(seed=4) as cluster:
        client, first = cluster.client(timeout_s=60), cluster.leader()
        cluster.isolate(first, from_clients=True)
        assert client.txn([version("k") == 0], [ops.put("k", "1")]).succeeded
        assert cluster.leader() != first
        cluster.heal()
        cluster.settle()
        assert cluster.status(first)["state"] == "follower"


@pytest.mark.long
def test_a_simulated_cluster_is_unavailable_until_a_majority_runs_again() -> None:
    with SimulatedCluster(seed=5) as cluster:
        first, second = [n for n in cluster.node_ids if n != cluster.leader()]
        cluster.pause(first)
        cluster.kill(second)
        before = cluster.now
        with pytest.raises(Unavailable):
            cluster.client(timeout_s=100).get("k")
        assert cluster.now - before >= 100
        cluster.resume(first)
        assert cluster.client(timeout_s=60).get("k") is None


def test_a_scheduled_kill_happens_during_a_client_call() -> None:
    with SimulatedCluster(seed=6) as cluster:
        leader = cluster.leader()
        cluster.at(0.0005, lambda: cluster.kill(leader))
        client = cluster.client(timeout_s=60)
        assert [client.put("k", str(n)).revision for n in range(5)] == [2, 3, 4, 5, 6]
        assert leader not in (0, cluster.leader())


def test_a_leader_that_cannot_send_is_replaced_and_a_stopped_leader_has_a_successor() -> None:
    with SimulatedCluster(nodes=5, seed=7) as cluster:
        leader = cluster.leader()
        for node_id in cluster.node_ids:
            if node_id != leader:
                cluster.cut(leader, node_id)
        cluster.wait_for("another leader", lambda: cluster.leader() not in (0, leader))
        cluster.heal()
        cluster.partition(cluster.node_ids[:1], cluster.node_ids[1:])
        cluster.heal()
        cluster.settle()
        second = cluster.leader()
        cluster.stop(second)
        cluster.wait_for("a successor", lambda: cluster.leader() not in (0, second), 5.0)


@pytest.mark.long
def test_a_simulated_cluster_writes_nothing_to_the_real_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with SimulatedCluster(seed=8, settings={"snapshot_entries": 5}) as cluster:
        client = cluster.client(timeout_s=60)
        for number in range(30):
            client.put("k", str(number))
        cluster.run_for(10)
        assert cluster.status(cluster.leader())["log"]["snapshot_index"] > 5
    assert not list(tmp_path.iterdir())
    assert not Path("/data/wal").exists()  # many machines have a folder /data


@pytest.mark.parametrize(
    "wrong", [{"nodes": 0}, {"loss": 1.0}, {"duplication": 2.0}, {"delay_s": (2.0, 1.0)}]
)
def test_invalid_options_of_a_simulated_cluster_are_refused(wrong: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=r"probabilities|delay_s"):
        SimulatedCluster(**wrong)  # type: ignore[arg-type]


def test_an_unknown_node_id_is_refused() -> None:
    with SimulatedCluster(nodes=1, seed=9) as cluster, pytest.raises(ValueError, match="no node 4"):
        cluster.kill(4)


def test_a_timed_out_wait_raises_an_error_with_its_description() -> None:
    with (
        SimulatedCluster(nodes=1, seed=9) as cluster,
        pytest.raises(TimeoutError, match="in vain for a miracle"),
    ):
        cluster.wait_for("a miracle", lambda: False, 5.0)

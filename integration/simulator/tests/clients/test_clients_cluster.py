"""The blocking client in a simulated cluster of complete nodes, whose leader is killed."""

from collections.abc import Callable

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation
from metastore import Client, OutcomeUnknown, mod_revision, ops

SEEDS = range(1, 4)


def made(seed: int, engine: str = "memory") -> SimulatedNodes:
    simulation = Simulation(seed)
    cluster = SimulatedNodes(simulation, size=3, engine=engine)
    cluster.start()
    assert simulation.run_until(lambda: cluster.leader_or_none() is not None, 60)
    return cluster


def client_of(cluster: SimulatedNodes, name: str = "tester") -> Client:
    return simulated_client(
        cluster.simulation, cluster.networks.clients, cluster.endpoints, name, timeout_s=30
    )


def kill_the_leader(cluster: SimulatedNodes) -> None:
    leader = cluster.leader_or_none()
    assert leader is not None
    leader.kill()
    cluster.simulation.after(5.0, leader.start, "the killed one starts again")


@pytest.mark.parametrize("seed", SEEDS)
def test_the_first_write_of_a_client_succeeds_although_the_leader_was_paused(seed: int) -> None:
    """The client does not repeat the request that opens its session. The write must not wait for
    the reply to this request.
    """
    cluster = made(seed)
    endpoints, simulation = cluster.endpoints, cluster.simulation
    with simulated_client(simulation, cluster.networks.clients, endpoints, "new") as client:
        client.get("k")
        leader = cluster.leader_or_none()
        assert leader is not None
        leader.sleep()
        assert client.put("k", "1").revision == 2


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_keys_transactions_watches_and_locks_survive_a_kill_of_the_leader(
    seed: int, engine: str
) -> None:
    cluster = made(seed, engine)
    with client_of(cluster) as client, client_of(cluster, "other") as other:
        lock = client.lock("work", ttl_s=20).acquire(timeout_s=10)
        assert lock is not None
        watch = client.watch("k", prefix=True, prev_kv=True)
        before = client.put("k1", "1")
        kill_the_leader(cluster)
        done = client.txn(mod_revision("k1") == before.revision, [ops.put("k1", "2")])
        assert done.succeeded
        client.put("k2", "1")
        lock.check()
        assert not other.lock("work").acquire(timeout_s=3)
        events = [watch.get(10) for _ in range(3)]
        assert [event and (event.item.key, event.item.value) for event in events] == [
            (b"k1", b"1"),
            (b"k1", b"2"),
            (b"k2", b"1"),
        ]
        found = client.get("k1")
        assert found is not None
        assert (found.value, found.version) == (b"2", 2)
        lock.release()
        with other.lock("work") as next_lock:
            assert next_lock.fencing_token > done.revision
        watch.close()
    cluster.settle()


@pytest.mark.parametrize("kill_after_s", [0.0005, 0.001, 0.002, 0.004, 0.008])
def test_a_put_during_a_kill_of_the_leader_is_applied_once(kill_after_s: float) -> None:
    cluster = made(7)
    with client_of(cluster) as client:
        client.put("k", "0")
        cluster.simulation.after(kill_after_s, lambda: kill_the_leader(cluster), "kill")
        client.put("k", "1")
        found = client.get("k")
        assert found is not None
        assert (found.value, found.version) == (b"1", 2)


def test_a_write_without_a_session_during_a_kill_succeeds_or_has_an_unknown_outcome() -> None:
    outcomes: set[str] = set()
    for number in range(1, 25):
        cluster = made(number)
        make: Callable[..., Client] = simulated_client
        where = (cluster.simulation, cluster.networks.clients, cluster.endpoints, "tester")
        with make(*where, timeout_s=30, use_sessions=False) as client:
            client.put("k", "0")
            kill = lambda cluster=cluster: kill_the_leader(cluster)  # noqa: E731
            cluster.simulation.after(number * 0.0005, kill, "kill")
            try:
                client.put("k", "1")
                outcomes.add("done")
            except OutcomeUnknown:
                outcomes.add("unknown")
    assert outcomes == {"done", "unknown"}

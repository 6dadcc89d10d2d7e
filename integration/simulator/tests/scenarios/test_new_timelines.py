"""After a restore or a recovery, tokens keep growing, and running programs notice the change."""

import logging
from dataclasses import replace

import pytest

from integration.simulator.cluster import member_of
from integration.simulator.deployment import IMAGE, Deployment
from integration.simulator.disasters import Disasters
from integration.simulator.simulation import Simulation
from metastore import LeaseLost, Unavailable
from metastore.node.storage.identity import OtherBootstrap


def running(seed: int = 1, engine: str = "memory") -> tuple[Deployment, Disasters]:
    deployment = Deployment(Simulation(seed), 3, engine)
    for number in deployment.listed:
        deployment.start(number)
    deployment.wait("they are one cluster", deployment.is_one_cluster)
    return deployment, Disasters(deployment)


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
@pytest.mark.parametrize("seed", range(1, 4))
def test_random_restores_and_recoveries(seed: int, engine: str) -> None:
    running(seed, engine)[1].play()


def test_a_client_never_returns_to_a_node_from_before_the_restore(
    caplog: pytest.LogCaptureFixture,
) -> None:
    deployment, disasters = running()
    with disasters.client() as client, caplog.at_level(logging.WARNING, "metastore.client"):
        backup = disasters.back_up(3)
        client.put("lost", "")
        disasters.restore(backup, [2, 3])
        for number in (2, 3):
            deployment.start(number)
        assert client.get("lost") is None
        for number in (2, 3):
            deployment.machines[number].kill()
        with pytest.raises(Unavailable, match="from before a restore"):
            client.get("lost", level="local", timeout_s=5)
    assert caplog.text.count("the store was restored") == 1


def test_a_client_does_not_leave_its_cluster_for_a_member_that_was_started_alone() -> None:
    deployment, disasters = running()
    with disasters.client() as client:
        client.put("key", "")
        deployment.links.partition([1], [2, 3])
        deployment.machines[1].wipe()
        deployment.run_alone(1)
        deployment.start(1, ())
        deployment.simulation.run_for(3.0)
        for _ in range(10):  # the client connects to the first machine again only during a call
            deployment.simulation.run_for(0.5)
            assert client.get("key", level="local")
        assert client.get("key")


def test_a_lock_in_the_backup_is_free_when_its_holder_has_given_it_up() -> None:
    deployment, disasters = running()
    with disasters.client() as client, disasters.client() as other:
        lock = client.lock("work", ttl_s=600).acquire()
        assert lock is not None
        disasters.restore(disasters.back_up(1), deployment.listed)
        for number in deployment.listed:
            deployment.start(number)
        assert not other.lock("work").acquire(timeout_s=10)
        assert not lock.is_held
        with pytest.raises(LeaseLost, match="restored"):
            lock.release()
        deployment.simulation.run_for(30.0)
        assert not other.admin.leases()


@pytest.mark.parametrize("uses_join", [False, True])
def test_only_one_of_two_recovered_nodes_continues(uses_join: bool) -> None:
    deployment, disasters = running()
    join = tuple(member_of(number).client for number in deployment.listed if uses_join)

    def start(number: int) -> None:
        machine = deployment.start(number)
        machine.settings = replace(machine.settings, join=join)
        deployment.simulation.run_for(5.0)

    start(1)
    start(2)
    deployment.machines[3].wipe()
    for number in (1, 2):
        deployment.machines[number].kill()
    for number in (1, 2):
        disasters.recover(number)
        start(number)
    assert isinstance(deployment.machines[1].ended_by, OtherBootstrap)
    assert deployment.write() == [2]


def test_a_recovered_node_does_not_serve_beside_a_store_that_has_grown_meanwhile() -> None:
    deployment, disasters = running()
    backup = disasters.back_up(2)
    deployment.machines[3].wipe()
    disasters.recover(1)
    disasters.restore(backup, [2])
    for number in (2, 3):
        deployment.start(number)
    deployment.wait("they serve", lambda: deployment.write() == [2])
    recovered = deployment.start(1)
    assert all(deployment.write() == [2] for _ in range(50))
    assert isinstance(recovered.ended_by, OtherBootstrap)


def test_a_holder_notices_that_older_copies_have_replaced_the_disks() -> None:
    deployment = Deployment(Simulation(1), 1)
    deployment.start(1)
    with Disasters(deployment).client() as client:
        client.lock("earlier").acquire()
        deployment.copy(1, IMAGE)
        lock = client.lock("later").acquire()
        assert lock is not None
        deployment.copy(IMAGE, 1)
        deployment.start(1)
        deployment.simulation.run_for(8.0)
        assert not lock.is_held

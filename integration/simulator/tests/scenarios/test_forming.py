"""The rule for new clusters in docs/python/guarantees.md, and the status that tells an operator
when all machines have joined."""

import pytest

from integration.simulator.deployment import SPARE, Deployment
from integration.simulator.simulation import Simulation, Violation
from metastore.health.verdict import Health, Verdict, evaluate
from metastore.transport.protocol.detailed_status import StatusError

SEEDS = [1, 2, 3, 4, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(5, 201))]


def verdict_at(deployment: Deployment, number: int) -> Verdict:
    """Returns the verdict of `metastore status`, which asks the members that one node names."""
    replies = {
        machine.settings.own_member.status: machine.real.status_board.status()
        for machine in deployment.machines.values()
        if machine.loop is not None
    }
    members = deployment.machines[number].real.cluster.address_book.shown_to_clients()
    no_reply = StatusError(code="no_reply")
    return evaluate({member.node_id: replies.get(member.status, no_reply) for member in members})


def is_healthy(deployment: Deployment) -> bool:
    running = (n for n in deployment.listed if deployment.machines[n].loop is not None)
    return any(verdict_at(deployment, n).health is Health.HEALTHY for n in running)


def have_all_joined(deployment: Deployment) -> bool:
    """Returns whether every machine runs with a log, and all logs belong to one store."""
    machines = [deployment.machines[number] for number in deployment.listed]
    bootstraps = {one.loop and one.real.cluster.own_membership.log_bootstrap for one in machines}
    return len(bootstraps) == 1 and None not in bootstraps


@pytest.mark.parametrize("size", [3, 4, 5])
def test_a_growing_store_is_not_healthy_until_all_listed_machines_have_joined(size: int) -> None:
    deployment = Deployment(Simulation(1), size)
    deployment.run_alone(1)
    *early, late = deployment.listed
    for number in early:
        deployment.start(number)
    deployment.simulation.run_for(15.0)
    assert deployment.write()
    verdict = verdict_at(deployment, 1)
    assert verdict.health is Health.DEGRADED
    assert str(deployment.machines[late].settings.own_member.addresses) in verdict.summary
    deployment.start(late)
    deployment.wait("the cluster is healthy", lambda: is_healthy(deployment))


def test_a_new_cluster_is_not_healthy_while_a_member_has_missed_the_bootstrap() -> None:
    deployment = Deployment(Simulation(1), 5)
    for number in (1, 2, 3, 4):
        deployment.start(number)
    deployment.simulation.run_for(1.0)
    deployment.links.partition([4], [1, 2, 3, 5])
    deployment.start(5)
    assert not deployment.simulation.run_until(lambda: is_healthy(deployment), 2.0)
    assert deployment.write()
    deployment.links.heal()
    deployment.wait("the cluster is healthy", lambda: is_healthy(deployment))


@pytest.mark.parametrize("seed", SEEDS)
def test_an_operator_who_follows_the_rule_gets_one_store(seed: int) -> None:
    """The operator replaces disks once the status has been healthy, even a majority of them.
    `Deployment.write` notices a second store. Some seeds go beyond the rule, and begin with two
    stores."""
    simulation = Simulation(seed)
    rng = simulation.rng("operator")
    deployment = Deployment(simulation, rng.choice((2, 3, 3, 4, 5)))
    listed = deployment.listed
    for number in rng.sample(listed, rng.choice((0, 0, 1, 1, 2))):
        deployment.run_alone(number)
    replaceable: list[int] = []
    for _ in range(60):
        number = rng.choice(listed)
        action = rng.choices(("start", "power", "partition", "heal", "disk"), (6, 1, 1, 2, 2))[0]
        if action == "start":
            deployment.start(number)
        elif action == "power":
            deployment.machines[number].lose_power()
        elif action == "partition":
            side = rng.sample(listed, len(listed) // 2)
            deployment.links.partition(side, set(listed).difference(side))
        elif action == "heal":
            deployment.links.heal()
        elif number in replaceable:
            deployment.machines[number].wipe()
            deployment.start(number)
        simulation.run_for(rng.choice((0.0, 0.3, 4.0)) * rng.random())
        deployment.write()
        if not replaceable and is_healthy(deployment):
            assert have_all_joined(deployment)
            replaceable = rng.sample(listed, len(listed) - 1)


def test_an_earlier_directory_can_form_a_second_store_even_after_all_have_joined() -> None:
    """This accepted limit is the reason why the rule allows only empty replacements."""
    deployment = Deployment(Simulation(1), 3)
    deployment.run_alone(1)
    deployment.copy(1, SPARE)
    deployment.machines[1].wipe()
    for number in deployment.listed:
        deployment.start(number)
    deployment.wait("all have joined", lambda: bool(deployment.write()) and is_healthy(deployment))
    deployment.machines[3].kill()
    deployment.machines[2].wipe()
    deployment.copy(SPARE, 1)
    deployment.start(1)
    deployment.start(2)
    with pytest.raises(Violation, match="two stores"):
        deployment.wait("a write succeeds", lambda: bool(deployment.write()))

"""At most one store of a member list serves clients, whatever the disks of the machines contain."""

from dataclasses import replace

import pytest

from integration.simulator.cluster import member_of
from integration.simulator.deployment import IMAGE, NOWHERE, SPARE, Deployment
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.simulation import Simulation
from metastore.node.storage.identity import CopiedDirectory, JoinRefused, OtherBootstrap
from metastore.transport.protocol import envelope, member_ops, schema
from metastore.transport.protocol.member_ops import Remove


def with_own_stores(*numbers: int, size: int = 3) -> Deployment:
    deployment = Deployment(Simulation(1), size)
    for number in numbers:
        deployment.run_alone(number)
    return deployment


def one_cluster(size: int = 3) -> Deployment:
    """Returns a cluster that has grown from machine 1, which leads. IMAGE is its first disk."""
    deployment = with_own_stores(1, size=size)
    deployment.copy(1, IMAGE)
    for number in deployment.listed:
        deployment.start(number)
    deployment.wait("they are one cluster", deployment.is_one_cluster)
    return deployment


def serving_after(seconds: float, deployment: Deployment) -> list[int]:
    deployment.simulation.run_for(seconds)
    return deployment.write()


def shrunk_to_the_first(size: int) -> Deployment:
    deployment = one_cluster(size)
    leader = deployment.machines[1].real
    for number in deployment.listed[1:]:
        change = member_ops.member_change([Remove(number)])
        frame = envelope.Request(1, 0, schema.encode_request([change])).encode()
        leader.sockets.clients.arrive(b"operator", [frame])
        deployment.simulation.run_until(
            lambda n=number: n in leader.cluster.members.membership.removed, 5
        )
        deployment.machines[number].wipe()
    assert leader.core.is_sole_voter
    assert serving_after(1.0, deployment) == [1]
    return deployment


@pytest.mark.parametrize("seed", range(1, 7))
def test_random_deployments_end_as_one_cluster(seed: int) -> None:
    Deployment(Simulation(seed), size=3 + seed % 3).play()


def test_a_store_that_grows_pauses_until_its_second_member_votes() -> None:
    deployment = with_own_stores(1)
    first = deployment.start(1)
    assert not serving_after(10.0, deployment)
    assert "(2 of 3); not yet in this store: 10.0.0.2:7001, 10.0.0.3" in first.real.waits_for()
    deployment.start(3)
    assert deployment.simulation.run_until(
        lambda: not first.real.cluster.split_brain_guard.waits_for, 30.0
    )
    assert first.real.cluster.members.membership.voter_ids == {1, 3}
    assert deployment.write() == [1]


def test_copies_of_one_image_say_which_folders_to_empty_and_one_of_them_continues() -> None:
    deployment = with_own_stores(IMAGE)
    for number in deployment.listed:
        deployment.copy(IMAGE, number)
        deployment.start(number)
    assert not serving_after(10.0, deployment)
    first, second, third = (deployment.machines[number] for number in deployment.listed)
    assert "store at each of 10.0.0.1:7001, 10.0.0.2:7001, 10.0.0.3" in second.real.waits_for()
    third.wipe()
    deployment.start(3)
    assert not serving_after(10.0, deployment), "two copies remain, so neither may serve"
    first.kill()
    assert serving_after(10.0, deployment) == [2]
    deployment.start(1)
    assert serving_after(10.0, deployment) == [2]
    assert isinstance(first.ended_by, OtherBootstrap)


def test_an_empty_node_that_has_accepted_a_place_joins_no_other_store() -> None:
    deployment = with_own_stores(1, 2)
    first, empty = deployment.start(1), deployment.start(3)

    def is_admitted() -> bool:
        return first.loop is not None and 3 in first.real.cluster.members.membership.active_ids

    assert deployment.simulation.run_until(is_admitted, 30.0)
    assert not empty.real.core.last_index
    first.kill()
    deployment.start(2)
    deployment.start(3)
    assert not serving_after(20.0, deployment)
    deployment.start(1)
    assert serving_after(20.0, deployment) == [1]


def test_a_member_joins_no_copy_of_its_store_that_has_the_same_seal() -> None:
    deployment = with_own_stores(IMAGE)
    image, abandoned = deployment.start(IMAGE, ()), deployment.start(SPARE, [IMAGE, SPARE])
    assert deployment.simulation.run_until(lambda: abandoned.identity.joined is not None, 30.0)
    abandoned.kill()
    image.kill()
    deployment.copy(IMAGE, 1)
    deployment.copy(IMAGE, 2)
    first, _ = deployment.start(1), deployment.start(3)
    assert serving_after(10.0, deployment) == [1]
    first.kill()
    second = deployment.start(2)
    assert not serving_after(10.0, deployment)
    assert second.real.cluster.own_membership.is_sole_member


def test_a_store_that_has_shrunk_keeps_its_majority_but_a_copy_of_it_does_not() -> None:
    deployment = shrunk_to_the_first(3)
    deployment.copy(1, 2)
    deployment.start(1)
    deployment.start(2)
    assert serving_after(5.0, deployment) == [1]


def test_a_new_member_of_a_store_that_has_shrunk_does_not_wait_for_the_majority() -> None:
    deployment = shrunk_to_the_first(5)
    second = deployment.start(2)
    deployment.wait("it is ready", lambda: second.loop is not None and not second.real.waits_for())


def test_a_member_without_a_quorum_keeps_another_store_from_taking_its_machines() -> None:
    deployment = one_cluster()
    for number in (1, 2):
        deployment.machines[number].wipe()
    deployment.run_alone(1)
    deployment.start(1)
    assert not serving_after(10.0, deployment)
    deployment.start(2)
    assert not serving_after(10.0, deployment)
    deployment.machines[3].kill()
    assert serving_after(10.0, deployment) == [1]


def test_a_list_may_name_the_members_in_another_way_than_the_log() -> None:
    deployment = one_cluster()
    machine = deployment.start(3)
    *others, own = machine.settings.members
    renamed = [replace(one, peer=member_of(NOWHERE + one.node_id).peer) for one in others]
    machine.settings = replace(machine.settings, members=(*renamed, own))
    deployment.wait("it is ready", deployment.is_one_cluster)


def test_the_disk_from_before_the_growth_is_not_taken_for_the_member() -> None:
    deployment = one_cluster()
    deployment.copy(IMAGE, 1)
    old = deployment.start(1)
    assert serving_after(10.0, deployment) in ([2], [3])
    assert isinstance(old.ended_by, OtherBootstrap)


def test_an_emptied_first_member_does_not_lead_the_past_in_which_it_was_alone() -> None:
    deployment = one_cluster()
    deployment.machines[1].wipe()
    first = deployment.start(1)
    has_old_snapshot = deployment.simulation.run_until(
        lambda: first.loop is not None and first.real.core.is_sole_voter, 30.0
    )
    assert has_old_snapshot
    deployment.links.partition([1], [2, 3])
    assert not deployment.simulation.run_until(lambda: first.real.core.leader_id == 1, 10.0)
    deployment.links.heal()
    deployment.wait("they are one cluster", deployment.is_one_cluster)


def start_copy(deployment: Deployment, original: int) -> SimulatedNode:
    deployment.copy(original, SPARE)
    return deployment.start(SPARE, [SPARE if n == original else n for n in deployment.listed])


@pytest.mark.parametrize(("original", "unreached"), [(1, [1]), (1, [2, 3]), (3, [3]), (3, [1, 2])])
def test_the_copy_of_a_running_member_stops_and_does_not_disturb_it(
    original: int, unreached: list[int]
) -> None:
    deployment = one_cluster()
    deployment.links.partition([SPARE], unreached)
    copy = start_copy(deployment, original)
    assert serving_after(10.0, deployment) == [1]
    assert isinstance(copy.ended_by, CopiedDirectory)
    deployment.wait("the original has the write", deployment.is_one_cluster)


@pytest.mark.parametrize("original", [1, 3])
def test_a_copy_that_starts_without_a_network_stops_when_it_gets_one(original: int) -> None:
    deployment = one_cluster()
    deployment.links.partition([SPARE], deployment.listed)
    copy = start_copy(deployment, original)
    deployment.simulation.run_for(10.0)
    deployment.links.heal()
    assert serving_after(10.0, deployment) == [1]
    assert isinstance(copy.ended_by, CopiedDirectory)
    deployment.wait("the original has the write", deployment.is_one_cluster)


def test_a_copy_stops_after_a_short_contact_with_the_leader() -> None:
    """If it waited for more proof, it could form a majority with the other follower."""
    deployment = one_cluster()
    deployment.links.partition([SPARE], deployment.listed)
    copy = start_copy(deployment, 3)
    deployment.simulation.run_for(8.0)
    deployment.links.heal()
    deployment.links.partition([SPARE], [3])
    deployment.simulation.run_for(3.0)
    deployment.links.partition([SPARE, 2], [1, 3])
    assert serving_after(15.0, deployment) == [1]
    assert isinstance(copy.ended_by, CopiedDirectory)


def test_a_disk_that_has_moved_continues_as_the_member() -> None:
    deployment = one_cluster()
    deployment.machines[3].kill()
    moved = start_copy(deployment, 3)
    deployment.wait("it is ready", lambda: moved.loop is not None and not moved.real.waits_for())
    assert (
        deployment.machines[1].real.cluster.members.membership.get(3).peer == member_of(SPARE).peer
    )


def test_a_store_with_data_of_its_own_refuses_the_setting_join() -> None:
    deployment = with_own_stores(1)
    errors = []
    deployment.on_end = lambda node, error: errors.append(type(error))
    machine = deployment.start(1, ())
    machine.settings = replace(machine.settings, join=(member_of(2).client,))
    assert not serving_after(1.0, deployment)
    assert errors == [JoinRefused]
    deployment.start(1, ())
    assert serving_after(1.0, deployment) == [1]

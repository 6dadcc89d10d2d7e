"""A node returns at other addresses while the cluster has no quorum without it."""

from dataclasses import replace

import pytest

from integration.simulator.cluster import SimulatedNodes, member_of
from integration.simulator.lifecycle.fleet import Fleet, listed_at
from integration.simulator.lifecycle.options import draw_lifecycle
from integration.simulator.simulation import Simulation

MOVED_TO = 102  # another machine


@pytest.mark.parametrize("seed", range(1, 5))
def test_a_cluster_of_two_voters_elects_a_leader_after_one_voter_changed_its_addresses(
    seed: int,
) -> None:
    simulation = Simulation(seed)
    cluster = SimulatedNodes(simulation, size=2)
    cluster.start()
    cluster.settle()
    moved = cluster.nodes[1 + seed % 2]
    moved.kill()
    address = str(member_of(MOVED_TO).addresses)
    moved.settings = replace(moved.settings, address=address, listen=address)
    simulation.run_for(5.0)  # the leader gives up
    moved.start()
    cluster.settle()


def test_stopped_nodes_that_exchange_their_addresses_find_each_other() -> None:
    cluster = SimulatedNodes(Simulation(1), size=3)
    cluster.start()
    cluster.settle()
    members = tuple(replace(member_of(n % 3 + 1), node_id=n) for n in cluster.nodes)
    for node, member in zip(cluster.nodes.values(), members, strict=True):
        node.kill()
        address = str(member.addresses)
        node.settings = replace(node.settings, members=members, address=address, listen=address)
    cluster.start()
    cluster.settle()


def test_a_node_without_a_log_learns_the_new_address_of_a_leader_that_it_hears() -> None:
    simulation = Simulation(1)
    cluster = SimulatedNodes(simulation, size=1)
    cluster.start()
    cluster.settle()
    leader, new = cluster.nodes[1], cluster.join(2, "learner")
    # As with `open`, the settings of the new node already contain the next address of the leader.
    moved = replace(member_of(MOVED_TO), node_id=1)
    new.settings = replace(new.settings, join=(*new.settings.join, moved.client))
    assert simulation.run_until(
        lambda: bool(new.loop and new.real.cluster.address_book.leader_members), 30
    )
    assert not new.real.core.last_index
    leader.kill()
    address = str(moved.addresses)
    leader.settings = replace(leader.settings, members=(moved,), address=address, listen=address)
    leader.start()
    assert simulation.run_until(lambda: new.real.core.last_index > 0, 30.0)


def test_a_follower_that_has_missed_the_move_of_its_leader_catches_up() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=3)
    cluster.start()
    simulation.run_for(3.0)
    moved, frozen = cluster.nodes[2], cluster.nodes[3]
    frozen.sleep()
    cluster.links.partition([3], [1, 2, MOVED_TO])
    moved.kill()
    address = str(member_of(MOVED_TO).addresses)
    moved.settings = replace(moved.settings, address=address, listen=address)
    moved.start()
    simulation.run_for(15.0)
    cluster.leader_or_none().real.core.transfer_leadership(2)
    simulation.run_for(2.0)
    assert cluster.leader_or_none() is moved
    cluster.links.heal()
    frozen.wake()
    cluster.settle(10.0)


def test_a_member_that_has_moved_back_gets_a_snapshot() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=3)
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    member = next(node for node in cluster.running() if node is not leader)
    away = member_of(MOVED_TO)
    book = leader.real.cluster.address_book
    assert book.note_move(member.node_id, member.directory_id, away.peer, away.snapshot)
    cluster.give_new_disk(member.node_id).start()
    simulation.run_for(1.0)
    cluster.settle()


def test_a_node_that_has_missed_its_promotion_hears_of_the_move_of_its_leader() -> None:
    cluster = SimulatedNodes(simulation := Simulation(1), size=1)
    cluster.start()
    cluster.settle()
    one, two = cluster.nodes[1], cluster.join(2)

    def is_promoting() -> bool:
        has_log = two.loop is not None and two.real.core.last_index > 0
        return has_log and one.real.core.last_index > one.real.core.commit_index

    assert simulation.run_until(is_promoting, 30.0)
    cluster.links.partition([1], [2])
    simulation.run_for(0.5)
    assert [len(node.real.core.configuration.voters) for node in (one, two)] == [2, 1]
    one.kill()
    moved = replace(member_of(MOVED_TO), node_id=1)
    address = str(moved.addresses)
    one.settings = replace(one.settings, members=(moved,), address=address, listen=address)
    one.start()
    cluster.settle()


def test_a_voter_moves_although_a_member_with_an_old_list_hears_its_replaced_disk() -> None:
    options = replace(draw_lifecycle(1), settings={"engine": "memory"}, slowness_s=0.0)
    fleet = Fleet(simulation := Simulation(1), options, lambda line: None)
    members = [listed_at(n, 10 * n) for n in range(1, 6)]
    servers = [fleet.create(member, members) for member in members]
    for server in servers:
        fleet.start(server)
    simulation.run_for(5.0)
    stale, old = [server for server in servers if not server.leads][:2]
    fleet.kill(stale)
    fleet.kill(old)
    fleet.start(new := fleet.create(listed_at(old.member_id, old.machine + 1)))
    assert simulation.run_until(lambda: new in fleet.voters(), 30.0)
    simulation.run_for(2.0)
    fleet.kill(new)
    others = [server.machine for server in servers if server not in (stale, old)]
    for links in (fleet._raft_links, fleet._client_links):
        links.partition([stale.machine, old.machine], others)
    fleet.start(stale)
    fleet.start(old)
    simulation.run_for(5.0)
    fleet.move(new, old.machine + 2)
    simulation.run_for(15.0)
    assert new.real.waits_for() == ""

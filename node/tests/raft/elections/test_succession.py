"""Quick failover in the core: followers campaign in the order that their leader has announced."""

import pytest

from metastore.node.raft.model import RaftRole
from metastore.node.tests.raft.raft_network import Network
from metastore.node.tests.raft.raft_server import ELECTION_TIMEOUT_TICKS

pytestmark = pytest.mark.usefixtures("storage_mode")


def led_by_1(*successors: int) -> Network:
    network = Network.of(len(successors) + 1, pre_vote=True, check_quorum=True)
    network.campaign(1)
    network[1].core.set_successors(successors)
    network.beat(1)
    return network


def lose(network: Network, *node_ids: int) -> None:
    for node_id in node_ids:
        assert network[node_id].core.lose_leader()
        network.settle()


def leaders_of_term_2(network: Network) -> list[int]:
    cores = [server.core for server in network.servers.values()]
    return [core.id for core in cores if core.role is RaftRole.LEADER and core.term == 2]


@pytest.mark.parametrize("order_of_notice", [(2, 3), (3, 2)])
def test_the_first_successor_leads_without_a_tick(order_of_notice: tuple[int, int]) -> None:
    network = led_by_1(3, 2)
    network.isolate(1)
    lose(network, *order_of_notice)
    assert leaders_of_term_2(network) == [3]


def test_a_successor_with_a_short_log_passes_its_turn_on_without_a_tick() -> None:
    network = led_by_1(3, 2)
    network.cut(1, 3)
    network.propose(1)
    network.isolate(1)
    lose(network, 2, 3)
    assert leaders_of_term_2(network) == [2]


def test_the_second_successor_campaigns_a_turn_later_if_the_first_is_down() -> None:
    network = led_by_1(5, 4, 3, 2)
    network.isolate(1)
    network.isolate(5)
    lose(network, 2, 3, 4)
    for _ in range(network[4].core.raft.config.campaign_slot_ticks):
        assert not leaders_of_term_2(network)
        for node_id in (2, 3, 4):
            network.tick(node_id)
    assert leaders_of_term_2(network) == [4]


def test_two_followers_whose_turns_overlap_do_not_split_the_votes() -> None:
    network = led_by_1(3, 2)
    network.cut(1, 3)
    network[1].core.set_successors((2, 3))
    network.beat(1)
    network.isolate(1)
    assert network[2].core.lose_leader()
    lose(network, 3)
    assert leaders_of_term_2(network) == [2]


def test_one_follower_that_loses_the_leader_deposes_nobody() -> None:
    network = led_by_1(3, 2)
    lose(network, 3)
    network.beat(1)
    assert {(server.core.leader_id, server.core.term) for server in network.running} == {(1, 1)}


def test_a_pre_vote_from_long_ago_is_not_granted_later() -> None:
    network = led_by_1(3, 2)
    network.cut(1, 3)
    lose(network, 3)
    network.tick(2, network[2].core.raft.config.campaign_slot_ticks + 1)
    lose(network, 2)
    assert not leaders_of_term_2(network)


@pytest.mark.parametrize("order_of_ticks", [(2, 3), (3, 2)])
def test_a_silent_leader_is_replaced_after_one_election_timeout(
    order_of_ticks: tuple[int, int],
) -> None:
    network = led_by_1(3, 2)
    network.isolate(1)
    for _ in range(ELECTION_TIMEOUT_TICKS):
        assert not leaders_of_term_2(network)
        for node_id in order_of_ticks:
            network.tick(node_id)
    assert leaders_of_term_2(network) == [3]

"""The pause of a real client when the leader fails, in simulated time with the default timeouts."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine import disk
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import NetworkConditions
from integration.simulator.simulation import Simulation
from metastore import Client

QUICK_S = 0.05  # half a tick, so nothing may wait for one


class Play:
    """Three nodes that have run for a while. `others` are the followers."""

    def __init__(self, seed: int) -> None:
        self.simulation = Simulation(seed)
        network = NetworkConditions(delay_s_min=0.0002, delay_s_max=0.001)
        self.cluster = SimulatedNodes(self.simulation, network=network)
        self.cluster.start()
        self.cluster.settle()
        self.simulation.run_for(2.0 + self.simulation.rng("phase").random())
        self.leader = self.leading()
        self.others = [node for node in self.cluster.nodes.values() if node is not self.leader]
        self.clients: list[Client] = []

    def leading(self) -> SimulatedNode:
        leader = self.cluster.leader_or_none()
        assert leader is not None
        return leader

    def client(self, *nodes: SimulatedNode, is_pinned: bool = False) -> Client:
        endpoints = [self.cluster.endpoints[node.node_id - 1] for node in nodes]
        name, network = f"client {len(self.clients)}", self.cluster.networks.clients
        client = simulated_client(self.simulation, network, endpoints, name, is_pinned=is_pinned)
        self.clients.append(client)
        client.put("key", "before")
        return client

    def put_s(self, client: Client) -> float:
        began_s = self.simulation.now
        client.put("key", "after")
        return self.simulation.now - began_s

    def reset(self, follower: SimulatedNode) -> None:
        self.cluster.networks.peers.reset(follower.node_id, self.leading().node_id)


@pytest.fixture(params=range(4))
def play(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Play]:
    monkeypatch.setattr(disk, "HICCUP_S", 0.0)  # one slow sync would take as long as QUICK_S
    play = Play(request.param)
    yield play
    for client in play.clients:
        client.close()


def test_a_write_succeeds_at_once_after_a_kill_of_the_leader(play: Play) -> None:
    client = play.client(play.leader)
    play.leader.kill()
    assert play.put_s(client) < QUICK_S


@pytest.mark.parametrize("follower", [0, 1])
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_a_client_of_one_follower_continues_at_once(
    play: Play, follower: int, is_forwarded: bool
) -> None:
    client = play.client(play.others[follower], is_pinned=True)
    if is_forwarded:  # before the follower notices the end
        play.simulation.after(0.0015, play.leader.kill, "kill")
    else:
        play.leader.kill()
    assert play.put_s(client) < QUICK_S


@pytest.mark.parametrize("node_id", [1, 2, 3])
def test_a_watch_continues_at_once(play: Play, node_id: int) -> None:
    writer, watcher = play.client(play.leader), play.client(play.cluster.nodes[node_id])
    with watcher.watch("key") as watch:
        play.leader.kill()
        began_s = play.simulation.now
        writer.put("key", "after")
        assert next(iter(watch)).item.value == b"after"
        assert play.simulation.now - began_s < QUICK_S


def test_the_last_messages_of_a_killed_leader_delay_nothing(play: Play) -> None:
    client = play.client(play.leader)
    network = play.cluster.network
    network.delay_s_min = network.delay_s_max = 0.005
    play.leader.real.core.beat()
    play.leader.real.replication.effects.carry_out_some()
    play.leader.real.send_messages()
    network.delay_s_min, network.delay_s_max = 0.001, 0.003
    play.leader.kill()
    assert play.put_s(client) < 2 * QUICK_S


@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_silent_leader_costs_one_election_timeout(play: Play, is_pinned: bool) -> None:
    client = play.client(play.others[0], is_pinned=is_pinned)
    play.leader.sleep()
    assert 0.8 < play.put_s(client) < 1.2


def test_a_reader_does_not_slow_down_a_failover(play: Play) -> None:
    client = play.client(play.leader)
    for _ in range(100):
        client.get("key")
    play.leader.kill()
    assert play.put_s(client) < QUICK_S


def test_a_client_asks_no_node_again_and_again_while_there_is_no_leader(play: Play) -> None:
    client = play.client(play.leader)
    victim, survivor = play.others
    play.leader.kill()
    victim.kill()
    requests = survivor.real.serving.requests
    with patch.object(requests, "hello", wraps=requests.hello) as hello:
        play.simulation.after(3.0, victim.start, "start")
        client.put("key", "after", timeout_s=10)
    questions = [call for call in hello.call_args_list if call.args[1].other_than is not None]
    assert 0 < len(questions) < 8


def test_resets_of_one_connection_after_the_other_cause_no_election(play: Play) -> None:
    term = play.leader.real.core.term
    for follower in play.others * 20:
        play.reset(follower)
        play.simulation.run_for(0.3)
    assert play.leading().real.core.term == term


def test_connections_that_all_flap_depose_each_node_at_most_once(play: Play) -> None:
    term = play.leader.real.core.term
    for _ in range(40):
        for node in play.cluster.nodes.values():
            if node is not play.leading():
                play.reset(node)
        play.simulation.run_for(0.4)
    assert play.leading().real.core.term - term <= 3


def test_a_leader_that_crashes_again_and_again_is_replaced_at_once_each_time(play: Play) -> None:
    client = play.client(play.leader)
    for _ in range(4):
        leader = play.leading()
        leader.kill()
        assert play.put_s(client) < QUICK_S
        leader.start()
        play.simulation.run_for(1.5)

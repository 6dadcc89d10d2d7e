"""Reads of a real client that collects the quorum itself, in simulated time.

See docs/internals/raft.md#the-client-collects-the-quorum.
"""

from collections.abc import Callable, Iterator
from unittest.mock import patch

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.network import OUTSIDE, ClientChannel, NetworkConditions, machine_of
from integration.simulator.simulation import Simulation
from integration.simulator.tests.connections import KEY, Connection
from metastore import Client, Unavailable
from metastore.client.connections.driver import SWEEP_S
from metastore.client.connections.quorum_reads import WAIT_S_MAX
from metastore.node.raft.model import RaftRole
from metastore.node.requests import read_requests

DELAY_S = 0.003  # of every message
ONE_ROUND_TRIP_S, TWO_ROUND_TRIPS_S = 3 * DELAY_S, 5 * DELAY_S  # upper bounds


class Play:
    """A cluster in which KEY is "old". `others` are the followers, in the order in which a client
    asks them."""

    def __init__(self, size: int) -> None:
        self.simulation = Simulation(1)
        network = NetworkConditions(delay_s_min=DELAY_S, delay_s_max=DELAY_S)
        self.cluster = SimulatedNodes(self.simulation, size=size, network=network)
        self.cluster.start()
        self.cluster.settle()
        self.simulation.run_for(2.0)
        leader = self.cluster.leader_or_none()
        assert leader is not None
        self.leader = leader
        self.others = [node for node in self.cluster.nodes.values() if node is not leader]
        self.clients: list[Client] = []
        Connection(self.cluster, leader).write("old")

    def client(self, *nodes: SimulatedNode, is_pinned: bool = False) -> Client:
        """Returns a client that has read for a while."""
        endpoints = [self.cluster.endpoints[node.node_id - 1] for node in nodes or [self.leader]]
        network = self.cluster.networks.clients
        client = simulated_client(self.simulation, network, endpoints, "me", is_pinned=is_pinned)
        self.clients.append(client)
        self.read_times_s(client, 30)
        return client

    def read_times_s(self, client: Client, count: int) -> list[float]:
        times_s = []
        for _ in range(count):
            began_s = self.simulation.now
            assert read(client) == "old"
            times_s.append(self.simulation.now - began_s)
        return times_s

    def depose_leader(self, *loyal: SimulatedNode) -> None:
        """Lets the other nodes write "new", while the leader and `loyal` still believe in it."""
        rivals = [node for node in self.others if node not in loyal]
        old_side = [node.node_id for node in (self.leader, *loyal)]
        for node in rivals:
            self.cluster.networks.peers.reset(node.node_id, self.leader.node_id)
        self.cluster.links.partition(old_side, [node.node_id for node in rivals])
        assert self.simulation.run_until(lambda: any(map(_leads, rivals)), 0.5)
        Connection(self.cluster, next(filter(_leads, rivals))).write("new")
        assert _leads(self.leader)


def _leads(node: SimulatedNode) -> bool:
    return node.real.core.role is RaftRole.LEADER


def read(client: Client, timeout_s: float = 5.0) -> str:
    item = client.get(KEY, timeout_s=timeout_s)
    assert item is not None
    return item.text


@pytest.fixture
def make_play() -> Iterator[Callable[[int], Play]]:
    plays: list[Play] = []

    def make(size: int) -> Play:
        plays.append(Play(size))
        return plays[-1]

    yield make
    for client in plays[0].clients:
        client.close()


@pytest.fixture
def play(make_play: Callable[[int], Play]) -> Play:
    return make_play(3)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_a_read_takes_one_round_trip(make_play: Callable[[int], Play], size: int) -> None:
    play = make_play(size)
    assert max(play.read_times_s(play.client(), 20)) < ONE_ROUND_TRIP_S


def test_a_deposed_leader_serves_no_stale_read(play: Play) -> None:
    client = play.client()
    play.depose_leader()
    assert read(client) == "new"


def test_a_minority_cannot_confirm_a_deposed_leader(make_play: Callable[[int], Play]) -> None:
    play = make_play(5)
    client = play.client()
    play.depose_leader(play.others[0])
    assert read(client) == "new"


def test_silence_confirms_no_deposed_leader(play: Play) -> None:
    client = play.client()
    play.depose_leader()
    for node in play.others:
        node.sleep()
    with pytest.raises(Unavailable):
        read(client, timeout_s=0.4)


@pytest.mark.parametrize("silent_count", [1, 2])
def test_a_silent_follower_costs_one_short_wait(play: Play, silent_count: int) -> None:
    client = play.client()
    for node in play.others[:silent_count]:
        play.cluster.links.cut(OUTSIDE, node.node_id)
    times_s = play.read_times_s(client, 500)
    waits_s = [time_s for time_s in times_s if time_s > TWO_ROUND_TRIPS_S]
    assert len(waits_s) == silent_count
    assert max(waits_s) < WAIT_S_MAX + 2 * SWEEP_S + TWO_ROUND_TRIPS_S
    assert (times_s[-1] < ONE_ROUND_TRIP_S) is (silent_count == 1)


def test_a_crashed_follower_costs_no_wait(play: Play) -> None:
    client = play.client()
    play.others[0].kill()
    assert max(play.read_times_s(client, 20)) < ONE_ROUND_TRIP_S + TWO_ROUND_TRIPS_S


@pytest.mark.parametrize(("slow_count", "waits_max"), [(1, 1), (2, 14)])
def test_slow_followers_are_avoided(play: Play, slow_count: int, waits_max: int) -> None:
    client, network = play.client(), play.cluster.networks.clients
    slow, to_client = [node.node_id for node in play.others[:slow_count]], network.to_client

    def delay(channel: ClientChannel, frames: list[bytes]) -> None:
        delay_s = 0.03 if machine_of(channel.endpoint) in slow else 0.0
        play.simulation.after(delay_s, lambda: to_client(channel, frames), "slow reply")

    with patch.object(network, "to_client", delay):
        times_s = play.read_times_s(client, 500)
    assert 1 <= sum(time_s > TWO_ROUND_TRIPS_S for time_s in times_s) <= waits_max


def test_a_follower_that_has_restarted_confirms_reads_again(play: Play) -> None:
    client = play.client()
    play.others[0].kill()
    play.others[0].start()
    play.simulation.run_for(2.0)
    play.others[1].kill()
    assert play.read_times_s(client, 500)[-1] < ONE_ROUND_TRIP_S


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_client_that_reaches_only_one_node_reads_without_waits(
    play: Play, is_leader: bool
) -> None:
    client = play.client(play.leader if is_leader else play.others[0], is_pinned=True)
    assert max(play.read_times_s(client, 50)) < TWO_ROUND_TRIPS_S + 3 * DELAY_S


def test_a_client_rarely_asks_followers_while_the_leader_prefers_its_barrier(play: Play) -> None:
    client, reads = play.client(), play.others[0].real.serving.reads
    with (
        patch.object(read_requests, "READERS_PER_TURN_MAX", 1),
        patch.object(reads, "confirm", wraps=reads.confirm) as confirm,
    ):
        play.read_times_s(client, 100)
    assert 1 <= confirm.call_count <= 10
    assert play.read_times_s(client, 100)[-1] < ONE_ROUND_TRIP_S

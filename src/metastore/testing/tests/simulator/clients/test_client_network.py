"""Simulated client connections deliver complete messages in order until they break."""

from metastore.testing.simulator.client_network import (
    GIVE_UP_S,
    ClientNetwork,
    SimulatedClients,
)
from metastore.testing.simulator.network import (
    OUTSIDE,
    Links,
    NetworkConditions,
    address_of,
    machine_of,
)
from metastore.testing.simulator.simulation import Simulation
from metastore.transport.protocol import envelope

NODE = 3


class Bench:
    def __init__(self, seed: int = 1) -> None:
        self.simulation = Simulation(seed)
        self.links = Links()
        conditions = NetworkConditions(delay_s_min=0.001, delay_s_max=0.5)
        self.network = ClientNetwork(self.simulation, conditions, self.links)
        self.server = SimulatedClients(self.network, address_of(NODE, "client"))

    def arrived(self) -> list[int]:
        return [message.frame.request_id for message in self.server.drain(1000)]


def hello(number: int) -> list[bytes]:
    return [envelope.encode_hello(number)]


def test_a_simulated_address_identifies_its_machine() -> None:
    for machine in (1, 7, 249, 250, 777):
        assert machine_of(address_of(machine, "peer")) == machine


def test_simulated_requests_arrive_in_order_and_replies_reach_the_client() -> None:
    bench = Bench()
    channel = bench.network.connect("somebody", bench.server.address)
    bench.simulation.run_for(1.0)
    for number in range(1, 21):
        assert channel.send(hello(number))
    bench.simulation.run_for(20.0)
    assert bench.arrived() == list(range(1, 21))
    assert bench.server.reply(channel.name, [b"answer"])
    bench.simulation.run_for(1.0)
    assert channel.receive() == [[b"answer"]]


def test_a_connection_to_an_address_without_a_listener_breaks() -> None:
    bench, seen = Bench(), list[bool]()
    channel = bench.network.connect("somebody", address_of(9, "client"))
    channel.on_change = lambda: seen.append(channel.is_broken)
    bench.simulation.run_for(1.0)
    assert seen == [True]
    assert not channel.send(hello(1))


def test_requests_delayed_by_a_cut_link_arrive_in_order_after_the_link_is_restored() -> None:
    bench = Bench()
    channel = bench.network.connect("somebody", bench.server.address)
    bench.simulation.run_for(1.0)
    bench.links.cut(OUTSIDE, NODE)
    channel.send(hello(1))
    bench.simulation.run_for(3.0)
    assert bench.arrived() == []
    channel.send(hello(2))
    bench.links.heal()
    bench.simulation.run_for(3.0)
    assert bench.arrived() == [1, 2]


def test_a_long_cut_breaks_the_connection_and_loses_its_requests() -> None:
    bench = Bench()
    channel = bench.network.connect("somebody", bench.server.address)
    bench.simulation.run_for(1.0)
    bench.links.cut(OUTSIDE, NODE)
    channel.send(hello(1))
    bench.simulation.run_for(GIVE_UP_S + 2.0)
    assert channel.is_broken
    bench.links.heal()
    bench.simulation.run_for(30.0)
    assert bench.arrived() == []


def test_client_connections_break_when_their_node_ends() -> None:
    bench = Bench()
    channel = bench.network.connect("somebody", bench.server.address)
    bench.simulation.run_for(1.0)
    bench.server.close()
    bench.simulation.run_for(1.0)
    assert channel.is_broken


def test_a_reply_to_a_disconnected_client_is_dropped_and_counted() -> None:
    bench = Bench()
    channel = bench.network.connect("somebody", bench.server.address)
    bench.simulation.run_for(1.0)
    channel.close()
    assert not bench.server.reply(channel.name, [b"answer"])
    assert bench.server.counters()["dropped"] == {"gone": 1}


def test_a_request_that_is_sent_before_the_connection_is_established_arrives_later() -> None:
    for seed in range(20):
        bench = Bench(seed)
        channel = bench.network.connect("somebody", bench.server.address)
        channel.send(hello(1))
        bench.simulation.run_for(2.0)
        assert bench.arrived() == [1], seed


def test_a_connection_attempt_succeeds_after_a_short_cut_and_fails_during_a_long_cut() -> None:
    bench = Bench()
    bench.links.cut(OUTSIDE, NODE)
    channel = bench.network.connect("somebody", bench.server.address)
    channel.send(hello(1))
    bench.simulation.run_for(3.0)
    assert not channel.is_broken
    bench.links.heal()
    bench.simulation.run_for(3.0)
    assert bench.arrived() == [1]
    bench.links.cut(OUTSIDE, NODE)
    late = bench.network.connect("somebody", bench.server.address)
    bench.simulation.run_for(GIVE_UP_S + 1.0)
    assert late.is_broken


def test_requests_arrive_in_order_after_a_short_cut() -> None:
    for seed in range(20):
        bench = Bench(seed)
        channel = bench.network.connect("somebody", bench.server.address)
        bench.simulation.run_for(1.0)
        for number in range(1, 9):
            channel.send(hello(number))
        bench.links.cut(OUTSIDE, NODE)
        bench.simulation.after(0.3, bench.links.heal, "heal")
        bench.simulation.run_for(20.0)
        assert bench.arrived() == list(range(1, 9)), seed

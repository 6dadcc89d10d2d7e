"""No request may wait for the next tick of a node because nothing else wakes the node."""

import random
from collections.abc import Callable

import pytest

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.network import ClientChannel, address_of
from integration.simulator.simulation import Simulation
from metastore.transport.protocol import schema
from metastore.transport.protocol.envelope import ReadLevel, Request, Results, decode_node_frame
from metastore.transport.protocol.operations import Operation, Put

CLIENTS = 3
BURSTS = 200
BURST_S = 0.006  # about as long as a request takes
LATENCY_S_MAX = 0.09  # a little less than a tick


class Burst:
    """Each client sends one request at a random time within BURST_S. Then there is silence."""

    def __init__(
        self, simulation: Simulation, channels: list[ClientChannel], rng: random.Random
    ) -> None:
        self.latencies_s: list[float] = []
        self._simulation = simulation
        for channel in channels:
            operation = rng.choice((schema.put(b"key", b"value"), schema.range_(b"key")))
            delay_s = rng.random() * BURST_S
            simulation.after(delay_s, self._sending(channel, operation), "request")

    def _sending(self, channel: ClientChannel, operation: Operation) -> Callable[[], None]:
        def send() -> None:
            sent_s = self._simulation.now
            channel.on_change = lambda: self._on_reply(channel, sent_s)
            request = schema.encode_request([operation])
            is_write = type(operation) is Put
            level = ReadLevel.LINEARIZABLE
            channel.send([Request(1, level, request, may_be_forwarded=is_write).encode()])

        return send

    def _on_reply(self, channel: ClientChannel, sent_s: float) -> None:
        ((reply,),) = channel.receive()
        assert isinstance(decode_node_frame(reply), Results)
        self.latencies_s.append(self._simulation.now - sent_s)


@pytest.mark.parametrize("to_leader", [True, False])
def test_no_request_waits_for_a_tick(to_leader: bool) -> None:
    simulation = Simulation(1)
    cluster = SimulatedNodes(simulation, size=3)
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    followers = [node for node in cluster.running() if node is not leader]
    followers[0].kill()  # its replies would wake the leader a second time
    node = leader if to_leader else followers[1]
    assert node is not None
    endpoint, network = address_of(node.node_id, "client"), cluster.networks.clients
    channels = [network.connect(f"client {n}", endpoint) for n in range(CLIENTS)]
    rng, latencies_s = random.Random(1), list[float]()
    for _ in range(BURSTS):
        burst = Burst(simulation, channels, rng)
        simulation.run_for(0.3)
        assert len(burst.latencies_s) == CLIENTS
        latencies_s += burst.latencies_s
    assert max(latencies_s) < LATENCY_S_MAX, sorted(latencies_s)[-10:]

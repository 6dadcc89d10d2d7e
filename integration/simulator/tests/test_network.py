"""The simulated transport changes addresses when the real one does."""

import pytest

from integration.simulator.network import (
    Links,
    NetworkConditions,
    PeerNetwork,
    SimulatedPeers,
    address_of,
)
from integration.simulator.simulation import Simulation
from metastore.transport.peers.peer_connection import PONG_TIMEOUT_S


@pytest.mark.parametrize("fault", ["frozen", "cut off"])
def test_a_silent_address_is_given_up_after_the_timeout_of_a_ping(fault: str) -> None:
    simulation, links = Simulation(1), Links()
    network = PeerNetwork(simulation, NetworkConditions(), links)
    own, old, new = (
        SimulatedPeers((1, n, n, 1), address_of(n, "peer"), network) for n in (1, 2, 3)
    )
    own.set_members({2: [old.address, new.address]}, {2: 2}, ())
    own.tick()
    if fault == "frozen":
        old.is_frozen = lambda: True
    else:
        links.cut(2, 1)
    for expected in (old, new, new):
        simulation.run_for(0.6 * PONG_TIMEOUT_S)
        own.tick()
        assert own.address_in_use(2) == expected.address

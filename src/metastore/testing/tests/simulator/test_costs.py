"""The number of Python calls for a request. The simulator makes the numbers repeatable.

A change that exceeds a budget makes every request slower. Find the additional calls with a profiler
before you raise a number here.
"""

import sys
from collections import Counter
from collections.abc import Callable
from types import CodeType, FrameType

import pytest

from metastore.testing.simulator.clients.environment import simulated_client
from metastore.testing.simulator.cluster import SimulatedNodes
from metastore.testing.simulator.simulation import Simulation

REQUESTS = 100
# Calls of all three nodes for one request, without the client and the simulator.
PUT_CALLS_MAX = 1_000
GET_CALLS_MAX = 465
IDLE_S = 10
# Per second, for all three nodes. There are five heartbeats per second. A heartbeat takes one turn
# of the leader, one of each follower, and one of the leader for each reply.
IDLE_TURNS_MAX = 27
IDLE_CALLS_MAX = 5_200
NOT_OF_A_NODE = ("/simulator/", "/client/", "/peers/memory_transport.py", "/random.py")


@pytest.fixture
def simulation() -> Simulation:
    return Simulation(1)


@pytest.fixture
def cluster(simulation: Simulation) -> SimulatedNodes:
    """Three nodes that have a leader. They do not check themselves, like real nodes."""
    cluster = SimulatedNodes(simulation, size=3)
    cluster.start()
    cluster.settle()
    for name in ("on_turn", "on_appending", "on_durable"):
        setattr(cluster.checkers, name, lambda *_: None)
    return cluster


def count_calls(action: Callable[[], object]) -> Counter[str]:
    """Returns how often `action` calls each Python function outside the `ignored` paths."""
    calls = Counter[CodeType]()

    def count(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            calls[frame.f_code] += 1

    sys.setprofile(count)
    try:
        action()
    finally:
        sys.setprofile(None)
    return Counter(
        {
            f"{code.co_filename}: {code.co_qualname}": number
            for code, number in calls.items()
            if not any(part in code.co_filename for part in NOT_OF_A_NODE)
        }
    )


@pytest.mark.parametrize(("is_put", "calls_max"), [(True, PUT_CALLS_MAX), (False, GET_CALLS_MAX)])
def test_a_request_makes_a_limited_number_of_python_calls(
    simulation: Simulation, cluster: SimulatedNodes, is_put: bool, calls_max: int
) -> None:
    client = simulated_client(simulation, cluster.networks.clients, cluster.endpoints, "client")
    client.put("key", "value")

    def send_requests() -> None:
        for _ in range(REQUESTS):
            if is_put:
                client.put("key", "value")
            else:
                client.get("key")

    calls = count_calls(send_requests)
    assert 100 < calls.total() / REQUESTS <= calls_max, calls.most_common(10)


def test_an_idle_cluster_wakes_only_for_heartbeats(
    simulation: Simulation, cluster: SimulatedNodes
) -> None:
    """Each turn of an idle node costs about as much as ten puts of a busy node."""
    simulation.run_for(IDLE_S)  # the followers adjust their ticks to the heartbeats
    calls = count_calls(lambda: simulation.run_for(IDLE_S))
    turns = sum(number for name, number in calls.items() if name.endswith(" NodeLoop.turn"))
    assert IDLE_TURNS_MAX / 2 < turns / IDLE_S <= IDLE_TURNS_MAX
    assert calls.total() / IDLE_S <= IDLE_CALLS_MAX, calls.most_common(10)

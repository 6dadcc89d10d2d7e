"""Injects each fault into each role, and compares the indicators of health with a write.

integration/operations/test_health_indicators.py does the same with processes, commands and pages.
"""

from collections.abc import Callable, Sequence

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.simulation import Simulation
from metastore import MetastoreError
from metastore.health.verdict import Health, evaluate, why_not_alive, why_unhealthy
from metastore.metrics.node_metrics import of_status
from metastore.transport.protocol import schema
from metastore.transport.protocol.detailed_status import DetailedStatus, StatusError
from metastore.transport.protocol.operations import QuarantineChange

NOTICED_S = 20.0  # the idle time before the leader's own write, and the grace period of the rules
MISSING = StatusError("no_reply", "no answer")
type Fault = Callable[[SimulatedNodes, Sequence[int]], None]


def dead(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    for node_id in victims:
        cluster.nodes[node_id].kill()


def paused(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    for node_id in victims:
        cluster.nodes[node_id].sleep()


def hanging_disk(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    for node_id in victims:
        cluster.nodes[node_id].disk.slowness_s = 1e12


def full_disk(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    for node_id in victims:
        cluster.nodes[node_id].disk.free_bytes = 0


def one_way_link(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    for node_id in victims:
        for other in cluster.nodes:
            cluster.links.cut(node_id, other)


def closed_port(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    for node_id in victims:
        cluster.nodes[node_id].real.sockets.receiver.close()


def quarantined(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    leader = cluster.leader_or_none()
    assert leader is not None
    quarantines = [QuarantineChange(n, cluster.nodes[n].directory_id, True) for n in victims]
    leader.real.core.propose(schema.encode_internal(leader.real.core.term, quarantines))


def slow_link(cluster: SimulatedNodes, victims: Sequence[int]) -> None:
    cluster.network.delay_s_min = cluster.network.delay_s_max = 0.075


FAULTS = (dead, paused, hanging_disk, full_disk, one_way_link, closed_port, quarantined, slow_link)


def can_write(cluster: SimulatedNodes) -> bool:
    network = cluster.networks.clients
    with simulated_client(cluster.simulation, network, cluster.endpoints, "writer") as client:
        try:
            client.put("key", "value")
        except MetastoreError:
            return False
    return True


def metric_value(status: DetailedStatus, name: str) -> float:
    (found,) = (metric for metric in of_status(status) if metric.name == name)
    return found.samples[0].value


@pytest.mark.parametrize("role", ["leader", "follower", "followers"])
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__.replace("_", " "))
def test_the_indicators_agree_with_a_write(fault: Fault, role: str) -> None:
    cluster = SimulatedNodes(Simulation(3))
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    assert leader is not None
    followers = [node_id for node_id in cluster.nodes if node_id != leader.node_id]
    victims = {"leader": [leader.node_id], "follower": followers[:1], "followers": followers}[role]
    fault(cluster, victims)
    cluster.simulation.run_for(NOTICED_S)  # without a client

    statuses = {
        node_id: DetailedStatus.from_dict(node.real.status_board.answer("status"))
        for node_id, node in cluster.nodes.items()
        if node.is_running and not node.is_asleep
    }
    verdict = evaluate(dict.fromkeys(cluster.nodes, MISSING) | statuses)
    writes = can_write(cluster)
    assert writes == (role != "followers" or fault in (closed_port, quarantined, slow_link))
    if fault is slow_link:
        assert not verdict.findings
    else:
        assert verdict.health is (Health.DEGRADED if writes else Health.UNAVAILABLE)
        assert set(victims) <= {n for finding in verdict.findings for n in finding.nodes}
    for node_id, status in statuses.items():
        serves = writes and (node_id not in victims or fault in (closed_port, slow_link))
        assert (not why_unhealthy(status)) == serves, (node_id, verdict)
        assert metric_value(status, "metastore_available") == serves
        assert not why_not_alive(status)


def test_the_writes_of_an_idle_leader_change_no_revision_and_do_not_fill_the_log() -> None:
    cluster = SimulatedNodes(Simulation(3), options={"snapshot_entries": 10})
    cluster.start()
    cluster.settle()
    cluster.simulation.run_for(1.0)  # each node registers its cluster version
    node = cluster.nodes[1].real
    before = (node.store.revision, node.store.size_bytes)
    index = node.core.last_index
    cluster.simulation.run_for(130.0)
    assert 10 <= node.core.last_index - index <= 13
    assert (node.store.revision, node.store.size_bytes) == before
    assert node.replication.recovered.in_memory_log.newest.index > index


def test_followers_that_cannot_reach_each_other_leave_no_fault_tolerance() -> None:
    cluster = SimulatedNodes(Simulation(3))
    cluster.start()
    cluster.settle()
    leader = cluster.leader_or_none()
    assert leader is not None
    first, second = (node_id for node_id in cluster.nodes if node_id != leader.node_id)
    cluster.links.partition([first], [second])
    cluster.simulation.run_for(NOTICED_S)
    statuses = {n: node.real.status_board.status() for n, node in cluster.nodes.items()}
    assert evaluate(statuses).findings[-1].text.startswith(f"if node {leader.node_id} fails, ")
    assert not any(map(why_unhealthy, statuses.values()))
    leader.kill()
    assert not can_write(cluster)

"""The blocking client inside a simulation. It waits in simulated time."""

import time
from pathlib import Path
from typing import Any

import pytest

from integration.simulator.clients.environment import simulated_client
from integration.simulator.tests.single_nodes import SingleNodes
from metastore import (
    BatchError,
    Client,
    ClientMisused,
    LeaseLost,
    OutcomeUnknown,
    Unavailable,
)


@pytest.fixture
def nodes(tmp_path: Path) -> SingleNodes:
    return SingleNodes(tmp_path, count=3)


def client_of(nodes: SingleNodes, name: str = "tester", **options: Any) -> Client:
    return simulated_client(nodes.simulation, nodes.network, nodes.endpoints, name, **options)


def test_a_pipeline_sends_its_requests_without_a_further_call_of_the_program(
    nodes: SingleNodes,
) -> None:
    with client_of(nodes) as client, client.pipeline() as pipeline:
        future = pipeline.put("a", "1")
        nodes.simulation.run_for(1.0)
        assert future.is_done()


def test_a_pipeline_to_an_unresponsive_cluster_waits_for_only_one_timeout(
    nodes: SingleNodes,
) -> None:
    with client_of(nodes, timeout_s=2.0) as client:
        client.put("a", "1")
        nodes.act = lambda operations: "ignore"
        pipeline = client.pipeline()
        began_s = nodes.simulation.now
        futures = [pipeline.put(f"k{number}", "v") for number in range(1000)]
        with pytest.raises(BatchError) as caught:
            pipeline.finish()
        assert len(caught.value.failures) == 1000
        assert nodes.simulation.now - began_s < 3.0
        assert isinstance(futures[-1].exception(), Unavailable)
        nodes.act = lambda operations: ""
        nodes.simulation.run_for(1.0)
        assert pipeline.put("a", "1").result()  # the pipeline works again


def test_a_pipeline_accepts_new_requests_after_all_requests_of_its_window_timed_out(
    nodes: SingleNodes,
) -> None:
    with client_of(nodes, timeout_s=2.0) as client:
        client.put("a", "1")
        nodes.act = lambda operations: "ignore"
        pipeline = client.pipeline(window=4)
        futures = [pipeline.put("a", "1") for _ in range(4)]
        nodes.simulation.run_for(10.0)
        assert all(future.exception() for future in futures)
        nodes.act = lambda operations: ""
        assert pipeline.put("a", "1").result()


def test_a_time_out_passes_in_simulated_time_only(nodes: SingleNodes) -> None:
    nodes.act = lambda operations: "ignore"
    with client_of(nodes, use_sessions=False) as client:
        began_s, real_s = nodes.simulation.now, time.monotonic()
        with pytest.raises(Unavailable):
            client.get("a", timeout_s=100)
        assert 100 <= nodes.simulation.now - began_s < 101
        assert time.monotonic() - real_s < 100
        with pytest.raises(OutcomeUnknown):
            client.put("a", "1", timeout_s=2)


def test_a_client_without_a_reachable_node_raises_unavailable_with_the_reason(
    nodes: SingleNodes,
) -> None:
    for number in list(nodes.nodes):
        nodes.nodes[number].server.close()
    with client_of(nodes) as client, pytest.raises(Unavailable, match=r"refused on client port \d"):
        client.get("a", timeout_s=3)


def test_a_lease_exists_as_long_as_keep_alives_are_sent_and_expires_afterwards(
    nodes: SingleNodes,
) -> None:
    with client_of(nodes) as client:
        lease = client.lease(3)
        client.put("k", "1", lease=lease)
        nodes.simulation.run_for(30)
        assert lease.is_alive
        assert client.get("k") is not None
        lease.stop_keep_alive()
        nodes.simulation.run_for(3.1)
        assert client.get("k") is None
        with pytest.raises(LeaseLost):
            lease.check()


def test_a_client_regards_a_lease_as_lost_when_its_ttl_ends_without_a_renewal(
    nodes: SingleNodes,
) -> None:
    with client_of(nodes) as client:
        lease = client.lease(3)
        nodes.act = lambda operations: "ignore"
        nodes.simulation.run_for(3.0)
        assert not lease.is_alive


def test_closing_the_client_ends_its_leases(nodes: SingleNodes) -> None:
    client = client_of(nodes)
    lease = client.lease(30)
    client.close()
    nodes.simulation.run_for(31)
    with pytest.raises(LeaseLost, match="the client was closed"):
        lease.check()
    assert not nodes.simulation.step()


def test_a_blocking_client_call_in_a_simulated_event_raises_an_error(nodes: SingleNodes) -> None:
    with client_of(nodes) as client:
        client.get("a")
        nodes.act = lambda operations: "ignore"
        nodes.simulation.after(0.1, lambda: client.put("b", "1"), "an event that waits")
        with pytest.raises(ClientMisused, match="events must not wait"):
            client.get("a", timeout_s=1)


def test_a_simulated_client_refuses_status_requests_with_the_reason(nodes: SingleNodes) -> None:
    with client_of(nodes) as client:
        assert [node.node_id for node in client.admin.known_nodes()] == [1, 2, 3]
        with pytest.raises(ClientMisused, match="not simulated"):
            client.admin.status()

"""The blocking client inside a simulation. It waits in simulated time."""

import time
from pathlib import Path
from typing import Any

import pytest

from metastore import (
    Client,
    ClientMisused,
    LeaseLost,
    OutcomeUnknown,
    RangeResult,
    RequestsFailed,
    Unavailable,
    mod_revision,
    ops,
    value,
)
from metastore.testing.simulator.clients.environment import simulated_client
from metastore.testing.tests.simulator.single_nodes import SingleNodes
from metastore.transport.protocol import schema


@pytest.fixture
def nodes(tmp_path: Path) -> SingleNodes:
    return SingleNodes(tmp_path, count=3)


def client_of(nodes: SingleNodes, name: str = "tester", **options: Any) -> Client:
    return simulated_client(nodes.simulation, nodes.network, nodes.endpoints, name, **options)


def test_a_simulated_client_can_put_read_compare_and_delete_keys(nodes: SingleNodes) -> None:
    with client_of(nodes) as client:
        put = client.put("a", "1")
        found = client.get("a")
        assert found is not None
        assert (found.value, found.mod_revision) == (b"1", put.revision)
        done = client.txn(mod_revision("a") == put.revision, [ops.put("a", "2")], [ops.get("a")])
        assert done.succeeded
        assert not client.txn(value("a") == "1", [ops.put("a", "3")]).succeeded
        assert client.get("a", level="local") == client.get("a", level="lease")
        assert client.delete("a").deleted == 1
        assert client.get("a") is None


def test_a_simulated_client_can_use_pipelines_scans_and_batches(nodes: SingleNodes) -> None:
    with client_of(nodes) as client:
        with client.pipeline() as pipeline:
            futures = [pipeline.put(f"k{number}", "v") for number in range(300)]
        assert len({future.result().revision for future in futures}) == 300
        assert [kv.key for kv in client.scan("k29", "k3")][:2] == [b"k29", b"k290"]
        (found,) = client.batch([ops.get("k1")])
        assert isinstance(found, RangeResult)
        assert found.items[0].value == b"v"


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
        with pytest.raises(RequestsFailed) as caught:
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
            client.get("a", timeout_s=1000)
        assert 1000 <= nodes.simulation.now - began_s < 1001
        assert time.monotonic() - real_s < 100
        with pytest.raises(OutcomeUnknown):
            client.put("a", "1", timeout_s=2)


def test_a_client_without_a_reachable_node_raises_unavailable_with_the_reason(
    nodes: SingleNodes,
) -> None:
    for number in list(nodes.nodes):
        nodes.nodes[number].server.close()
    with client_of(nodes) as client, pytest.raises(Unavailable, match="connection refused"):
        client.get("a", timeout_s=3)


def test_a_write_whose_reply_is_lost_is_sent_again_and_applied_once(nodes: SingleNodes) -> None:
    acts = ["lose"]

    def act(operations: Any) -> str:
        is_put = any(operation[0] == schema.Op.PUT for operation in operations)
        return acts.pop() if is_put and acts else ""

    nodes.act = act
    with client_of(nodes, timeout_s=30) as client:
        nodes.simulation.after(0.5, lambda: nodes.kill(1), "kill the leader")
        client.put("a", "1")
        found = client.get("a")
    assert found is not None
    assert (found.version, len(acts)) == (1, 0)
    assert sum(any(op[0] == schema.Op.PUT for op in ops) for ops in nodes.applied) == 2


def test_a_watch_continues_at_another_node_after_its_node_is_killed(nodes: SingleNodes) -> None:
    with client_of(nodes) as client, client.watch("k", prefix=True) as watch:
        client.put("k1", "1")
        first = watch.get(5)
        nodes.kill(1)
        client.put("k2", "2")
        second = watch.get(5)
        assert first is not None
        assert second is not None
        assert [first.item.key, second.item.key] == [b"k1", b"k2"]
        assert watch.get(60) is None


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


def test_a_released_lock_can_be_acquired_by_another_client(nodes: SingleNodes) -> None:
    with client_of(nodes) as one, client_of(nodes, "other") as other:
        lock, next_lock = one.lock("work"), other.lock("work")
        assert lock.acquire(5)
        assert not next_lock.acquire(2)
        nodes.simulation.after(1.0, lambda: nodes.kill(1), "kill the leader")
        nodes.simulation.run_for(3)
        lock.check()
        lock.release()
        assert next_lock.acquire(20)
        assert next_lock.fencing_token > 0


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


def test_the_seed_and_the_client_name_determine_the_session_id(tmp_path: Path) -> None:
    def session(name: str, seed: int) -> int:
        nodes = SingleNodes(tmp_path / f"{name}{seed}", seed=seed)
        with client_of(nodes, name) as client:
            client.put("a", "1")
        (opened,) = (ops for ops in nodes.applied if ops[0][0] == schema.Op.SESSION_OPEN)
        return int(opened[0][1])

    assert session("x", 1) == session("x", 1)
    assert len({session("x", 1), session("y", 1), session("x", 2)}) == 3

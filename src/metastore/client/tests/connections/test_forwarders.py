"""A client gets around a leader that it cannot reach, and moved members."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from metastore import Client, NotRaftLeader
from metastore.client.connections import leader_route, pool
from metastore.client.tests.fake_node import FakeNode
from metastore.testing.waiting import eventually
from metastore.transport.protocol.operations import Put, Range

NOBODY = "tcp://127.0.0.1:9"  # where nothing listens


@pytest.fixture
def cut_off(make_cluster: Any) -> Any:
    """Three nodes. Nothing answers at the addresses of the leader, node 2, and of node 3."""
    cluster = make_cluster(3, leader_id=2)
    for node_id in (2, 3):
        cluster[node_id].client_address = NOBODY
    cluster[1].default_act = "serve"  # linearizable reads, as every node does
    return cluster


def test_a_client_that_reaches_only_one_follower_can_write_and_read(cut_off: Any) -> None:
    with Client(cut_off[1].address, timeout_s=10) as client:
        client.put("a", "1")
        client.put("a", "2")
        item = client.get("a")
    assert item is not None
    assert item.value == b"2"
    puts = [operations for operations in cut_off[1].forwarded if type(operations[0]) is Put]
    assert len(puts) == 2
    # Reads are not forwarded, because the follower serves them.
    assert [type(operations[0]) for _, operations in cut_off[1].requests] == [Range]
    eventually("the session is opened and closed", lambda: len(cut_off.session_changes) == 2)


def test_a_pinned_client_writes_through_a_follower(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    with Client(cluster[1].address, is_pinned=True, timeout_s=10) as client:
        client.put("a", "1")
    assert cluster[1].forwarded
    assert cluster[2].hellos_count == 0


def test_a_client_pinned_to_a_node_without_data_learns_the_leader(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    cluster[1].default_act = "not_leader"
    with (
        Client(cluster[1].address, is_pinned=True) as client,
        pytest.raises(NotRaftLeader) as caught,
    ):
        client.get("a", level="local")
    assert (caught.value.leader_id, caught.value.leader_address) == (2, cluster[2].address)


def test_a_write_to_the_leader_does_not_overtake_a_forwarded_one(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool, "REFRESH_S", 0.05)
    monkeypatch.setattr(leader_route, "DIRECT_AGAIN_S", 0.0)
    cluster = make_cluster(2, leader_id=2)
    address, cluster[2].client_address = cluster[2].client_address, NOBODY
    # The client sends a greeting only after the node has answered the previous one.
    with Client(cluster[1].address, timeout_s=10) as client:
        client.put("a", "0")
        cluster[1].script.append("hold")
        first = threading.Thread(target=lambda: client.put("a", "1"))
        first.start()
        cluster[1].wait_for(lambda: bool(cluster[1].held))
        cluster[2].client_address = address
        known = cluster[1].hellos_count + 2
        cluster[1].wait_for(lambda: cluster[1].hellos_count > known)
        second = threading.Thread(target=lambda: client.put("a", "2"))
        second.start()
        cluster[2].wait_for(lambda: cluster[2].hellos_count > 2)
        cluster[1].release()
        first.join()
        second.join()
    puts = [operation.value for operation in cluster.applied if type(operation) is Put]
    assert puts == [b"0", b"1", b"2"]
    assert len(cluster[2].requests) == 1, "the last write must go directly to the leader"


def read_until(client: Client, condition: Callable[[], bool]) -> None:
    """Reads until the condition is true. Each read gives the client time for its periodic work."""
    for _ in range(20_000):
        if condition():
            return
        client.get("a")
    pytest.fail("the condition never became true")


@pytest.mark.parametrize("is_leader_named", [True, False])
def test_a_client_follows_a_cluster_whose_nodes_change_their_addresses_in_turn(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch, is_leader_named: bool
) -> None:
    monkeypatch.setattr(pool, "REFRESH_S", 0.01)
    cluster = make_cluster(2, leader_id=1)
    old = list(cluster.nodes)
    named = cluster[1 if is_leader_named else 2]
    with Client(named.address) as client:
        client.put("a", "1")
        # The follower moves. The client receives the new address although none of its calls fails.
        cluster.nodes[1] = FakeNode(cluster, 2)
        old[1].stop()
        greeted = old[0].hellos_count
        read_until(client, lambda: old[0].hellos_count > greeted + 1)
        cluster.nodes[0] = FakeNode(cluster, 1)
        cluster.leader_id = 2
        old[0].stop()
        item = client.get("a")
        assert item is not None
        assert item.value == b"1"
        cluster.leader_id = 1
        client.put("a", "2")

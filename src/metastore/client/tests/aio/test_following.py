"""A client follows members that change their addresses, and reads nothing from a witness."""

from collections.abc import Callable
from typing import Any

import pytest

from metastore import Client, NotRaftLeader
from metastore.client.connections import discovery
from metastore.client.tests.fake_node import FakeNode


def read_until(client: Client, condition: Callable[[], bool]) -> None:
    """Reads until the condition is true. Each read gives the client time for its periodic work."""
    for _ in range(20_000):
        if condition():
            return
        client.get("a")
    pytest.fail("it did not happen")


@pytest.mark.parametrize("is_leader_named", [True, False])
def test_a_client_follows_a_cluster_whose_nodes_change_their_addresses_in_turn(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch, is_leader_named: bool
) -> None:
    monkeypatch.setattr(discovery, "REFRESH_S", 0.01)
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


def test_reads_and_watches_avoid_a_witness_among_the_given_endpoints(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    witness, holder = cluster.nodes
    cluster.witness_ids.add(1)
    witness.default_act = "not_leader"
    with Client([witness.address, holder.address]) as client:
        client.put("a", "1")
        for _ in range(3):
            item = client.get("a", level="local")
            assert item is not None
            assert item.value == b"1"
        witness.requests.clear()
        client.get("a", level="local")
        client.watch("a").close()
        assert witness.requests == []
        assert witness.watch_frames == []


def test_a_client_pinned_to_a_witness_receives_the_address_of_the_leader(make_cluster: Any) -> None:
    cluster = make_cluster(2, leader_id=2)
    cluster.witness_ids.add(1)
    cluster[1].default_act = "not_leader"
    with (
        Client(cluster[1].address, is_pinned=True) as client,
        pytest.raises(NotRaftLeader) as caught,
    ):
        client.get("a", level="local")
    assert (caught.value.leader_id, caught.value.leader_address) == (2, cluster[2].address)

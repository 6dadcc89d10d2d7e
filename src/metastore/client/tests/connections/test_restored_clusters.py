"""A client that runs while its cluster is replaced by one that was restored from a backup."""

from typing import Any

import pytest

from metastore import Client, Compacted, OutcomeUnknown
from metastore.client.tests.scripted_watches import put, send_events, watches
from metastore.transport.protocol.envelope import Error
from metastore.transport.protocol.operations import Put, SessionOpen


def restore(cluster: Any) -> None:
    """Turns the nodes into another cluster at the same addresses, without sessions."""
    cluster.cluster_id += 1
    cluster.sessions.clear()
    for node in cluster.nodes:
        node.break_connections()


def read_until_found(client: Client, cluster: Any) -> None:
    """Reads until the client uses the restored cluster, or until the time limit of pytest."""
    while client.admin.cluster_id != cluster.cluster_id:
        client.get("a")


def test_a_running_client_continues_with_a_restored_cluster(cluster: Any) -> None:
    with Client(cluster.leader.address, timeout_s=10) as client:
        client.put("a", "1")
        restore(cluster)
        read_until_found(client, cluster)
        client.put("a", "2")
        item = client.get("a")
    assert item is not None
    assert item.value == b"2"
    assert [type(operation) for operation in cluster.session_changes].count(SessionOpen) == 2


def test_a_write_unanswered_before_a_restore_is_not_repeated_in_the_restored_cluster(
    cluster: Any,
) -> None:
    node = cluster.leader
    with Client(node.address, timeout_s=10) as client:
        client.put("a", "1")
        node.script.append("hold")
        with client.pipeline() as pipeline:
            future = pipeline.put("a", "2")
            pipeline.send()
            assert client._driver.wait(lambda: len(node.held) == 1, client._driver.now() + 10)
            restore(cluster)
            with pytest.raises(OutcomeUnknown):
                future.result()
    puts = [operation.value for operation in cluster.applied if type(operation) is Put]
    assert puts == [b"1"]


def test_a_watch_from_before_the_restore_ends_with_the_reason(cluster: Any) -> None:
    node = cluster.leader
    with Client(node.address, timeout_s=10) as client, client.watch("a") as watch:
        node.wait_for(lambda: len(watches(node)) == 1)
        restore(cluster)
        with pytest.raises(Compacted, match="restored or replaced"):
            watch.get(timeout_s=10)


def test_a_watch_as_the_first_call_after_a_restore_receives_new_events(cluster: Any) -> None:
    """The restored cluster has lower revisions than the client has seen before."""
    node = cluster.leader
    cluster.revision = 1000
    with Client(node.address, timeout_s=10) as client:
        client.get("a")
        cluster.revision = 500
        restore(cluster)
        node.watch_frames.clear()
        with client.watch("a") as watch:
            send_events(node, 501, put(b"a", 501))
            event = watch.get(timeout_s=10)
            assert event is not None
            assert event.item.mod_revision == 501


def test_a_client_does_not_write_to_another_cluster_at_an_advertised_address(
    make_cluster: Any,
) -> None:
    ours, other = make_cluster(2, leader_id=2), make_cluster(1)
    other.cluster_id = ours.cluster_id + 1
    ours[2].client_address = other[1].client_address
    with Client(ours[1].address, timeout_s=10) as client:
        client.put("a", "1")
    assert other.applied == []


def test_a_client_with_several_endpoints_continues_after_repeated_restores(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(3, leader_id=2)
    endpoints = [node.address for node in cluster.nodes]
    with Client(endpoints, timeout_s=10) as client:
        client.put("a", "1")
        for _ in range(5):
            restore(cluster)
            read_until_found(client, cluster)
            client.put("a", "2")


@pytest.mark.parametrize("code", ["wrong_cluster", "wrong_version", "permission_denied"])
def test_a_follower_that_is_replaced_by_a_foreign_node_does_not_stop_the_client(
    make_cluster: Any, code: str
) -> None:
    cluster = make_cluster(2, leader_id=1)
    with Client([node.address for node in cluster.nodes]) as client:
        client.put("a", "1")
        pool, endpoint = client._driver._router.nodes, cluster[2].client_address
        pool.disconnect(pool.connections[endpoint], "replaced", 0.0)
        connection = pool.get_or_connect(endpoint, client._driver.now())
        assert connection is not None
        pool.on_hello_failed(connection, Error(1, code, "go away"))
        client.put("a", "2")

"""A cluster is grown, shrunk, repaired and moved while clients write to it."""

import shutil
from collections.abc import Callable

import pytest

from integration.support.node_processes import (
    BOTH_ENGINES,
    NodeProcesses,
    wait_for_state,
    wait_registered,
)
from integration.support.replicas import wait_for_same_hash
from integration.support.workloads.load import Written, start_writers
from metastore import Client, MetastoreError
from metastore.testing.waiting import eventually

IDENTITY, REMOVED = 6, 7  # exit codes


def wait_until_gone(cluster: NodeProcesses, node_id: int) -> int:
    """Waits until a removed node exits, and returns its exit code. The node gets no place in the
    cluster again.
    """
    code = cluster.wait_until_gone(node_id)
    del cluster.ports[node_id]
    return code


@pytest.mark.long
@BOTH_ENGINES
def test_a_cluster_grows_from_one_node_to_five_and_back_without_failed_or_lost_writes(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    cluster.leader()
    client = Client(cluster.endpoints[:1], timeout_s=20)
    written = Written()
    writers = start_writers(client, "grow", count=2, timeout_s=20)
    for node_id in (2, 3, 4, 5):
        cluster.join(node_id)
        wait_for_state(client, node_id, "member")
    assert {m.node_id for m in client.admin.members() if m.role == "voter"} == {1, 2, 3, 4, 5}
    wait_for_same_hash(cluster, client.put("r-five", "1").revision)
    # Removes two members at once, which needs a joint configuration. Then removes the current
    # leader repeatedly.
    leader = cluster.leader()
    first = [node_id for node_id in cluster.node_ids if node_id != leader][:2]
    client.admin.member_remove(*first)
    for node_id in first:
        assert wait_until_gone(cluster, node_id) == REMOVED
    while len(cluster.node_ids) > 1:
        leader = cluster.leader()
        client.admin.member_remove(leader)
        assert wait_until_gone(cluster, leader) == REMOVED
    cluster.leader()
    written.stop(writers)
    failed = [error for writer in writers for error in writer.failures]
    written.check(client, "after shrinking to one")
    client.close()
    assert not failed, failed[:3]


def test_a_removed_member_stays_removed(cluster: NodeProcesses) -> None:
    with cluster.client(timeout_s=20) as client:
        leader = cluster.leader()
        victim = cluster.others(leader)[0]
        wait_registered(client, *cluster.node_ids)
        client.admin.member_remove(victim)
        assert cluster.wait_until_gone(victim) == REMOVED
        assert "was removed from the cluster" in cluster.logs(victim, of_this_start=True)
        cluster.launch(victim)
        assert cluster.wait_until_gone(victim) == REMOVED
        # An empty disk does not help, because the node id itself is used up.
        shutil.rmtree(cluster.data_dir(victim))
        cluster.start(victim)
        assert cluster.wait_until_gone(victim) == REMOVED
        rest = cluster.others(victim)
        # All remaining nodes restart, some with settings that still contain the removed node. The
        # log has precedence.
        cluster.kill(*rest)
        cluster.start(*rest)
        cluster.leader(among=rest)
        assert victim not in {m.node_id for m in client.admin.members()}
        assert client.put("still", "here").revision
        with pytest.raises(MetastoreError, match="removed"):
            client.admin.member_add(victim, cluster.endpoint(victim))


@pytest.mark.long
def test_a_cluster_keeps_its_data_after_all_nodes_changed_their_addresses(
    cluster: NodeProcesses,
) -> None:
    with cluster.client(timeout_s=20) as client:
        client.put("k", "before")
        wait_registered(client, *cluster.node_ids)
    cluster.kill(*cluster.node_ids)
    cluster.give_ports(*cluster.node_ids)
    cluster.start()
    cluster.leader()
    with cluster.client(timeout_s=20) as client:
        kv = client.get("k")
        assert kv is not None
        assert kv.value == b"before"

        def have_moved() -> bool:
            places = {m.node_id: m.client for m in client.admin.members()}
            return places == {n: cluster.address(n, "client") for n in cluster.node_ids}

        eventually("the record has the new addresses", have_moved)
        # Now one node moves alone. The settings of the other nodes do not contain its new address.
        mover = cluster.others(cluster.leader())[0]
        cluster.kill(mover)
        cluster.give_ports(mover)
        cluster.start(mover)
        cluster.leader()
        eventually("the record has the new addresses", have_moved)
        wait_for_same_hash(cluster, client.put("last", "one").revision)


@pytest.mark.long
def test_a_voter_with_a_low_priority_keeps_the_quorum_and_gives_up_the_leadership(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(2)
    cluster.start()
    cluster.leader()
    with cluster.client(timeout_s=20) as client:
        cluster.join(3)
        wait_for_state(client, 3, "member")
        for node_id in (1, 2):
            client.admin.member_update(node_id, priority=10)
        cluster.kill(2)
        client.put("written", "without 2")
        cluster.kill(1)
        cluster.start(2)  # lacks the write, so only node 3 can win the election
        eventually("node 2 leads", lambda: cluster.leader(among=[2, 3]) == 2)
        item = client.get("written")
        assert item is not None
        assert item.value == b"without 2"

"""A data directory was emptied or replaced by an older copy (A14, E3).

The node must never vote without the entries that it has acknowledged.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from integration.support.lagging_followers import a_follower, write
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.replicas import cuttable, details, findings_of
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.waiting import eventually

pytestmark = BOTH_ENGINES


def replace_directory(data_dir: Path, older: Path) -> None:
    shutil.rmtree(data_dir)
    shutil.copytree(older, data_dir)


def has_registered(cluster: NodeProcesses, node_id: int) -> bool:
    """Returns whether the member list contains the node's data directory."""
    members = details(cluster, cluster.leader()).get("members", [])
    return any(m["node_id"] == node_id and m["directory_id"] for m in members)


@pytest.mark.long
def test_a_node_that_lost_acknowledged_entries_stops_when_the_leader_relies_on_them(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    cluster = make_cluster(3)
    with cuttable(cluster) as network, cluster.client() as client:
        cluster.start()
        follower = a_follower(cluster)
        eventually("the follower is known", lambda: has_registered(cluster, follower))
        write(client, "k", 10)
        cluster.kill(follower)
        older = shutil.copytree(cluster.data_dir(follower), tmp_path / "older")
        cluster.start(follower)
        write(client, "k", 20)
        cluster.settle()
        cluster.kill(follower)
        replace_directory(cluster.data_dir(follower), older)
        # A leader that hears of the restart first no longer relies on the entries.
        for other in cluster.others(follower):
            network[follower, other].cut()
        cluster.launch(follower)
        assert cluster.wait_until_gone(follower) == NodeExitCode.IDENTITY
        last = cluster.logs(follower, of_this_start=True).strip().splitlines()[-1]
        # An older copy has the recorded directory id, so only the leader's log reveals the loss.
        assert "lost entries that it had acknowledged" in last
        client.put("k/after", "the others go on")


@pytest.mark.long
def test_two_nodes_with_empty_directories_do_not_replace_the_last_node_with_data(
    cluster: NodeProcesses,
) -> None:
    """The emptied nodes are a majority of their configured members, and could elect a leader."""
    holder = cluster.leader()
    emptied = cluster.others(holder)
    eventually("all are known", lambda: all(has_registered(cluster, n) for n in emptied))
    with cluster.client() as client:
        write(client, "k", 10)
    cluster.kill(*emptied)
    for node_id in emptied:
        shutil.rmtree(cluster.data_dir(node_id))
    cluster.start(*emptied)
    for node_id in emptied:
        eventually(
            "it says why it waits",
            lambda n=node_id: "waiting to register" in cluster.logs(n, of_this_start=True),
        )
        eventually("it is reported", lambda n=node_id: "it has no data" in findings_of(cluster, n))
        assert not details(cluster, node_id)["bootstrap"]
    assert not cluster.has_ended(holder)

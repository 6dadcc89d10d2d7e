"""Two of three nodes are lost permanently. The remaining node continues alone with all data, and
gets new members. The lost nodes cannot return.
"""

import shutil
import subprocess
from functools import partial

from integration.support.etcd_tools import run
from integration.support.node_processes import NodeProcesses, wait_registered
from integration.support.replicas import details
from metastore import Client
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.waiting import eventually


def recover(
    cluster: NodeProcesses, node_id: int, *options: str
) -> subprocess.CompletedProcess[str]:
    own = (cluster.data_dir(node_id), "--node-id", node_id)
    return run("metastore", "recover", *own, "--yes", *options)


def contents(client: Client) -> dict[bytes, bytes]:
    return {item.key: item.value for item in client.scan(b"key/", b"key0")}


def votes(cluster: NodeProcesses, node_id: int) -> bool:
    return node_id in details(cluster, 1).get("configuration", {}).get("voters", ())


def is_ready(cluster: NodeProcesses, node_id: int) -> bool:
    return details(cluster, node_id).get("waits_for") == ""


def test_a_cluster_can_be_recovered_from_one_of_three_nodes_with_all_acknowledged_writes(
    cluster: NodeProcesses,
) -> None:
    wanted = {f"key/{number:03}".encode(): b"%d" % number for number in range(200)}
    with cluster.client() as client:
        for key, value in wanted.items():
            client.put(key, value)
    cluster.settle()
    cluster.kill(1)
    cluster.leader(among=[2, 3])
    refused = recover(cluster, 1)
    assert refused.returncode == 1
    assert "has a leader" in refused.stdout, (
        "recover must report that the other nodes have a leader"
    )
    cluster.kill(2, 3)
    shutil.rmtree(cluster.data_dir(2))
    done = recover(cluster, 1)
    assert done.returncode == 0, done.stderr
    assert "removed permanently: 2, 3" in done.stdout

    cluster.start(1)
    with Client([cluster.endpoint(1)]) as client:
        assert contents(client) == wanted
        client.put("after", b"yes")
    cluster.start(3)  # its disk still exists, but the node was removed
    assert cluster.wait_until_gone(3) == NodeExitCode.REMOVED
    assert "Keep it" in cluster.logs(3, of_this_start=True)

    for node_id in (4, 5):
        cluster.join(node_id)
        eventually(f"node {node_id} votes", partial(votes, cluster, node_id))
    cluster.kill(1)
    with Client([cluster.endpoint(node_id) for node_id in (4, 5)]) as client:
        assert contents(client) == wanted
        assert client.get("after").value == b"yes"


def test_a_node_that_has_the_only_copy_of_a_write_says_so_when_it_is_refused(
    cluster: NodeProcesses,
) -> None:
    """Nodes 2 and 3 have only lacked power, and return before node 1 does."""
    with cluster.client(timeout_s=30) as client:
        wait_registered(client, 1, 2, 3)
    cluster.kill(1, 2, 3)
    assert recover(cluster, 1).returncode == 0
    cluster.start(2, 3)
    with Client([cluster.endpoint(2), cluster.endpoint(3)], timeout_s=30) as client:
        client.put("order", "paid")
    cluster.settle()
    eventually("both have registered", lambda: all(is_ready(cluster, n) for n in (2, 3)))
    cluster.start(1)
    for node_id in (2, 3):
        assert cluster.wait_until_gone(node_id) == NodeExitCode.REMOVED
        last = cluster.logs(node_id, of_this_start=True).splitlines()[-1]
        assert "contains committed entries that the cluster lacks" in last
        assert "Keep it" in last
    eventually("the recovered node continues", partial(is_ready, cluster, 1))


def test_a_removed_node_that_reaches_nobody_runs_only_after_a_forced_recovery(
    cluster: NodeProcesses,
) -> None:
    """Node 3 is down during its removal, so its log does not contain the removal."""
    with cluster.client(timeout_s=30) as client:
        wait_registered(client, 1, 2, 3)
    cluster.kill(1, 2, 3)
    assert recover(cluster, 1).returncode == 0
    cluster.start(1, 3)
    assert cluster.wait_until_gone(3) == NodeExitCode.REMOVED
    last_line = cluster.logs(3, of_this_start=True).splitlines()[-1]
    cluster.kill(1)
    cluster.launch(3)
    assert cluster.wait_until_gone(3) == NodeExitCode.REMOVED
    assert cluster.logs(3, of_this_start=True).splitlines()[-1] == last_line
    assert "was removed" in recover(cluster, 3).stderr
    assert recover(cluster, 3, "--force").returncode == 0
    cluster.start(3)
    eventually("the recovered node is ready", partial(is_ready, cluster, 3))

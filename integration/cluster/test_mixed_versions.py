"""Nodes of different releases in one cluster: no write is lost, and the replicas never differ (I3).

The next release is the current one with one more operation (node_changes.py).
"""

import signal
from collections.abc import Callable

import pytest

from integration.support.node_changes import PutOfNextRelease
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.replicas import details, wait_for_same_hash
from integration.support.workloads.load import Written, start_writers
from metastore import Client, InvalidRequest, Unavailable
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.waiting import eventually
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import code_of
from metastore.transport.protocol.versions import CLUSTER_VERSION_MAX

type MakeCluster = Callable[..., NodeProcesses]


type Release = tuple[str, ...]  # the arguments of faulty_node.py
TODAY: Release = ()
NEXT: Release = ("--change", "next release")


def install(cluster: NodeProcesses, release: Release, *node_ids: int) -> None:
    """Makes these nodes run this release from their next start on."""
    for node_id in node_ids:
        cluster.faults[node_id] = release


def restart_as(cluster: NodeProcesses, release: Release, node_id: int) -> None:
    cluster.signal(signal.SIGTERM, node_id)
    assert cluster.wait_until_gone(node_id) == NodeExitCode.OK
    install(cluster, release, node_id)
    cluster.start(node_id)


def roll(cluster: NodeProcesses, release: Release) -> None:
    """Changes the release of one node after the other. Each node must catch up before the next one
    stops.
    """
    for node_id in cluster.node_ids:
        restart_as(cluster, release, node_id)
        cluster.leader()
        cluster.settle()


def test_a_rolling_upgrade_and_downgrade_under_load_loses_no_write(cluster: NodeProcesses) -> None:
    written = Written()
    with cluster.client(timeout_s=20) as client:
        writers = start_writers(client, "", count=1, pause_s=0.01)
        roll(cluster, NEXT)
        roll(cluster, TODAY)
        written.stop(writers)
        written.check(client, "after two changes of the release")
        wait_for_same_hash(cluster, client.put("last", "").revision)


def put_as_next_release(client: Client, key: bytes, value: bytes, timeout_s: float = 20) -> int:
    """Returns the revision. Raises the same errors as `put`."""
    operation = PutOfNextRelease(key, value)
    call = client._perform([operation], timeout_s, ReadLevel.LINEARIZABLE)
    if call.error is not None:
        raise call.error
    return int(call.results[0].revision)


def check_it_stops(cluster: NodeProcesses, node_id: int) -> None:
    assert cluster.wait_until_gone(node_id) == NodeExitCode.STORAGE
    last = cluster.logs(node_id, of_this_start=True).splitlines()[-1]
    assert "was written by a later release" in last
    assert f"unknown operation {code_of(PutOfNextRelease)}" in last
    assert "upgrade MetaStore" in last


def wait_for_cluster_version(cluster: NodeProcesses, version: int) -> None:
    def is_agreed() -> bool:
        return all(details(cluster, n).get("cluster_version") == version for n in cluster.pids)

    eventually(f"all running nodes report the cluster version {version}", is_agreed)


def test_a_new_operation_is_refused_until_every_member_supports_it(
    make_cluster: MakeCluster,
) -> None:
    cluster, behind = make_cluster(3), 3
    install(cluster, NEXT, *cluster.others(behind))
    cluster.start()
    cluster.leader()
    with cluster.client(timeout_s=20) as client:
        cluster.move_leader(client, behind)
        with pytest.raises(
            InvalidRequest, match=r"^the request requires a higher.*upgrade the nodes"
        ):
            put_as_next_release(client, b"k", b"refused")
        cluster.move_leader(client, 1)
        with pytest.raises(Unavailable, match=r"^\S+ the request requires.*these nodes.*: .*3$"):
            put_as_next_release(client, b"k", b"refused", timeout_s=3)
        wait_for_same_hash(cluster, client.put("more", "all nodes still run").revision)

        restart_as(cluster, NEXT, behind)
        put_as_next_release(client, b"k", b"before the node has registered its version")
        cluster.kill(cluster.leader())  # the next leader finds the version in the member list
        put_as_next_release(client, b"k", b"of the next release")
        assert client.get(b"k").value == b"of the next release"


@pytest.mark.long
@BOTH_ENGINES
def test_a_downgraded_node_that_cannot_read_an_entry_stops_until_it_is_upgraded(
    make_cluster: MakeCluster,
) -> None:
    cluster, behind = make_cluster(3), 3
    install(cluster, NEXT, *cluster.node_ids)
    cluster.start()
    wait_for_cluster_version(cluster, CLUSTER_VERSION_MAX + 1)
    with cluster.client(timeout_s=20) as client:
        cluster.kill(behind)
        put_as_next_release(client, b"k", b"of the next release")
        install(cluster, TODAY, behind)
        for _ in range(2):
            cluster.launch(behind)
            check_it_stops(cluster, behind)
            client.put("more", "the others go on")

        install(cluster, NEXT, behind)
        cluster.start(behind)
        wait_for_cluster_version(cluster, CLUSTER_VERSION_MAX + 1)
        wait_for_same_hash(cluster, client.put("last", "").revision)
        assert client.get(b"k").value == b"of the next release"

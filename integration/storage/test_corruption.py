"""A replica whose data was changed on disk is found by comparison, quarantined and replaced (I5).

The checksums of the changed data are valid, so a single node cannot detect the change.
"""

import shutil
from collections.abc import Callable

import pytest

from integration.etcd.etcd_starts import post
from integration.support.gateways import GatewayCluster, is_healthy
from integration.support.hardware.altered_replicas import alter
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses, wait_registered
from integration.support.replicas import at_node, details, findings_of
from metastore import Client, ClusterCorrupt, ReplicaCorrupt
from metastore.client.results import ReplicaCheck
from metastore.testing.waiting import eventually

# The state must be in a snapshot file, and only requested checks may run.
OPTIONS = ("--snapshot-entries", "100", "--corruption-check-ms", "0")
ALTERED, TRUE, FALSE = b"k7", b"as it was written", b"as nobody wrote it"


def fill(cluster: NodeProcesses, client: Client) -> None:
    """Writes until every node has a snapshot that contains the key."""
    client.put(ALTERED, TRUE)
    for number in range(150):
        client.put(f"n{number}", "v")
    wait_registered(client, *cluster.node_ids)
    cluster.settle()

    def all_saved() -> bool:
        nodes = (details(cluster, node_id) for node_id in cluster.node_ids)
        return all(reported.get("log", {}).get("snapshot_index", 0) > 50 for reported in nodes)

    eventually("every node has taken a snapshot", all_saved)


def damage(cluster: NodeProcesses, victim: int) -> None:
    cluster.kill(victim)
    alter(cluster, victim, ALTERED, FALSE)
    cluster.start(victim)
    cluster.leader()
    cluster.settle()


def verdicts(found: ReplicaCheck) -> dict[int, str]:
    return {replica.node_id: replica.verdict for replica in found.replicas}


def checked(client: Client, *away: int) -> dict[int, str]:
    """Returns the verdicts of the first check in which all nodes except `away` have answered. The
    leader does not immediately see a node that has just started.
    """

    def all_answered() -> dict[int, str] | None:
        found = verdicts(client.admin.check_replicas(timeout_s=20))
        silent = {node_id for node_id, verdict in found.items() if verdict == "silent"}
        return found if silent <= set(away) else None

    return eventually("every replica has answered", all_answered)


def quarantined(cluster: NodeProcesses, node_id: int) -> list[int]:
    """Returns the quarantined nodes as reported by this node."""
    return list(details(cluster, node_id).get("quarantined", ()))


def is_known_to_all(cluster: NodeProcesses, *node_ids: int) -> bool:
    return all(quarantined(cluster, node_id) == list(node_ids) for node_id in cluster.node_ids)


@pytest.mark.long
@BOTH_ENGINES
def test_a_replica_whose_data_was_changed_on_disk_is_quarantined_until_replaced(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, OPTIONS)
    cluster.start()
    with cluster.client(timeout_s=20) as client:
        fill(cluster, client)
        assert set(checked(client).values()) == {"agrees"}
        victim = cluster.others(cluster.leader())[0]
        damage(cluster, victim)
        with at_node(cluster, victim) as pinned:
            assert pinned.get(ALTERED, level="local").value == FALSE, "expected the corrupt value"
        assert checked(client) == {
            node_id: "differs" if node_id == victim else "agrees" for node_id in cluster.node_ids
        }
        eventually("all know", lambda: is_known_to_all(cluster, victim))

        check_the_quarantine(cluster, victim)
        # A leader with wrong data detects this itself and transfers the leadership.
        client.admin.disarm()
        cluster.move_leader(client, victim)
        assert checked(client)[victim] == "differs"
        others = cluster.others(victim)
        eventually("another node leads", lambda: cluster.status(others[0])["leader_id"] in others)
        eventually("all know again", lambda: is_known_to_all(cluster, victim))
        assert client.get(ALTERED).value == TRUE
        client.put("others", "go on")

        replace(cluster, client, victim)
        assert set(checked(client).values()) == {"agrees"}
        assert client.admin.alarms().quarantined == ()
        with at_node(cluster, victim) as pinned:
            assert pinned.get(ALTERED, level="local").value == TRUE


def check_the_quarantine(cluster: NodeProcesses, victim: int) -> None:
    with at_node(cluster, victim) as pinned:
        for level in ("local", "linearizable"):
            with pytest.raises(ReplicaCorrupt, match="a new data_dir"):
                pinned.get(ALTERED, level=level)
        with pytest.raises(ReplicaCorrupt):
            pinned.put(ALTERED, "more")
        assert pinned.admin.members(), "a quarantined node must still list the members"
    endpoints = [cluster.endpoint(victim), *cluster.endpoints]
    with Client(endpoints, timeout_s=20) as roaming:
        assert roaming.get(ALTERED, level="local").value == TRUE, "a healthy node must serve this"
        with roaming.watch("quarantine") as watch:
            roaming.put("quarantine", "seen")
            assert next(iter(watch)).item.value == b"seen"
    assert f"node {victim} is quarantined" in findings_of(cluster, victim)
    assert "this replica is quarantined" in cluster.logs(victim, of_this_start=True)


def replace(cluster: NodeProcesses, client: Client, victim: int) -> None:
    old = next(m.directory_id for m in client.admin.members() if m.node_id == victim)
    cluster.kill(victim)
    shutil.rmtree(cluster.data_dir(victim))
    cluster.start(victim)

    def is_back() -> bool:
        own = next(m for m in client.admin.members() if m.node_id == victim)
        return own.state == "member" and own.directory_id != old

    eventually("it is a member again", is_back)
    eventually("nobody is quarantined", lambda: is_known_to_all(cluster))


def test_etcd_clients_receive_the_alarm_of_a_corrupt_replica_and_data_of_the_others(
    make_gateways: Callable[..., GatewayCluster],
) -> None:
    cluster = make_gateways(3, OPTIONS)
    cluster.start_with_gateways()
    with cluster.client(timeout_s=20) as client:
        fill(cluster, client)
        victim = cluster.others(cluster.leader())[0]
        damage(cluster, victim)
        cluster.wait_for_gateways(victim)
        assert checked(client)[victim] == "differs"
        eventually("all know", lambda: is_known_to_all(cluster, victim))
        url = cluster.urls[victim]
        eventually("its gateway is unhealthy", lambda: not is_healthy(url))
        assert all(is_healthy(cluster.urls[node_id]) for node_id in cluster.others(victim))
        alarms = [{"memberID": str(victim), "alarm": "CORRUPT"}]
        for gateway in cluster.urls.values():
            assert post(gateway, "/v3/maintenance/alarm", {"action": "GET"})["alarms"] == alarms
        errors = post(url, "/v3/maintenance/status", {})["errors"]
        assert errors == [f"memberID:{victim} alarm:CORRUPT "]
        found = post(url, "/v3/kv/range", {"key": "azc=", "serializable": True})
        assert found["kvs"][0]["value"] == "YXMgaXQgd2FzIHdyaXR0ZW4="

        off = {"action": "DEACTIVATE", "memberID": str(victim), "alarm": "CORRUPT"}
        assert post(url, "/v3/maintenance/alarm", off)["alarms"] == alarms
        eventually("nobody is quarantined", lambda: is_known_to_all(cluster))

        by_hand = {"action": "ACTIVATE", "memberID": "1", "alarm": "CORRUPT"}
        post(url, "/v3/maintenance/alarm", by_hand)
        refused = post(url, "/v3/kv/put", {"key": "azc=", "value": ""})
        assert (refused["code"], refused["message"]) == (15, "etcdserver: corrupt cluster")
        with pytest.raises(ClusterCorrupt):
            client.put("k", "v")
        assert client.get(ALTERED).value == TRUE
        eventually("the gateway is unhealthy", lambda: not is_healthy(url))
        client.admin.disarm()
        client.put("k", "v")

"""The status of a node in every state."""

from contextlib import closing
from typing import Any

import pytest

from integration.etcd.gateway_calls import Calls
from integration.support.gateways import START_S, get_json
from integration.support.node_changes import FAKE_STATUS
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses, ask_status
from metastore.testing.waiting import eventually

pytestmark = BOTH_ENGINES


def test_every_status_reply_comes_from_the_raft_node_of_the_store(make_gateways: Any) -> None:
    cluster = make_gateways(1)
    cluster.faults[1] = ["--change", "fake raft node"]
    cluster.start()
    with closing(Calls(cluster.urls[1])) as calls:
        eventually("the gateway serves", lambda: get_json(cluster.urls[1], "/version"), START_S)
        etcd = calls.call("etcdserverpb.Maintenance.Status", {})
    assert (etcd["raftTerm"], etcd["leader"], etcd["header"]["raft_term"]) == ("5", "7", "5")
    assert (etcd["raftAppliedIndex"], etcd["raftIndex"]) == ("100", "101")
    socket, fields = cluster.address(1, "status"), FAKE_STATUS.as_dict()
    assert ask_status(socket, "raft_status", 10_000) == fields
    assert ask_status(socket, "status", 10_000).items() >= fields.items()
    with cluster.client() as client:
        assert client.get_raft_status() == FAKE_STATUS


@pytest.mark.long
def test_the_status_shows_whether_a_node_is_leader_follower_or_pre_candidate(
    cluster: NodeProcesses,
) -> None:
    """The fields of RaftStatus come from the engine's store."""
    leader = cluster.leader()
    with cluster.client() as client:
        client.put("a", "1")
    commit = cluster.status(leader)["commit"]
    for node_id, reported in cluster.settle().items():
        expected = "leader" if node_id == leader else "follower"
        assert (reported["node_id"], reported["leader_id"]) == (node_id, leader)
        assert reported["state"] == expected
        assert commit <= reported["applied"] <= reported["commit"]
    term = cluster.status(leader)["term"]
    alone = cluster.others(leader)[0]
    cluster.kill(*cluster.others(alone))
    reported = eventually(
        "a node without a majority asks for votes, before it raises its term",
        lambda: s if (s := cluster.status(alone)).get("state") == "pre-candidate" else None,
    )
    assert (reported["term"], reported["leader_id"]) == (term, 0)
    assert reported["applied"] == reported["commit"] >= commit

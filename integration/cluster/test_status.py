"""The status of a node in every state."""

import pytest

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from metastore.testing.waiting import eventually

pytestmark = BOTH_ENGINES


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

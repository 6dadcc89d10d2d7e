"""There is exactly one leader, and a new one after every kind of failure. A returning node does not
disturb the leader.
"""

import signal
from collections.abc import Iterator

import pytest

from integration.support.node_processes import BOTH_ENGINES, ask_status
from integration.support.shared_cluster import SharedCluster
from metastore.testing import LocalCluster

STOP_DEADLINE_S = 2.0  # how long a node may take to exit after SIGTERM, if no snapshot is due
# The tests compare terms, so a busy machine must not cause an election.
PRODUCTION_TIMEOUTS = {"heartbeat_ms": 100, "election_timeout_ms": 1000}


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(settings=PRODUCTION_TIMEOUTS) as three:
        yield three


def wait_for_agreement(cluster: LocalCluster, *node_ids: int) -> tuple[int, int]:
    """Waits until these nodes, or all nodes, report the same leader and term. Returns (leader,
    term).
    """
    asked = node_ids or tuple(cluster.node_ids)

    def agreement_or_none() -> tuple[int, int] | None:
        statuses = cluster.statuses(*asked)
        if len(statuses) != len(asked):
            return None
        leaders_and_terms = {(status["leader_id"], status["term"]) for status in statuses.values()}
        if len(leaders_and_terms) != 1:
            return None
        # Followers keep naming a failed leader until their election timeout.
        leading = [node_id for node_id, status in statuses.items() if status["state"] == "leader"]
        if leading != [cluster.leader_or_zero()]:
            return None
        return leaders_and_terms.pop()

    return cluster.wait_for(f"nodes {asked} agree on a leader", agreement_or_none)


@pytest.mark.smoke
@BOTH_ENGINES
def test_raft_status_in_cluster(shared_cluster: SharedCluster, engine: str) -> None:
    """Every node's status socket reports the real term and leader."""
    statuses = shared_cluster.wait_for_leader()
    fields = {"node_id", "term", "leader_id", "state", "applied", "commit"}
    assert [set(status) for status in statuses] == [fields] * 3
    assert [status["node_id"] for status in statuses] == [1, 2, 3]
    assert sorted(status["state"] for status in statuses) == ["follower", "follower", "leader"]
    (leader,) = (status for status in statuses if status["state"] == "leader")
    assert {status["leader_id"] for status in statuses} == {leader["node_id"]}
    assert {status["term"] for status in statuses} == {leader["term"]}
    assert leader["term"] > 0
    details = [ask_status(node.status, "status", 20_000) for node in shared_cluster.nodes]
    assert [node["engine"] for node in details] == [engine] * 3


@pytest.mark.smoke
def test_a_killed_leader_is_replaced_and_returns_as_a_follower() -> None:
    with LocalCluster(5, settings=PRODUCTION_TIMEOUTS) as cluster:
        old_leader = cluster.leader()
        cluster.kill(old_leader)
        new_leader_and_term = wait_for_agreement(cluster, *cluster.others(old_leader))
        cluster.start(old_leader)
        assert wait_for_agreement(cluster) == new_leader_and_term


@pytest.mark.long
def test_an_isolated_leader_is_replaced_and_its_return_does_not_raise_the_term() -> None:
    with LocalCluster(partitions=True, settings=PRODUCTION_TIMEOUTS) as cluster:
        old_leader = cluster.leader()
        cluster.isolate(old_leader)
        new_leader_and_term = wait_for_agreement(cluster, *cluster.others(old_leader))
        cluster.wait_for(
            "the isolated leader steps down",
            lambda: cluster.status(old_leader)["state"] != "leader",
        )
        cluster.heal()
        assert wait_for_agreement(cluster) == new_leader_and_term


def test_a_single_node_becomes_leader_without_waiting_for_the_election_timeout() -> None:
    with LocalCluster(1, settings={"election_timeout_ms": 600_000}) as alone:
        assert alone.leader() == 1


def test_a_stopped_leader_transfers_the_leadership_and_exits_within_two_seconds(
    cluster: LocalCluster,
) -> None:
    old_leader = cluster.leader()
    cluster.signal(signal.SIGTERM, old_leader)
    assert cluster.wait_until_gone(old_leader, STOP_DEADLINE_S) == 0
    wait_for_agreement(cluster, *cluster.others(old_leader))
    assert "transferring the leadership" in cluster.logs(old_leader)
    assert "node stopped" in cluster.logs(old_leader)

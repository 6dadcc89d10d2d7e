"""The status of a node in every state, and a node that was paused while the other nodes worked."""

import threading
from collections.abc import Callable

import pytest
from node_processes import BOTH_ENGINES, NodeProcesses, eventually
from replicas import paused, wait_for_same_hash

from metastore import Client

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
    for node_id in cluster.node_ids:
        reported = eventually(
            f"node {node_id} has applied all",
            lambda node_id=node_id: (  # type: ignore[misc]
                s if (s := cluster.status(node_id)).get("applied", 0) >= commit else None
            ),
        )
        expected = "leader" if node_id == leader else "follower"
        assert (reported["node_id"], reported["leader_id"]) == (node_id, leader)
        assert reported["state"] == expected
        assert reported["applied"] <= reported["commit"]
    term = cluster.status(leader)["term"]
    alone = cluster.others(leader)[0]
    cluster.kill(*cluster.others(alone))
    reported = eventually(
        "a node without a majority asks for votes, before it raises its term",
        lambda: s if (s := cluster.status(alone)).get("state") == "pre-candidate" else None,
    )
    assert (reported["term"], reported["leader_id"]) == (term, 0)
    assert reported["applied"] == reported["commit"] >= commit


@pytest.mark.long
def test_a_paused_follower_catches_up_with_the_other_nodes_under_write_load(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3, ("--snapshot-entries", "200", "--snapshot-trailing-entries", "20"))
    cluster.start()
    sleeping = cluster.others(cluster.leader())[0]
    stopping = threading.Event()
    counts = [0, 0, 0]

    def write(number: int) -> None:
        with cluster.client(timeout_s=20) as client:
            while not stopping.is_set():
                counts[number] += 1
                client.put(f"{number}/{counts[number] % 40}", str(counts[number]))
                if counts[number] % 10 == 0:
                    client.delete_range(f"{number}/1", f"{number}/2")

    writers = [threading.Thread(target=write, args=(number,), daemon=True) for number in range(3)]
    for writer in writers:
        writer.start()
    with paused(cluster, sleeping):
        target = sum(counts) + 600
        eventually("the others wrote a lot", lambda: sum(counts) >= target)
        leader = cluster.leader(cluster.others(sleeping))
        commit = cluster.status(leader)["commit"]
    eventually(
        "it catches up although the writers go on",
        lambda: cluster.status(sleeping).get("applied", 0) >= commit,
    )
    stopping.set()
    for writer in writers:
        writer.join(30)
    with Client(cluster.endpoints) as client:
        last = client.put("last", "").revision
    wait_for_same_hash(cluster, last)

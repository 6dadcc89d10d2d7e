"""A cluster in a later term loses power and restarts as a whole (A1, the scenario of
PySyncObj#202).

One node leads and commits, and a slow node becomes the leader later. No committed entry may be
lost, and no node's term may decrease.
"""

import signal
import threading
from collections.abc import Callable

import pytest

from integration.support.hardware.lost_power import faults_that_note_syncs, lose_power
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.replicas import wait_for_same_hash
from integration.support.workloads.load import terms
from metastore import Client

TERM = 5


def reach_term(cluster: NodeProcesses, client: Client) -> None:
    """Writes a committed key in each term up to TERM."""
    leader = cluster.leader()
    while cluster.status(leader)["term"] < TERM:
        client.put(f"of term {cluster.status(leader)['term']}", "committed")
        cluster.move_leader(client, cluster.others(leader)[0])
        leader = cluster.leader()
    client.put(f"of term {cluster.status(leader)['term']}", "committed")


def lose_power_as_a_whole(cluster: NodeProcesses) -> None:
    cluster.kill(*cluster.node_ids)
    for node_id in cluster.node_ids:
        lose_power(cluster.data_dir(node_id), cluster.engine)


def start_all_with_a_slow_one(cluster: NodeProcesses, slow: int) -> None:
    """Starts all nodes. Pauses the slow node as soon as it has started. The caller resumes it after
    the other nodes have a leader.
    """
    starting = [
        threading.Thread(target=cluster.start, args=(node_id,)) for node_id in cluster.node_ids
    ]
    for thread in starting:
        thread.start()
    starting[slow - 1].join()
    cluster.signal(signal.SIGSTOP, slow)
    for thread in starting:
        thread.join()


def restart_together(cluster: NodeProcesses) -> None:
    """Runs the scenario. Raises AssertionError if a committed write is lost or a term decreases."""
    for node_id in cluster.node_ids:
        cluster.faults[node_id] = faults_that_note_syncs(cluster.data_dir(node_id))
    cluster.start()
    slow = 2
    with cluster.client(timeout_s=20) as client:
        reach_term(cluster, client)
        before = terms(cluster)
        written = {kv.key: kv.value for kv in client.scan("of", "og")}
    lose_power_as_a_whole(cluster)
    start_all_with_a_slow_one(cluster, slow)
    cluster.leader(among=cluster.others(slow))
    with cluster.client(timeout_s=20) as client:
        client.put("of the first leader", "committed")
        written[b"of the first leader"] = b"committed"
        cluster.signal(signal.SIGCONT, slow)
        cluster.leader()
        cluster.move_leader(client, slow)
        assert cluster.leader() == slow
        found = {kv.key: kv.value for kv in client.scan("of", "og")}
        assert found == written, f"committed was {written}, found {found}"
        after = terms(cluster)
        assert all(after[n] >= before[n] for n in before), f"terms {before} became {after}"
        wait_for_same_hash(cluster, client.put("last", "").revision)


@pytest.mark.long
@BOTH_ENGINES
def test_terms_and_committed_writes_survive_a_power_loss_of_all_nodes(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    restart_together(make_cluster(3))

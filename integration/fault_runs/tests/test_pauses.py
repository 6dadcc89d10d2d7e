"""Tests with paused processes (B8): a leader under load, all nodes at once, and nodes that get
almost no processor time. In the last case, a round of votes takes longer than the election timeout.
"""

import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import at_node, paused, wait_for_same_hash
from integration.support.workloads.load import Written, start_writers, terms
from metastore import Client, MetastoreError, OutcomeUnknown
from metastore.testing.proxies import Proxy, proxies
from metastore.testing.waiting import eventually

SEED = 1
STARVED_S = 3.0
# A few successful elections raise the term by at most this number. If every node starts a round of
# votes each time it wakes, the term rises by a multiple of it.
TERMS_MORE_MAX = 8


@contextmanager
def load(cluster: NodeProcesses) -> Iterator[Written]:
    """Runs writers during the block. Stops them afterwards; the caller checks the acknowledged
    writes.
    """
    written = Written()
    with cluster.client() as client:
        writers = start_writers(client, "b8")
        try:
            eventually("some is written", lambda: all(one.acknowledged for one in writers))
            yield written
        finally:
            written.stop(writers)


def test_a_leader_paused_under_load_loses_no_write_and_answers_a_queued_request(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    cluster.start()
    leader = cluster.leader()
    others = cluster.others(leader)
    with load(cluster) as written, at_node(cluster, leader, use_sessions=False) as queued:
        with paused(cluster, leader):
            outcomes: list[bool | None] = []
            late = threading.Thread(target=put_late, args=(queued, outcomes), daemon=True)
            late.start()
            cluster.leader(others)
        late.join(60)
        cluster.leader()
    with cluster.client() as client:
        written.check(client, "after the pause")
        # The former leader refuses the write or forwards it to the current leader.
        if outcomes != [None]:
            assert [client.get("queued") is not None] == outcomes
        wait_for_same_hash(cluster, client.put("last", "").revision)


def put_late(client: Client, outcomes: list[bool | None]) -> None:
    """Sends a write to the paused leader. Appends whether it was applied, or None if that is
    unknown.
    """
    try:
        client.put("queued", "at the old leader", timeout_s=30)
        outcomes.append(True)
    except OutcomeUnknown:
        outcomes.append(None)
    except MetastoreError:
        outcomes.append(False)


@contextmanager
def cuttable(cluster: NodeProcesses) -> Iterator[dict[tuple[int, int], Proxy]]:
    pairs = [(near, far) for near in cluster.node_ids for far in cluster.others(near)]
    with proxies({(near, far): cluster.ports[far]["peer"] for near, far in pairs}) as network:
        cluster.peer_port_seen_by = {pair: link.port for pair, link in network.items()}
        yield network


def read_at_a_leader_of_the_past(cluster: NodeProcesses) -> str:
    """Returns what a deposed leader answers to a read.

    The leader is paused while another leader is elected and writes a new value. The read is sent
    after that write. When the old leader resumes, all its links to other nodes are cut.
    """
    with cuttable(cluster) as network:
        cluster.start()
        leader = cluster.leader()
        with at_node(cluster, leader) as reader, cluster.client(timeout_s=20) as client:
            client.put("k", "old")
            assert reader.get("k") is not None
            with paused(cluster, leader):
                for pair, link in network.items():
                    if leader in pair:
                        link.cut()
                cluster.leader(cluster.others(leader))
                client.put("k", "new")
                shown: list[str] = []
                asked = threading.Thread(target=read, args=(reader, shown), daemon=True)
                asked.start()
            asked.join(60)
            return shown[0]


def read(client: Client, shown: list[str]) -> None:
    try:
        found = client.get("k", timeout_s=2)
        shown.append(found.value.decode() if found is not None else "none")
    except MetastoreError:
        shown.append("nothing")


def test_a_leader_that_was_replaced_during_a_pause_does_not_return_old_data(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    assert read_at_a_leader_of_the_past(make_cluster(3)) == "nothing"


def test_a_cluster_continues_without_lost_writes_after_all_nodes_were_paused_at_once(
    cluster: NodeProcesses,
) -> None:
    before = terms(cluster)
    with load(cluster) as written:
        for node_id in cluster.node_ids:
            cluster.signal(node_id, signal.SIGSTOP)
        eventually("they stand still", lambda: all(map(cluster.is_paused, cluster.node_ids)))
        time.sleep(2.5)  # longer than the election timeout of any node
        for node_id in cluster.node_ids:
            cluster.signal(node_id, signal.SIGCONT)
        cluster.leader()
    with cluster.client() as client:
        written.check(client, "after a pause of all")
        wait_for_same_hash(cluster, client.put("last", "").revision)
    assert max(terms(cluster).values()) <= max(before.values()) + 2


@contextmanager
def starved(pids: Sequence[int]) -> Iterator[None]:
    """Repeatedly lets each process run for some milliseconds, then pauses it for longer than an
    election timeout. This reliably simulates an overloaded machine.
    """
    stopping = threading.Event()

    def starve(pid: int) -> None:
        rng = random.Random(f"{SEED} {pids.index(pid)}")
        while not stopping.is_set():
            os.kill(pid, signal.SIGSTOP)
            stopping.wait(rng.uniform(0.2, 0.6))
            os.kill(pid, signal.SIGCONT)
            time.sleep(rng.uniform(0.01, 0.05))

    threads = [threading.Thread(target=starve, args=(pid,), daemon=True) for pid in pids]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopping.set()
        for thread in threads:
            thread.join()


def terms_more_of_starved_nodes(cluster: NodeProcesses) -> int:
    """Returns by how much the term rose while the nodes were starved. Also checks that a leader
    exists afterwards and accepts a write.
    """
    cluster.options = ("--election-timeout-ms", "200", "--heartbeat-ms", "40")
    cluster.start()
    cluster.leader()
    before = max(terms(cluster).values())
    with starved(list(cluster.pids.values())):
        time.sleep(STARVED_S)
    more = cluster.status(cluster.leader())["term"] - before
    with cluster.client(timeout_s=20) as client:
        client.put("it", "goes on")
    return int(more)


def test_terms_do_not_escalate_while_rounds_of_votes_take_longer_than_the_election_timeout(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    assert terms_more_of_starved_nodes(make_cluster(3)) <= TERMS_MORE_MAX

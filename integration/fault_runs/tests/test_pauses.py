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
from typing import Any

import zmq

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import at_node, cuttable, paused, wait_for_same_hash
from integration.support.workloads.load import Written, start_writers, terms
from metastore import Client, MetastoreError
from metastore.testing.waiting import eventually
from metastore.transport.protocol import envelope, schema
from metastore.transport.protocol.envelope import ErrorCode

SEED = 1
ANSWER_MS = 30_000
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
    put = schema.encode_request([schema.put(b"queued", b"at the old leader")])
    # A Client would report its own timeout in the same way as some of the node's answers.
    with load(cluster) as written, zmq.Context() as context, context.socket(zmq.DEALER) as queued:
        queued.linger = 0
        queued.connect(cluster.address(leader, "client"))
        queued.send(envelope.Hello(1, 0).encode())
        answer_to(queued, 1)
        with paused(cluster, leader):
            queued.send(envelope.Request(2, envelope.ReadLevel.LINEARIZABLE, put).encode())
            cluster.leader(among=others)
        answer = answer_to(queued, 2)
        cluster.leader()
    with cluster.client() as client:
        written.check(client, "after the pause")
        if isinstance(answer, envelope.Results):
            assert client.get("queued") is not None
        elif answer.code != ErrorCode.OUTCOME_UNKNOWN:
            assert answer.code in (ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE)
            assert client.get("queued") is None
        wait_for_same_hash(cluster, client.put("last", "").revision)


def answer_to(socket: zmq.Socket[bytes], request_id: int) -> Any:
    while socket.poll(ANSWER_MS):
        frame = envelope.decode_node_frame(socket.recv())
        if frame.request_id == request_id:
            return frame
    raise AssertionError(f"the node did not answer request {request_id}")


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
                cluster.leader(among=cluster.others(leader))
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
            cluster.signal(signal.SIGSTOP, node_id)
        eventually("they stand still", lambda: all(map(cluster.is_paused, cluster.node_ids)))
        time.sleep(2.5)  # longer than the election timeout of any node
        for node_id in cluster.node_ids:
            cluster.signal(signal.SIGCONT, node_id)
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

"""A node stops quickly, even with failed peers and unsent messages (H5)."""

import contextlib
import signal
import subprocess
import sys
import threading

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import details
from metastore import Client, MetastoreError
from metastore.testing.waiting import eventually

STOP_DEADLINE_S = 2.0  # after SIGTERM, if no snapshot is due


def test_a_leader_with_failed_peers_and_waiting_writes_stops_within_two_seconds(
    cluster: NodeProcesses,
) -> None:
    leader = cluster.leader()
    dead, sleeping = cluster.others(leader)
    cluster.signal(signal.SIGSTOP, sleeping)
    cluster.kill(dead)
    client = cluster.client(timeout_s=30)
    writers = [
        threading.Thread(target=put_in_vain, args=(client, number), daemon=True)
        for number in range(16)
    ]
    for writer in writers:
        writer.start()
    eventually(
        "writes wait for a majority that there is not",
        lambda: details(cluster, leader)["counters"]["proposals.pending"] > 0,
    )
    cluster.signal(signal.SIGTERM, leader)
    assert cluster.wait_until_gone(leader, STOP_DEADLINE_S) == 0
    assert "node stopped" in cluster.logs(leader, of_this_start=True)
    client.close()
    for writer in writers:
        writer.join(10)
        assert not writer.is_alive()
    cluster.signal(signal.SIGCONT, sleeping)


def put_in_vain(client: Client, number: int) -> None:
    with contextlib.suppress(MetastoreError):
        client.put(f"vain/{number}", bytes(100_000))


IMPORTED = """
import psutil
import zmq
import metastore.aio, metastore.node.runtime.loop, metastore.node.process
print(zmq.Context._instance, psutil.Process().num_threads())
"""


def test_importing_metastore_creates_neither_a_zmq_context_nor_a_thread() -> None:
    """A program that forks after its imports must not copy a thread or a ZeroMQ context of
    MetaStore.
    """
    shown = subprocess.run(
        [sys.executable, "-c", IMPORTED], capture_output=True, text=True, check=True
    ).stdout
    assert shown.split() == ["None", "1"]

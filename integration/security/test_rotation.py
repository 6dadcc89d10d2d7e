"""A rotation of the secret in a running cluster, in which each node has its own file."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import zmq
from node_keys import Keyring
from node_processes import SOCKETS, NodeProcesses, eventually
from replicas import details
from workloads.load import Written, start_writers

from metastore.client import Unavailable
from metastore.transport.encryption.secret import (
    begin_rotation,
    finish_rotation,
    read_secret_file,
)


def copy_to(cluster: NodeProcesses, file: Path, *node_ids: int) -> None:
    """Gives the file to the nodes, and waits until they have read it."""
    expected = [secret.fingerprint for secret in read_secret_file(file)]
    for node_id in node_ids:
        shutil.copy(file, cluster.folder / f"secret-{node_id}")
    running = [node_id for node_id in node_ids if node_id in cluster.pids]
    eventually(
        "the nodes have read the file",
        lambda: all(details(cluster, n).get("secrets") == expected for n in running),
    )


def test_a_rotation_needs_no_order_and_no_spare_node_and_ends_the_old_secret(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(3)
    ring = Keyring(cluster)
    for node_id in cluster.node_ids:
        own_file = cluster.folder / f"secret-{node_id}"
        cluster.node_options[node_id] = ("--secret-file", str(own_file))
    copy_to(cluster, ring.file, 1, 2, 3)
    old_file = shutil.copy(ring.file, cluster.folder / "old")
    cluster.start()
    cluster.leader()
    with zmq.Context() as context, cluster.client(timeout_s=20) as admin:
        written, writers = Written(), start_writers(admin, "load", count=1, timeout_s=20)
        stolen = [ring.dial(context, name, ring.secret.client.keys) for name in SOCKETS]
        try:
            begin_rotation(ring.file)
            copy_to(cluster, ring.file, 2)
            with cluster.client(timeout_s=20) as early:  # two nodes have only the old secret
                early.put("early", "v")
            copy_to(cluster, ring.file, 3, 1)
            assert all(dealer.poll(10_000, zmq.POLLOUT) for dealer in stolen)

            # The majority now needs both nodes, although only one of them gets the last file.
            cluster.kill(3)
            finished = shutil.copy(ring.file, cluster.folder / "finished")
            finish_rotation(finished)
            copy_to(cluster, finished, 2)
            eventually("all are closed", lambda: not any(d.poll(0, zmq.POLLOUT) for d in stolen))
            admin.put("finished", "v")
            cluster.start(3)  # with the file of the rotation
            cluster.leader()
        finally:
            for dealer in stolen:
                dealer.close(0)
            written.stop(writers)
        assert not writers[0].failures
        written.check(admin, "after the rotation")
    with cluster.client(secret_file=old_file) as thief, pytest.raises(Unavailable, match="rotated"):
        thief.get("early", level="local", timeout_s=1)
    assert all("secret replaced" in cluster.log(node_id) for node_id in cluster.node_ids)

"""A rotation of the secret in a running cluster, in which each node has its own file."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import zmq
from click.testing import CliRunner

from integration.support.node_keys import Keyring
from integration.support.node_processes import SOCKETS, NodeProcesses
from integration.support.replicas import details
from integration.support.workloads.load import Written, start_writers
from metastore import Client, PermissionDenied, Unavailable
from metastore.cli.main import cli
from metastore.testing.waiting import eventually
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
        written = Written()
        writers = start_writers(admin, "load", count=1, timeout_s=20, pause_s=0.01)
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
    with (
        cluster.client(secret_file=old_file) as thief,
        pytest.raises(Unavailable, match="rotation"),
    ):
        thief.get("early", level="local", timeout_s=1)
    assert all(
        "secret replaced" in cluster.logs(node_id, of_this_start=True)
        for node_id in cluster.node_ids
    )


def test_a_url_of_the_rotation_works_at_once_and_an_older_one_until_the_end(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    cluster = make_cluster(1)
    ring = Keyring(cluster)
    cluster.start()
    own_copy = str(shutil.copy(ring.file, cluster.folder / "copy"))

    def run(*words: str) -> str:
        options = ["--endpoints", cluster.endpoints[0], "--secret-file", own_copy, "--timeout=20"]
        done = CliRunner().invoke(cli, [*options, *words])
        assert done.exit_code == 0, done.output
        return done.stdout

    old_url = run("token", "create", "web", "--read", "config/", "--write", "jobs/")
    assert "token revoke NAME ID" in run("secret", "rotate", own_copy)
    with Client(old_url) as old, Client(run("token", "create", "web")) as new:
        new.put("jobs/1", "the node has only the old file")
        shutil.copy(own_copy, ring.file)
        eventually("the node has both", lambda: len(details(cluster, 1).get("secrets", ())) == 2)
        old.put("jobs/1", "during the rotation")
        assert "expires with the rotation" in run("token", "list")
        assert "token revoke NAME ID" in run("secret", "finish", own_copy)
        shutil.copy(own_copy, ring.file)
        eventually("it has finished", lambda: len(details(cluster, 1).get("secrets", ())) == 1)
        eventually(
            "it has logged this", lambda: "secret replaced" in cluster.logs(1, of_this_start=True)
        )
        assert "secret file reloaded" in cluster.logs(1, of_this_start=True)
        new.put("jobs/1", "after the rotation")
        with pytest.raises(Unavailable, match="has a different secret"):
            old.get("jobs/1", timeout_s=1)

        first, second = json.loads(run("token", "list", "-o", "json"))
        assert (first["read"], first["write"]) == (["config/*", "jobs/*"], ["jobs/*"])
        assert (first["state"], second["state"]) == ("expired by a rotation", "valid")
        run("token", "revoke", "web", str(first["id"]))
        _, row = run("token", "list").splitlines()
        assert row.split() == ["web", str(second["id"]), "config/*", "jobs/*", "jobs/*", "valid"]
        assert run("token", "revoke", "web") == f"revoked token {second['id']} of web\n"
        with pytest.raises(PermissionDenied):
            new.get("jobs/1")

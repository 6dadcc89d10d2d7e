"""Backups of a running cluster, and clusters that are restored from them.

A restored cluster has the data of the backup, and revisions that no client has seen before.
"""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from integration.support.node_processes import NodeProcesses
from integration.support.replicas import details
from metastore import Client, Compacted, aio
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

ENGINES = ("memory", "rocksdb")


def run(*arguments: object) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "metastore.cli.main", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def make(make_cluster: Callable[..., NodeProcesses], engine: str) -> NodeProcesses:
    if engine == "rocksdb":
        pytest.importorskip("rocksdict")
    return make_cluster(3, ("--engine", engine))


def fill(client: Client) -> int:
    """Writes keys with a history, and a lease with a key. Returns the newest revision."""
    for number in range(95):
        client.put(f"key/{number % 40:02}", f"value {number}")
    client.delete("key/07")
    lease = client.lease(3600, lease_id=77)
    return client.put("leased", "by 77", lease=lease).revision


def back_up(cluster: NodeProcesses, file: Path) -> None:
    done = run("--endpoints", ",".join(cluster.endpoints), "backup", file)
    assert done.returncode == 0, done.stderr
    assert [path.name for path in file.parent.iterdir() if "unfinished" in path.name] == []


def restore_everywhere(cluster: NodeProcesses, file: Path, engine: str) -> None:
    for node_id in cluster.node_ids:
        done = run(
            "restore", file, "--data-dir", cluster.data_dir(node_id),
            "--cluster-id", cluster.folder.name, "--node-id", node_id, "--engine", engine,
            "--members", ",".join(map(str, cluster.node_ids)),
        )  # fmt: skip
        assert done.returncode == 0, done.stderr


def contents(endpoints: str | Sequence[str], **options: bool) -> list[tuple[bytes, bytes, int]]:
    level = "local" if options else "linearizable"
    with Client(endpoints, **options) as client:
        items = client.scan(b"\0", b"\0", level=level)
        return [(kv.key, kv.value, kv.mod_revision) for kv in items]


def the_past_is_compacted(client: Client, *revisions: int) -> None:
    for revision in revisions:
        watch = client.watch("key/", prefix=True, start_revision=revision)
        with pytest.raises(Compacted):
            watch.get(timeout_s=10)
        with pytest.raises(Compacted):
            client.get("key/00", revision=revision)


@pytest.mark.long
@pytest.mark.parametrize(
    ("engine", "other"),
    [(a, b) for a in ENGINES for b in ENGINES],
    ids=[f"{a}-into-{b}" for a in ENGINES for b in ENGINES],
)
@pytest.mark.smoke
def test_a_restored_cluster_has_the_data_of_the_backup_and_higher_revisions(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path, engine: str, other: str
) -> None:
    old = make(make_cluster, engine)
    old.start()
    old.leader()
    file = tmp_path / "backups" / "one"
    file.parent.mkdir()
    with old.client() as client:
        at_backup = fill(client)
        expected = contents(old.endpoints)
        back_up(old, file)
        for number in range(50):
            client.put(f"after/{number}", "lost")
        newest_of_old = client.put("key/00", "lost, too").revision
    old.stop()

    new = make(make_cluster, other)
    restore_everywhere(new, file, other)
    new.start()
    new.leader()
    assert contents(new.endpoints) == expected
    with new.client() as client:
        the_past_is_compacted(client, 1, at_backup, newest_of_old)
        left = client.time_to_live(77, keys=True)
        assert left.keys == (b"leased",)
        assert 3500 < left.ttl_s <= 3600
        written = client.put("key/00", "new").revision
        assert newest_of_old < written < 1 << 53
        event = client.watch("key/00", start_revision=written).get(timeout_s=10)
        assert event is not None
        assert event.item.value == b"new"

    def all_have_the_same() -> bool:
        local = [contents(endpoint, is_pinned=True) for endpoint in new.endpoints]
        return local[0] == local[1] == local[2] and (b"key/00", b"new", written) in local[0]

    eventually("every member holds the same", all_have_the_same)


def test_running_clients_can_use_a_cluster_that_was_restored_at_the_same_addresses(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    old = make_cluster(1)
    old.start()
    old.leader()

    async def live_through_it() -> None:
        async with aio.Client(old.endpoints, timeout_s=60) as other:
            await other.put("key/00", "of asyncio")
            await asyncio.to_thread(old.stop)
            new = make_cluster(1)
            new.ports = old.ports
            restore_everywhere(new, tmp_path / "file", "memory")
            new.start()
            await other.put("key/01", "of asyncio")

    with old.client(timeout_s=60) as client, client.watch("key/", prefix=True) as watch:
        fill(client)
        back_up(old, tmp_path / "file")
        asyncio.run(live_through_it())
        client.put("key/02", "of threads")
        found = client.range("key/00", "key/03")
        assert [item.value for item in found.items][1:] == [b"of asyncio", b"of threads"]
        assert found.items[0].value != b"of asyncio"  # written after the backup
        with pytest.raises(Compacted):
            list(watch)


@pytest.mark.long
def test_an_empty_node_in_a_restored_cluster_gets_the_data_from_the_others(
    make_cluster: Callable[..., NodeProcesses], tmp_path: Path
) -> None:
    old = make(make_cluster, "memory")
    old.start()
    old.leader()
    with old.client() as client:
        fill(client)
    expected = contents(old.endpoints)
    back_up(old, tmp_path / "file")
    old.stop()
    new = make(make_cluster, "memory")
    restore_everywhere(new, tmp_path / "file", "memory")
    shutil.rmtree(new.data_dir(3))
    new.start(1, 2)
    new.leader(among=[1, 2])
    new.start(3)
    eventually("it has the data", lambda: details(new, 3).get("waits_for") == "")
    assert contents(new.endpoint(3), is_pinned=True) == expected


@pytest.mark.long
def test_a_backup_is_not_taken_from_a_node_that_lacks_a_granted_lease(tmp_path: Path) -> None:
    """The revision of the node does not show this, because a granted lease creates no revision."""
    with LocalCluster(partitions=True) as cluster, cluster.client() as client:
        client.put("key", "value")
        leader = cluster.leader()
        behind = cluster.others(leader)[0]
        cluster.settle()
        cluster.isolate(behind)
        client.lease(3600, lease_id=77)
        endpoints = ",".join(cluster.endpoint(node_id) for node_id in (behind, leader))
        done = run("--endpoints", endpoints, "backup", tmp_path / "file", "--wait", 10)
        assert done.returncode == 0, done.stderr
        assert f"of {cluster.endpoint(leader)}," in done.stdout
    new = ("--cluster-id", "new", "--node-id", 1)
    assert run("restore", tmp_path / "file", "--data-dir", tmp_path / "new", *new).returncode == 0
    assert "lease 4d" in run("inspect", tmp_path / "new").stdout

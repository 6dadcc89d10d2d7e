"""A node's disk is full (A11). The node stops and logs one line, and the other nodes continue. The
node can restart as soon as there is free space.
"""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from integration.support.hardware.small_disks import DiskRefused, SmallDisk
from integration.support.lagging_followers import all_hold_the_same
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses, last_line
from metastore import Client
from metastore.client.errors import MetastoreError
from metastore.node.exit_codes import NodeExitCode
from metastore.testing.waiting import eventually

DISK_BYTES = 32 << 20
LEFT_BYTES = 200 << 10
FULL = 2  # the node with the small disk

pytestmark = BOTH_ENGINES


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[SmallDisk]:
    try:
        small = SmallDisk(tmp_path / "small", DISK_BYTES)
    except DiskRefused as reason:
        pytest.skip(f"no file system can be mounted here: {reason}")
    yield small
    small.close()


@pytest.fixture
def on_small_disk(
    make_cluster: Callable[..., NodeProcesses], disk: SmallDisk, tmp_path: Path
) -> NodeProcesses:
    """Three nodes that are not started. One of them uses the small disk."""
    cluster = make_cluster(3, ("--snapshot-entries", "100"))
    cluster.around[FULL] = disk.enter
    cluster.data_dirs[FULL] = tmp_path / "small" / "data"
    return cluster


def write(client: Client, number: int) -> None:
    client.put(f"k/{number % 30}", "x" * 5000)


def write_until_gone(cluster: NodeProcesses) -> None:
    with cluster.client() as client:

        def is_gone() -> bool:
            with contextlib.suppress(MetastoreError):  # the stopped node may have been the leader
                for number in range(50):
                    write(client, number)
            return cluster.has_ended(FULL)

        eventually("the node on the full disk has stopped", is_gone)


def assert_reports_a_full_disk(text: str) -> None:
    last = text.strip().splitlines()[-1]
    assert last.startswith("metastore node stopped, exit code 8 (disk_full)")
    assert "No space left on device" in last
    assert "Traceback" not in text


def test_a_node_with_a_full_disk_stops_and_can_restart_when_space_is_free(
    on_small_disk: NodeProcesses, disk: SmallDisk
) -> None:
    cluster = on_small_disk
    cluster.start()
    cluster.leader()
    ballast = disk.fill(LEFT_BYTES)
    write_until_gone(cluster)
    assert cluster.wait_until_gone(FULL) == NodeExitCode.DISK_FULL
    assert_reports_a_full_disk(cluster.logs(FULL, of_this_start=True))
    cluster.leader(among=cluster.others(FULL))
    with cluster.client() as client:
        client.put("k/meanwhile", "served")
    ballast.unlink()
    cluster.start(FULL)
    cluster.leader()
    all_hold_the_same(cluster)


@pytest.mark.long
def test_a_node_with_a_full_disk_does_not_start_and_logs_the_reason(
    on_small_disk: NodeProcesses, disk: SmallDisk
) -> None:
    cluster = on_small_disk
    cluster.start()
    cluster.leader()
    with cluster.client() as client:
        write(client, 1)
    cluster.kill(FULL)
    ballast = disk.fill(0)
    assert "No space left on device" in last_line(cluster.command(FULL), NodeExitCode.DISK_FULL)
    ballast.unlink()
    cluster.start(FULL)
    all_hold_the_same(cluster)


@pytest.mark.long
@pytest.mark.parametrize("step", ["write:1", "write:30", "sync:30", "checkpoint:1", "rename:1"])
def test_a_node_can_restart_after_its_disk_was_full_at_a_chosen_operation(
    make_cluster: Callable[..., NodeProcesses], step: str, engine: str
) -> None:
    """The step can belong to the log, to a snapshot, or to the compaction after it. A failed
    snapshot does not stop the node, because the log still contains everything.
    """
    if engine == "memory" and step == "checkpoint:1":
        pytest.skip("the memory engine has no checkpoints")
    cluster = make_cluster(3, ("--snapshot-entries", "100"))
    cluster.faults[FULL] = [f"enospc@{step}"]
    cluster.start()
    if step != "write:1":  # that one can precede the bootstrap, which needs all members
        with cluster.client() as client:
            for number in range(150):
                write(client, number)
    in_snapshot = step in ("checkpoint:1", "rename:1")
    text = "snapshot failed" if in_snapshot else "metastore node stopped"
    eventually("the fault shows", lambda: text in cluster.logs(FULL, of_this_start=True))
    assert "No space left on device" in cluster.logs(FULL, of_this_start=True)
    if in_snapshot:
        cluster.kill(FULL)
    else:
        assert cluster.wait_until_gone(FULL) == NodeExitCode.DISK_FULL
        assert_reports_a_full_disk(cluster.logs(FULL, of_this_start=True))
    del cluster.faults[FULL]
    cluster.start(FULL)
    cluster.leader()
    with cluster.client() as client:
        write(client, 0)
    all_hold_the_same(cluster)

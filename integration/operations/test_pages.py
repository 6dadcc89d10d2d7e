"""The commands in docs/operations do what the pages say, on a cluster in that situation."""

import re
import shutil
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from hardware.small_disks import DiskRefused, SmallDisk
from node_processes import FAULTY_NODE, eventually
from operator_tools.operated_cluster import ROOT, OperatedCluster, operated_cluster, steps_of
from operator_tools.systemctl import UNITS

from metastore.client import Client

PAGES = ROOT / "docs" / "operations"
CRON_FILE = ROOT / "deploy" / "cron.d" / "metastore-backup"
ANY_LINES = "…"
DISK_BYTES = 96 << 20
FREE_BYTES = 200 << 10

pytestmark = pytest.mark.long


def pattern(wanted: Sequence[str]) -> str:
    """Returns a regular expression for the output of a page. `…` stands for any text, and for any
    lines if it is a whole line."""
    return "".join(
        r"(?:.*\n)*?" if line == ANY_LINES else re.escape(line).replace("…", ".*") + r"\n"
        for line in wanted
    )


def play(page: str, cluster: OperatedCluster) -> None:
    """Runs all commands of a page and compares their output with the page."""
    for step in steps_of(PAGES / page):
        output = cluster.run(step.machine, step.command)
        text = "".join(f"{line}\n" for line in output)
        where = f"{page}, line {step.line}: {step.command}"
        assert re.fullmatch(pattern(step.output), text), f"{where}:\n{text}"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[OperatedCluster]:
    with operated_cluster(OperatedCluster(tmp_path, 16)) as running:
        yield running


@contextmanager
def writing(cluster: OperatedCluster) -> Iterator[None]:
    """Writes to the cluster all the time. Fails if a write fails."""
    failures: list[Exception] = []
    is_over = threading.Event()

    def write() -> None:
        with Client(cluster.endpoints) as client:
            while not is_over.is_set() and not failures:
                try:
                    client.put("written", "all the time")
                except Exception as failure:
                    failures.append(failure)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        is_over.set()
        writer.join()
    assert failures == []


@pytest.mark.parametrize("page", ["rolling-restart.md", "upgrade.md", "move-a-node.md"])
def test_clients_can_write_while_nodes_are_restarted_upgraded_or_moved(
    page: str, cluster: OperatedCluster
) -> None:
    with writing(cluster):
        play(page, cluster)


def test_a_node_without_its_data_is_replaced(cluster: OperatedCluster) -> None:
    cluster.run("node3", "systemctl stop metastore; rm -r /var/lib/metastore")
    eventually(
        "the leader misses node 3",
        lambda: "is missing" in cluster.run("ops", "metastore status")[-2],
    )
    play("replace-a-node.md", cluster)


def test_one_remaining_node_continues_after_a_majority_was_lost(cluster: OperatedCluster) -> None:
    with Client(cluster.endpoints) as client:
        client.put("key", "value")
    for name in ("node2", "node3"):
        cluster.run(name, "systemctl stop metastore; rm -r /var/lib/metastore")
    eventually(
        "node 1 misses both others",
        lambda: "node 3 is missing" in cluster.run("ops", "metastore status")[-2],
    )
    play("lost-quorum.md", cluster)
    assert cluster.run("ops", "metastore get key") == ["value"]


def test_backups_are_made_by_the_service_and_by_cron(cluster: OperatedCluster) -> None:
    play("backups.md", cluster)
    cluster.run("node1", "rm /var/lib/metastore-backups/*")
    (line,) = re.findall(r"^0 2 \* \* \*  metastore  (.*)", CRON_FILE.read_text(), re.MULTILINE)
    assert cluster.run("node1", line.replace(r"\%", "%")) == []
    (name,) = cluster.run("node1", "ls /var/lib/metastore-backups")
    assert name.endswith("day")


def test_a_node_continues_when_its_disk_has_space_again(tmp_path: Path) -> None:
    machines = OperatedCluster(tmp_path, 17)
    state = machines.machine("node2") / "var" / "lib"
    shutil.rmtree(state)
    try:
        disk = SmallDisk(state, DISK_BYTES)
    except DiskRefused as reason:
        pytest.skip(f"no file system can be mounted here: {reason}")
    machines.around["node2"] = disk.enter
    with operated_cluster(machines) as cluster:
        ballast = disk.fill(FREE_BYTES)
        ballast.rename(ballast.with_name("old-logs"))
        with Client(cluster.endpoints) as client:
            for number in range(5):
                client.put(f"large/{number}", bytes(FREE_BYTES // 4))
        eventually(
            "the leader misses node 2",
            lambda: "is missing" in cluster.run("ops", "metastore status")[-2],
        )
        play("full-disk.md", cluster)
    disk.close()


def test_the_status_names_the_node_with_a_slow_disk(tmp_path: Path) -> None:
    machines = OperatedCluster(tmp_path, 18)
    unit = machines.machine("node2") / UNITS / "metastore.service"
    faulty = f"ExecStart={sys.executable} {FAULTY_NODE} stall@sync:0 -- "
    unit.write_text(re.sub("ExecStart=.*/metastore serve ", faulty, unit.read_text()))
    with operated_cluster(machines) as cluster:
        with Client(cluster.endpoints) as client:

            def is_reported() -> bool:
                client.put("key", "value")
                return "slow syncs" in cluster.run("ops", "metastore status")[-2]

            eventually("the status reports the slow syncs", is_reported)
        play("slow-disk.md", cluster)

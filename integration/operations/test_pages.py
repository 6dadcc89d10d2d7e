"""The commands in docs/operations do what the pages say, on a cluster in that situation."""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from integration.support.hardware import machines
from integration.support.hardware.machines import ROOT, USER
from integration.support.node_processes import FAULTY_NODE
from integration.support.operated_cluster import OperatedCluster, steps_of
from integration.support.systemctl import UNITS, installed

PAGES = ROOT / "docs" / "operations" / "runbooks"
ANY_LINES = "…"
LOSE_DISK = "systemctl stop metastore; rm -r /var/lib/metastore"
# Writes until its input ends.
WRITER = """
import select, sys, metastore
with metastore.Client() as client:
    client.put("written", "first")
    print("writing", flush=True)
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        client.put("written", "all the time")
"""

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(bool(machines.why_not()), reason=machines.why_not()),
]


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
def site(tmp_path: Path) -> Iterator[OperatedCluster]:
    with ExitStack() as stack:
        yield OperatedCluster(tmp_path, stack)


@pytest.fixture
def cluster(site: OperatedCluster) -> OperatedCluster:
    site.set_up()
    return site


@contextmanager
def writing(cluster: OperatedCluster) -> Iterator[None]:
    """Writes to the cluster all the time, with a token. Fails if a write fails."""
    url = cluster.check("ops", "metastore token create writer --write written").splitlines()[-1]
    with subprocess.Popen(
        [*cluster.machines["ops"].command(USER), sys.executable, "-c", WRITER],
        env=cluster.environment | {"METASTORE_URL": url},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == b"writing\n"
        yield
    assert writer.returncode == 0


@pytest.mark.parametrize("page", ["rolling-restart.md", "upgrade.md", "move-a-node.md"])
def test_clients_can_write_while_nodes_are_restarted_upgraded_or_moved(
    page: str, cluster: OperatedCluster
) -> None:
    with writing(cluster):
        play(page, cluster)


def test_a_node_switches_its_engine_while_clients_write(cluster: OperatedCluster) -> None:
    pytest.importorskip("rocksdict")
    with writing(cluster):
        play("../engines.md", cluster)
    cluster.check("c", "test -d /var/lib/metastore/rocksdb")


def test_a_lost_machine_is_replaced(cluster: OperatedCluster) -> None:
    with writing(cluster):
        cluster.check("c", f"{LOSE_DISK} /etc/metastore /{UNITS}/*")
        cluster.wait_for("node 3 is missing")
        play("replace-a-node.md", cluster)


def test_one_remaining_node_continues_after_a_majority_was_lost(cluster: OperatedCluster) -> None:
    cluster.check("ops", "metastore put key value")
    cluster.check("ops", "metastore check --hash")  # waits until node 1 has the key
    for name in "bc":
        cluster.check(name, LOSE_DISK)
    cluster.wait_for("unavailable: .*node 2 is missing.*node 3 is missing")
    play("lost-quorum.md", cluster)
    assert cluster.check("ops", "metastore --endpoints c get key --level local") == "value"


def test_a_backup_is_scheduled_tested_and_restored_with_its_tokens(
    cluster: OperatedCluster,
) -> None:
    cluster.check("a", "mkdir /etc/cron.d")
    url = cluster.check("ops", "metastore token create web --read config/").splitlines()[-1]
    cluster.check("ops", "metastore put config/a saved; metastore backup ../a/monday.backup")
    cluster.check("ops", "metastore del config/a")
    try:
        play("../backup-and-restore.md", cluster)
    except BaseException:
        cluster.run("a", "kill $(cat rehearsal.pid)")
        raise
    assert cluster.check("d", f"METASTORE_URL={url} metastore get config/a") == "saved"

    cluster.check("a", "rm /var/lib/metastore-backups/*")
    entries = cluster.check("a", "cat /etc/cron.d/metastore-backup")
    ((user, line),) = re.findall(r"^0 2 \* \* \* +(\w+) +(.*)", entries, re.MULTILINE)
    assert cluster.run("a", installed(line).replace(r"\%", "%"), user) == []
    assert cluster.check("a", "ls /var/lib/metastore-backups").endswith("day")


def test_a_node_continues_when_its_disk_has_space_again(site: OperatedCluster) -> None:
    for name in "abc":  # the status warns of a follower whose disk is smaller than the leader's
        site.check(name, "mount -t tmpfs -o size=96m,mode=755 none /var/lib")
    site.set_up()
    site.run("b", "head --bytes=96M /dev/zero > /var/lib/old-logs")
    site.wait_for("node 2 is missing", before=f"metastore put large {'x' * 100_000}")
    play("full-disk.md", site)


def test_the_status_names_the_node_with_a_slow_disk(cluster: OperatedCluster) -> None:
    faulty = f"ExecStart={shlex.join(FAULTY_NODE)} stall@sync:0 --"
    cluster.check("b", f"sed -i 's|^ExecStart=.* serve|{faulty}|' /{UNITS}/metastore.service")
    cluster.check("b", "systemctl restart metastore")
    cluster.wait_for("needs attention: node 2: slow syncs", before="metastore put key value")
    play("slow-disk.md", cluster)

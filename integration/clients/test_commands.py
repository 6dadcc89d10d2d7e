"""The output and exit codes of the commands with three real nodes."""

import subprocess
import sys
from collections.abc import Callable

import pytest

from integration.support.node_processes import NodeProcesses

WAIT_S = 60.0
type Shell = Callable[..., subprocess.CompletedProcess[str]]


def command(cluster: NodeProcesses, *arguments: str) -> list[str]:
    python = [sys.executable, "-m", "metastore.cli.main", "--timeout", "20"]
    return [*python, "--endpoints", ",".join(cluster.endpoints), *arguments]


@pytest.fixture
def shell(cluster: NodeProcesses) -> Shell:
    """Runs a command to its end."""

    def run(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command(cluster, *arguments),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
        )

    return run


def revision_of(done: subprocess.CompletedProcess[str]) -> int:
    return int(done.stdout.split()[1])


@pytest.mark.long
def test_commands_can_read_old_revisions_until_they_are_compacted(shell: Shell) -> None:
    first = revision_of(shell("put", "jobs/1", "waiting"))
    assert shell("put", "jobs/1", "running", "--prev").stdout.splitlines()[1] == "jobs/1\twaiting"
    shell("put", "jobs/2", "waiting")
    assert shell("get", "jobs/1", "--rev", str(first)).stdout == "waiting\n"
    newest = ("get", "jobs/", "--prefix", "--sort-by", "mod", "--order", "descend", "--limit", "1")
    assert shell(*newest).stdout == "jobs/2\twaiting\n"
    assert shell("get", "jobs/", "--prefix", "--count-only").stdout == "2\n"
    assert shell("compact", str(first + 1), "--physical").stdout == f"compacted {first + 1}\n"
    gone = shell("get", "jobs/1", "--rev", str(first))
    assert (gone.returncode, "has been compacted" in gone.stderr) == (1, True)
    missed = shell("watch", "jobs/1", "--rev", str(first))
    assert (missed.returncode, f"oldest revision is {first + 1}" in missed.stderr) == (1, True)
    assert shell("del", "jobs/", "--prefix", "--prev").stdout == (
        "deleted 2\njobs/1\trunning\njobs/2\twaiting\n"
    )


@pytest.mark.long
def test_commands_run_transactions_manage_leases_and_compare_the_hashes_of_nodes(
    shell: Shell,
) -> None:
    take = (
        "txn",
        "--if",
        "create owner = 0",
        "--then",
        "put owner 'host a'",
        "--else",
        "get owner",
    )
    assert shell(*take).stdout.startswith("succeeded\nrevision ")
    again = shell(*take)
    assert (again.returncode, again.stdout) == (1, "failed\nowner\thost a\n")
    script = "if value owner = 'host a'\nif version owner > 0\nthen del owner\n"
    assert shell("txn", stdin=script).stdout == "succeeded\ndeleted 1\n"

    lease = shell("lease", "grant", "60").stdout.strip()
    shell("put", "worker", "up", "--lease", lease)
    assert shell("lease", "list").stdout == f"{lease}\n"
    assert shell("lease", "ttl", lease, "--keys").stdout.splitlines()[1] == "worker"
    assert shell("lease", "keep-alive", lease, "--once").stdout == f"{lease} 60\n"
    assert shell("txn", "--if", f"lease worker = {lease}", "--then", "get worker").returncode == 0
    assert shell("lease", "revoke", lease).stdout == f"revoked {lease}\n"
    assert shell("get", "worker").returncode == 1
    assert shell("lease", "ttl", lease).returncode == 1

    compared = shell("check", "--hash")
    assert (compared.returncode, "all 3 nodes agree" in compared.stdout) == (0, True)

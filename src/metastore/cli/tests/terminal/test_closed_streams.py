"""Commands whose standard streams are closed, or whose output is no longer read: they print no
traceback, and the exit code says what happened."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.extended  # starts processes


def run(cluster: Any, redirection: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs the command in a shell that closes streams, for example with `>&-`."""
    command = [sys.executable, "-m", "metastore.cli.main"]
    command += ["--endpoints", cluster.leader.address, *arguments]
    return subprocess.run(
        ["sh", "-c", f'exec "$@" {redirection}', "sh", *command],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_commands_succeed_with_a_closed_standard_output(cluster: Any) -> None:
    done = run(cluster, ">&- 2>&-", "put", "a", "b")
    assert done.returncode == 0
    done = run(cluster, ">&-", "get", "a")
    assert (done.returncode, done.stderr) == (0, "")


def test_put_stores_nothing_if_the_standard_input_is_closed(cluster: Any) -> None:
    done = run(cluster, "<&-", "put", "a", "-")
    assert (done.returncode, done.stdout) == (74, "")
    assert done.stderr == "metastore: cannot read or write: standard input is closed\n"
    assert run(cluster, "2>&-", "get", "a").returncode == 1


def test_a_partial_write_to_an_unbuffered_output_is_an_error(cluster: Any, tmp_path: Path) -> None:
    assert run(cluster, "", "put", "a", "x" * 5000).returncode == 0
    # Without -B, the limit on the file size could also truncate Python's bytecode files.
    command = [sys.executable, "-u", "-B", "-m", "metastore.cli.main"]
    command += ["--endpoints", cluster.leader.address, "dump"]
    limited = ["sh", "-c", 'ulimit -f 1; exec "$@" > dump', "sh", *command]
    done = subprocess.run(limited, cwd=tmp_path, capture_output=True, timeout=60, check=False)
    assert done.returncode == 74


def test_a_secret_to_a_closed_standard_output_is_refused(cluster: Any) -> None:
    done = run(cluster, ">&-", "secret", "create", "-")
    assert done.returncode == 2
    assert "standard output is closed" in done.stderr


@pytest.mark.parametrize(
    "arguments", [("--help",), ("put", "--help"), ("no-such-command",), ("status",)]
)
def test_a_command_exits_silently_with_141_if_its_output_pipe_is_closed(
    cluster: Any, arguments: tuple[str, ...]
) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    command = [sys.executable, "-m", "metastore.cli.main"]
    command += ["--endpoints", cluster.leader.address, *arguments]
    stderr = writing if arguments == ("no-such-command",) else subprocess.PIPE
    done = subprocess.run(command, stdout=writing, stderr=stderr, timeout=60, check=False)
    os.close(writing)
    assert (done.returncode, done.stderr or b"") == (141, b"")

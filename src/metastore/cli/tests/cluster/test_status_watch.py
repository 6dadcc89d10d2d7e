"""`metastore status --watch`: in a terminal, in a pipe, and as JSON lines."""

import json
import os
import pty
import signal
import subprocess
import sys
import time
from typing import Any

import pytest

from metastore.client.cluster.status_client import STATUS_TIMEOUT_S

WAIT_S = 20.0


def command(cluster: Any, *arguments: str) -> list[str]:
    python = [sys.executable, "-m", "metastore.cli.main"]
    endpoints = ["--endpoints", cluster.leader.address]
    return [*python, *endpoints, "status", "--watch", "--interval", "0.1", *arguments]


@pytest.mark.extended
def test_each_update_is_one_block_and_ctrl_c_ends_the_command(cluster: Any) -> None:
    process = subprocess.Popen(command(cluster), stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    with process:
        assert process.stdout is not None
        blocks = [[process.stdout.readline() for _ in range(5)] for _ in range(2)]
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_S) == 0
        assert process.stderr is not None
        assert process.stderr.read() == b""
    for time_line, head, row, verdict, empty in blocks:
        assert time_line.endswith(b" UTC\n")
        assert head.startswith(b"node ")
        assert b" leader " in row
        assert verdict.startswith(b"healthy: ")
        assert empty == b"\n"


@pytest.mark.extended
def test_updates_are_json_lines_until_the_reader_has_gone(make_cluster: Any) -> None:
    cluster = make_cluster(2)
    process = subprocess.Popen(command(cluster, "-o", "json"), stdout=subprocess.PIPE)
    with process:
        assert process.stdout is not None
        first = json.loads(process.stdout.readline())
        assert (first["health"], sorted(first["nodes"])) == ("healthy", ["1", "2"])
        cluster[2].stop()
        deadline = time.monotonic() + WAIT_S
        while json.loads(process.stdout.readline())["health"] != "degraded":
            assert time.monotonic() < deadline
        process.stdout.close()
        assert process.wait(WAIT_S) == 141


@pytest.mark.extended
def test_a_terminal_shows_the_newest_status_and_ctrl_c_restores_the_cursor(cluster: Any) -> None:
    terminal, inner = pty.openpty()
    environment = os.environ | {"TERM": "xterm", "COLUMNS": "200"}
    process = subprocess.Popen(command(cluster), stdout=inner, stderr=inner, env=environment)
    os.close(inner)
    shown = b""
    while shown.count(b"healthy: ") < 2:
        shown += os.read(terminal, 1 << 16)
    process.send_signal(signal.SIGINT)
    try:
        while piece := os.read(terminal, 1 << 16):
            shown += piece
    except OSError:  # the process has closed the terminal
        pass
    assert process.wait(WAIT_S + STATUS_TIMEOUT_S) == 0
    os.close(terminal)
    assert b"\x1b[1A" in shown  # the second status replaces the first one
    assert shown.endswith(b"\x1b[?25h")  # the cursor is visible again
    assert b"Traceback" not in shown

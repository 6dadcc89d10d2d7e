"""The way of a new user, on a clean environment: install, cluster, dashboard, failover, program."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from integration import ROOT
from integration.support.browser import CHROMIUM, running_browser

LIMIT_S = 180
WAIT_MS = 30_000


class Shell:
    """Runs commands in a folder, with the programs of a virtual environment first on the PATH."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        path = f"{folder / 'venv' / 'bin'}:{os.environ['PATH']}"
        for_pip = {
            name: value
            for name, value in os.environ.items()
            if name.startswith(("PIP_", "SSL_")) or name.upper().endswith(("_PROXY", "_CA_BUNDLE"))
        }
        self.environment = {"PATH": path, "HOME": str(folder)} | for_pip

    def run(self, *command: str) -> str:
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    @contextmanager
    def running(self, *command: str) -> Iterator[subprocess.Popen[str]]:
        process = subprocess.Popen(
            command, cwd=self.folder, env=self.environment, stderr=subprocess.PIPE, text=True
        )
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(30)


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
def test_a_new_user_sees_a_failover_and_runs_a_program_within_three_minutes(
    tmp_path: Path,
) -> None:
    shell, began_s = Shell(tmp_path), time.monotonic()
    shell.run("git", "clone", "-q", str(ROOT), "metastore")
    shell.run(sys.executable, "-m", "venv", "venv")
    shell.run("pip", "install", "-q", "./metastore[etcd]")
    printed = shell.run("metastore", "local", "--data-dir", "cluster", "--etcd", "--detach")
    try:
        watch_a_failover(shell, re.search(r"http://\S+/dashboard/", printed))
        shell.run("cp", "-r", "metastore/examples/service", "shop")
        run_the_service(shell)
    finally:
        shell.run("metastore", "local", "--data-dir", "cluster", "--stop")
    took_s = time.monotonic() - began_s
    assert took_s < LIMIT_S, f"a new user needs {took_s:.0f} s"


def watch_a_failover(shell: Shell, address: re.Match[str] | None) -> None:
    assert address is not None, "`metastore local` does not print the address of the dashboard"
    with running_browser() as browser:
        page = browser.new_page()
        page.goto(address[0])
        headline = page.locator("#headline")
        headline.filter(has_text="All 3 nodes are up.").wait_for(timeout=WAIT_MS)
        nodes = json.loads((shell.folder / "cluster" / "cluster.json").read_text())["nodes"]
        leader = int(re.findall(r"Node (\d) is the leader", headline.inner_text())[0])
        os.kill(next(node["pid"] for node in nodes if node["node_id"] == leader), signal.SIGKILL)
        headline.filter(has_text="has taken over").wait_for(timeout=WAIT_MS)
    shell.run("metastore", "local", "--data-dir", "cluster", "--start", str(leader))


def run_the_service(shell: Shell) -> None:
    endpoints = [
        node["address"]
        for node in json.loads((shell.folder / "cluster" / "cluster.json").read_text())["nodes"]
    ]
    shell.environment["METASTORE_URL"] = "metastore://" + ",".join(endpoints)
    with (
        shell.running("python", "shop/service.py", "ann") as ann,
        shell.running("python", "shop/service.py", "bob") as bob,
    ):
        for process, name in ((ann, "ann"), (bob, "bob")):
            assert process.stderr is not None
            assert any(f"{name} does task" in line for line in process.stderr)

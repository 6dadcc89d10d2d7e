"""A script that is told to stop leaves none of its processes running."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from integration import ROOT
from metastore.cli.process_tree import stop_tree, tree_of
from metastore.testing.waiting import WAIT_S, eventually

type Start = Callable[..., subprocess.Popen[str]]

# A server in a session of its own, with a worker that outlives it.
PROGRAM = """
import multiprocessing, signal, subprocess
from support import stopping

def serve():
    command = ["sh", "-c", "sleep 600 & echo; wait"]
    server = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
    server.stdout.readline()
    return server

stopping.CLEANUP_S = {cleanup_s}
with stopping.on_signals():
{block}
"""


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    started = []

    def start(*arguments: str) -> subprocess.Popen[str]:
        python = dict.fromkeys(("METASTORE_PYTHON", "METASTORE_PYTHON_ENTERED"), sys.executable)
        process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=ROOT / "scripts",
            env=os.environ | python | {"TMPDIR": str(tmp_path)},
            stdout=subprocess.PIPE,
            text=True,
            preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),  # even under nohup
        )
        started.append(process)
        return process

    yield start
    for process in started:
        if process.poll() is None:
            stop_tree(tree_of(process.pid), 0)
        process.stdout.close()
        process.wait()


def program(block: str, cleanup_s: float = 600) -> str:
    return PROGRAM.format(block=block.strip("\n"), cleanup_s=cleanup_s)


def assert_all_end(script: subprocess.Popen[str], number: signal.Signals) -> None:
    tree = tree_of(script.pid)
    try:
        script.send_signal(number)
        code = script.wait(WAIT_S)
        assert [one for one in tree if tree_of(one.pid)] == []
        assert code == 128 + number
    finally:
        stop_tree(tree, 0)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_runs_the_cleanup_and_ends_the_orphans_that_it_leaves(
    start: Start, number: signal.Signals
) -> None:
    block = f"""
    server = serve()
    try:
        print("ready", flush=True)
        server.wait()
    finally:
        server.kill()
        signal.raise_signal({number})  # a repeated signal
        print("cleaned up")
    """
    script = start("-c", program(block))
    assert script.stdout.readline() == "ready\n"
    assert_all_end(script, number)
    assert script.stdout.read() == "cleaned up\n"


def test_a_cleanup_that_waits_for_a_process_does_not_hang(start: Start) -> None:
    block = """
    server = serve()
    try:
        print("ready", flush=True)
        server.wait()
    finally:
        server.wait()
    """
    script = start("-c", program(block, cleanup_s=0.05))
    assert script.stdout.readline() == "ready\n"
    assert_all_end(script, signal.SIGTERM)


def test_a_forked_worker_dies_of_sigterm(start: Start) -> None:
    block = """
    fork = multiprocessing.get_context("fork")
    worker = fork.Process(target=signal.raise_signal, args=[signal.SIGTERM])
    worker.start()
    worker.join()
    print(worker.exitcode)
    """
    assert start("-c", program(block)).stdout.read() == f"{-signal.SIGTERM}\n"


def test_sigterm_ends_the_servers_of_a_benchmark_and_deletes_their_data(
    start: Start, tmp_path: Path
) -> None:
    script = start("bench", "failover", "--systems", "memory")

    def has_servers() -> bool:
        assert script.poll() is None
        return len(list(tmp_path.glob("metastore-bench-*/*/identity*"))) == 3

    eventually("three servers", has_servers)
    assert_all_end(script, signal.SIGTERM)
    assert not list(tmp_path.glob("metastore-bench-*"))


@pytest.mark.parametrize(
    "name",
    ["bench", "check", "docs", "faults", "fuzz", "mutate", "run_tests.py", "simulate", "soak"],
)
def test_each_script_with_processes_stops_them(name: str) -> None:
    assert "with stopping.on_signals():" in (ROOT / "scripts" / name).read_text("utf-8")

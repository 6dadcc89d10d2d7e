#!/usr/bin/env python3
"""Measures what a program gets from `metastore.open`, and prints the medians. Takes two minutes."""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import environment

RUNS_COUNT = 11
IDLE_S = 60
OPEN = """
import sys, time
started = time.monotonic()
import metastore
metastore.open
imported = time.monotonic()
store = metastore.open(sys.argv[1])
opened = time.monotonic()
store.put("key", "value")
print(imported - started, opened - imported, time.monotonic() - imported)
"""
HOLD = """
import sys, metastore
with metastore.open(sys.argv[1]).lock("job"):
    print(flush=True)
    sys.stdin.read()
"""


def measure_open(what: str, folders: list[Path], *, stops: bool) -> None:
    from metastore.cli.folder import stop_node

    rows = []
    for folder in folders:
        printed = subprocess.check_output([sys.executable, "-c", OPEN, folder])
        rows.append([float(word) * 1000 for word in printed.split()])
        if stops:
            stop_node(folder)
    imports, opens, writes = map(statistics.median, zip(*rows, strict=True))
    print(f"{what}: {opens:.0f} ms; with a put {writes:.0f} ms; the import before {imports:.0f} ms")


def measure_kill(folder: Path) -> None:
    import metastore

    times = []
    with metastore.open(folder) as store:
        for _ in range(RUNS_COUNT):
            command, pipe = [sys.executable, "-c", HOLD, str(folder)], subprocess.PIPE
            with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
                holder.stdout and holder.stdout.readline()
                started = time.monotonic()
                holder.kill()
                with store.lock("job"):
                    times.append(time.monotonic() - started)
    print(f"kill -9 of a holder to the next holder: {statistics.median(times) * 1000:.0f} ms")


def measure_idle(folder: Path) -> None:
    import psutil

    node = psutil.Process(int((folder / "node" / "lock").read_text()))
    before_s = sum(node.cpu_times()[:2])
    time.sleep(IDLE_S)
    share = (sum(node.cpu_times()[:2]) - before_s) / IDLE_S
    print(f"the idle node after these: {node.memory_info().rss / 1e6:.0f} MB, {share:.2%} of a CPU")


def main() -> None:
    environment.enter()
    import metastore
    from metastore.cli.folder import stop_node

    with tempfile.TemporaryDirectory() as name:
        folders = [Path(name, str(number)) for number in range(RUNS_COUNT)]
        measure_open("the first open", folders, stops=True)
        with metastore.open(folders[0]):
            measure_open("a later open", [folders[0]] * RUNS_COUNT, stops=False)
            measure_kill(folders[0])
            measure_idle(folders[0])
        stop_node(folders[0])


if __name__ == "__main__":
    main()

"""Measures what one request costs each node: CPU time, thread switches and system calls.

Other processes on the machine change the speed of a cluster, but hardly these numbers. The system
calls are counted in a run of their own, because strace slows the node down.
"""

import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence

import psutil
from benchmark import load
from benchmark.contenders import MetaStore, Row, settle

ROWS = (
    Row("put, 1 client", "put", 1, 1),
    Row("get, 1 client", "get", 1, 1),
    Row("put, 64 clients", "put", 64, 1),
    Row("get, 64 clients", "get", 64, 1),
)
ATTACH_S = 1.0  # until strace counts the calls of all threads
TOP = 6  # names of system calls to print


class _Usage:
    """The CPU time in microseconds and the voluntary thread switches of one process so far."""

    def __init__(self, pid: int) -> None:
        process = psutil.Process(pid)
        times = process.cpu_times()
        self.cpu_us = (times.user + times.system) * 1e6
        # Linux counts the switches of each thread, and macOS those of the process.
        ids = [thread.id for thread in process.threads()] if psutil.LINUX else [pid]
        self.switches = sum(psutil.Process(id_).num_ctx_switches().voluntary for id_ in ids)


def run(engine: str, seconds: float) -> int:
    """Prints the costs of the rows. Returns the exit code."""
    with MetaStore(engine) as cluster:
        cluster.fill(load.KEYS)
        for row in ROWS:
            _measure(cluster, row, seconds)
    return 0


def _measure(cluster: MetaStore, row: Row, seconds: float) -> None:
    settle()
    pids = [process.pid for process in cluster.processes.values()]
    leader = pids[cluster.leader()]
    before = [_Usage(pid) for pid in pids]
    rate = cluster.measure(row, seconds) or 0.0
    after = [_Usage(pid) for pid in pids]
    print(f"\n{row.name}: {rate:,.0f}/s; for one request:")
    requests = rate * seconds
    for pid, old, new in zip(pids, before, after, strict=True):
        calls = _system_calls(cluster, row, pid, seconds)
        print(
            f"  {'leader  ' if pid == leader else 'follower'} "
            f"{(new.cpu_us - old.cpu_us) / requests:7,.0f} us of CPU time, "
            f"{(new.switches - old.switches) / requests:5.1f} thread switches, {calls}",
            flush=True,
        )


def _system_calls(cluster: MetaStore, row: Row, pid: int, seconds: float) -> str:
    """Returns the number of system calls for one request, and the most frequent ones."""
    with tempfile.NamedTemporaryFile("r", prefix="metastore-strace-") as output:
        command = ["strace", "-c", "-f", "-p", str(pid), "-o", output.name]
        try:
            tracer = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        except FileNotFoundError:
            return "system calls unknown (strace is not installed)"
        time.sleep(ATTACH_S)
        requests = (cluster.measure(row, seconds) or 0.0) * seconds
        tracer.send_signal(signal.SIGINT)
        tracer.wait()
        counts = _counts(output.read().splitlines())
    most = sorted(counts, key=counts.__getitem__, reverse=True)[:TOP]
    names = ", ".join(f"{name} {counts[name] / requests:.1f}" for name in most)
    return f"{sum(counts.values()) / requests:5.1f} system calls ({names})"


def _counts(lines: Sequence[str]) -> dict[str, int]:
    """Returns the number of calls by name, from the table of `strace -c`."""
    rows = [line.split() for line in lines if re.match(r"\s*\d", line)]
    return {row[-1]: int(row[3]) for row in rows if row[-1] != "total"}

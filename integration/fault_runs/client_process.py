"""One client process with several workers and two watchers.

The parent process stops it through a pipe. The client process writes its history to files while it
runs. At the end it writes a summary with counts and findings.
"""

import json
import logging
import os
import signal
import threading
from collections.abc import Callable
from multiprocessing.connection import Connection
from pathlib import Path

from integration.fault_runs.recipe_users import (
    Leases,
    LockHolder,
    MachineUser,
    Member,
    NumberTaker,
    Planner,
    QueueWorker,
    wait_for_progress,
)
from integration.fault_runs.workers import (
    Plan,
    PutCounter,
    Registers,
    RoundLog,
    Shared,
    Watcher,
    Worker,
)
from metastore import Client

KINDS: tuple[tuple[str, type[Worker]], ...] = (
    ("a", Registers),
    ("b", Registers),
    ("c", Registers),
    ("count", PutCounter),
    ("lease", Leases),
    ("lock", LockHolder),
    ("planner", Planner),
    ("messages", QueueWorker),
    ("machine", MachineUser),
    ("numbers", NumberTaker),
    ("member", Member),
)
WATCHERS_EACH = 2  # one connected to any node, one pinned to a single node
STOP_LOAD, STOP = "stop the load", "stop"
JOIN_S = 30.0  # much longer than any request may take


def main(plan: Plan, orders: Connection) -> None:
    """Runs the client process. Answers each order from the pipe with True after carrying it out."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent process decides when to stop
    logging.basicConfig(filename=plan.folder / f"{plan.name}.log", format="%(asctime)s %(message)s")
    shared = Shared(plan, RoundLog(plan.history, plan.name, len(KINDS)))
    clients = [Client(plan.endpoints) for _ in range(2)]
    pinned = Client(plan.endpoints[os.getpid() % plan.node_count], is_pinned=True)
    watchers = [
        Watcher(shared, client, f"watch-{number}")
        for number, client in enumerate((clients[0], pinned))
    ]
    threads = [threading.Thread(target=watcher.run, daemon=True) for watcher in watchers]
    workers = [kind(shared, clients[number % 2], name) for number, (name, kind) in enumerate(KINDS)]
    for thread in (*threads, *workers):
        thread.start()
    orders.send(True)
    _wait_for(orders, STOP_LOAD, lambda: _stop_load(shared, workers))
    _wait_for(orders, STOP, lambda: _stop_watching(shared, watchers, threads))
    for client in (*clients, pinned):
        client.close()
    _write_summary(shared)


def _wait_for(orders: Connection, order: str, act: Callable[[], None]) -> None:
    try:
        reported = orders.recv()
    except EOFError:  # the parent process has exited
        os._exit(1)
    if reported != order:
        raise ValueError(f"{reported!r} instead of {order!r}")
    act()
    orders.send(True)


def _stop_load(shared: Shared, workers: list[Worker]) -> None:
    shared.problems.extend(wait_for_progress(shared.counts))
    shared.stopping.set()
    for worker in workers:
        worker.join(JOIN_S)
        if worker.is_alive():
            shared.problems.append(f"a request of {worker.name} never ended")


def _stop_watching(
    shared: Shared, watchers: list[Watcher], threads: list[threading.Thread]
) -> None:
    for watcher, thread in zip(watchers, threads, strict=True):
        watcher.finish()
        thread.join(JOIN_S)
        watcher.write_late()
        if thread.is_alive():
            shared.problems.append(f"{watcher.name} never ended")


def _write_summary(shared: Shared) -> None:
    summary = {
        "problems": shared.problems,
        "operations": [[*key, count] for key, count in sorted(shared.log.counts.items())],
        "counts": dict(shared.counts),
        "longest_request_s": shared.longest_s,
    }
    path: Path = shared.plan.folder / f"{shared.plan.name}.summary.json"
    path.write_text(json.dumps(summary, indent=1))

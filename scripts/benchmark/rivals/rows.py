"""Measures our queue beside the task queues that a Python user would pick instead.

All servers run at the same time. In each round, the libraries take turns.
"""

import json
import statistics
import subprocess
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple

from benchmark.comparison import Samples
from benchmark.contenders import MetaStore
from benchmark.programs import systems
from benchmark.rivals import libraries
from benchmark.servers import WAIT_S

SCRIPTS = Path(__file__).parents[2]
TASKS_PER_S = 2000  # the backlog, for each second of the option --seconds
KEYS = 100
TASK_WAIT_S = 0.005
PINGS, PING_PAUSE_S = 60, 0.023
START_S = 2.0  # until a new worker is idle

SEND = "send one by one, per second"
BACKLOG = "empty a backlog, per second"
ORDERED = f"the same in order, with {KEYS} keys, per second"
WAITING = f"a backlog of tasks that wait {TASK_WAIT_S * 1000:g} ms, per second"
DELAY = "delay from the send to the function, ms"
ROWS = (SEND, BACKLOG, ORDERED, WAITING, DELAY)


class Peer(NamedTuple):
    name: str
    module: str
    servers: tuple[str, ...]  # the names of its systems
    library: type[libraries.Library]
    replicates: str = "no"
    python: str = sys.executable


PEERS = (
    Peer("MetaStore, folder", "metastore", ("folder",), libraries.Ours),
    Peer("the same with asyncio", "metastore", ("folder",), libraries.OursAsync),
    Peer("the same with RocksDB", "metastore", ("second folder",), libraries.OursOnRocksDB),
    Peer("the same from an outbox", "metastore", ("folder", "Postgres"), libraries.OursWithOutbox),
    Peer("MetaStore, three nodes", "metastore", ("memory",), libraries.Ours, "yes"),
    Peer("procrastinate", "procrastinate", ("Postgres",), libraries.Procrastinate),
    Peer("pgqueuer", "pgqueuer", ("Postgres",), libraries.PgQueuer),
    Peer("dramatiq on Redis", "dramatiq", ("syncing Redis",), libraries.Dramatiq),
    Peer("huey on SQLite", "huey", ("folder",), libraries.Huey),  # beside the folder
)


class Queue:
    """A new queue of a peer, and the programs that use it."""

    def __init__(self, peer: Peer, addresses: Sequence[str]) -> None:
        self._peer, self._addresses, self._name = peer, addresses, f"q{uuid.uuid4().hex}"

    @contextmanager
    def running(self, *arguments: object) -> Iterator[subprocess.Popen[str]]:
        given = (self._peer.library.__name__, self._addresses, self._name, *arguments)
        # procrastinate warns about an application in the main module.
        command = [self._peer.python, "-c", f"from {libraries.__name__} import main; main{given}"]
        with subprocess.Popen(command, cwd=SCRIPTS, stdout=subprocess.PIPE, text=True) as program:
            try:
                yield program
            finally:
                program.kill()

    def result(self, program: subprocess.Popen[str]) -> Any:
        output, _ = program.communicate(timeout=WAIT_S)
        if program.returncode:
            raise RuntimeError(f"a program with {self._peer.name} has failed")
        return output and json.loads(output)

    def run(self, *arguments: object) -> Any:
        with self.running(*arguments) as program:
            return self.result(program)


def _rates(queue: Queue, count: int, keys: int = 0, wait_s: float = 0) -> tuple[float, float]:
    """Returns the rates at which a backlog is sent and emptied."""
    sent_per_s = queue.run("send", count, keys, 0)
    times = queue.run("work", count, wait_s)[count // 10 :]  # without the first connections
    return sent_per_s, (len(times) - 1) / (times[-1][0] - times[0][0])


def _delay_ms(queue: Queue) -> float:
    with queue.running("work", PINGS) as worker:
        time.sleep(START_S)
        queue.run("send", PINGS, 0, PING_PAUSE_S)
        return 1000 * statistics.median(at - sent_at for at, sent_at in queue.result(worker))


def _round(peer: Peer, addresses: Sequence[str], count: int) -> dict[str, float]:
    found = dict(zip((SEND, BACKLOG), _rates(Queue(peer, addresses), count), strict=True))
    if peer.library.KEEPS_ORDER:
        found[ORDERED] = _rates(Queue(peer, addresses), count, keys=KEYS)[1]
    found[WAITING] = _rates(Queue(peer, addresses), count, wait_s=TASK_WAIT_S)[1]
    return found | {DELAY: _delay_ms(Queue(peer, addresses))}


def measure(rounds: int, seconds: float, only: str) -> dict[str, Any]:
    """Measures the peers whose name contains `only`, and prints the rows. Returns the samples of
    each peer by row, the versions, and a sentence for each peer that is not installed."""
    samples: dict[str, Samples] = {row: defaultdict(list) for row in ROWS}
    with ExitStack() as stack:
        running, skipped = _start(stack, [peer for peer in PEERS if only in peer.name])
        for number in range(rounds):
            print(f"round {number + 1} of {rounds}", flush=True)
            for peer, addresses in running.items():
                count = max(100, round(TASKS_PER_S * seconds))
                for row, figure in _round(peer, addresses, count).items():
                    samples[row][peer.name].append(figure)
    for row, found in samples.items():
        print(row)
        for name, values in found.items():
            spread = f"{min(values):,.1f} to {max(values):,.1f}"
            print(f"    {name:32} {statistics.median(values):10,.1f}   ({spread})")
    versions = [
        f"{one.module} {version(one.module)}" for one in running if one.module != "metastore"
    ]
    return {"rows": samples, "versions": versions, "skipped": skipped}


def _start(stack: ExitStack, peers: Sequence[Peer]) -> tuple[dict[Peer, list[str]], list[str]]:
    folders = systems.Folder(), systems.Folder("second folder")
    every = (*folders, MetaStore("memory"), systems.Postgres(), systems.SyncingRedis())
    by_name = {one.name: one for one in every}
    running, skipped = {}, []
    for peer in peers:
        needed = [by_name[name] for name in peer.servers]
        if missing := ", ".join(one.missing for one in needed if one.missing):
            skipped.append(f"{peer.name} is not installed ({missing}), and was skipped.")
            print(f"note: {skipped[-1]}", flush=True)
            continue
        for servers in needed:
            if not servers.addresses:
                servers.has_own_sessions = True
                stack.enter_context(servers)
        running[peer] = [address for servers in needed for address in servers.addresses]
        Queue(peer, running[peer]).run("prepare")
    return running, skipped

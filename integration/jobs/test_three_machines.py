"""Three machines with three workers each run one job, while workers, nodes and links fail.

Each round begins in the middle of a run, applies its faults, and ends when all workers are
candidates again. job_history.py checks what the workers have recorded.
"""

import math
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import IO, NamedTuple

import psutil
import pytest

from integration.jobs.job_history import TTL_S, History, Outage, Run
from integration.support.hardware import machines
from integration.support.hardware.machines import Machine
from integration.support.hardware.network import Network
from integration.support.opened_folders import kill_nodes_below, node_of, nodes_below
from metastore.testing.waiting import eventually
from metastore.transport.encryption.secret import file_content, new_secret

pytestmark = pytest.mark.skipif(bool(machines.why_not()), reason=machines.why_not())

SEED = int(os.environ.get("METASTORE_JOBS_SEED", "1"))
HOSTS = {"app1": 1, "app2": 2, "app3": 3}
WORKERS = 9  # worker number n runs on the host n % 3 + 1
LIMIT_S = 60
KINDS = ("kill", "stop", "pause", "kill node", "isolate")
# The function ignores `tick.stop`, as the worst case. The program ends with its input, and
# confirms each line of it as soon as the store lists the process for the job.
WORKER = f"""
import contextlib, os, sys, time, metastore

def note(*words):
    with open("../notes", "a") as file:
        file.write(" ".join(map(str, (os.getpid(), time.monotonic(), *words))) + "\\n")

def work(tick):
    note("began", tick.fencing_token, tick.time.timestamp(), tick.attempt)
    time.sleep(0.12)
    note("ended", tick.fencing_token)

def is_candidate():
    with contextlib.suppress(metastore.Unavailable):
        listed = [one for job in store.activity().jobs for one in (job.leader, *job.waiters) if one]
        return os.getpid() in [one.pid for one in listed]

store = metastore.open("data")
store.every(0.2, work, ttl_s={TTL_S})
for line in sys.stdin:
    while not is_candidate():
        time.sleep(0.1)
    note("ready", line.strip())
"""


class Fault(NamedTuple):
    kind: str
    offset: int = 0  # from the worker that runs the job to the one that is hit, with its machine
    then_s: float | None = None  # until the next fault or the repair; None waits for the next run


def schedule(seed: int, mixed_count: int) -> list[list[Fault]]:
    """Returns a round for each kind of fault alone, and rounds with several faults."""
    rng = random.Random(seed)

    def draw() -> Fault:
        offset = rng.choice((0, rng.randrange(WORKERS)))
        then_s = rng.choice((0, rng.uniform(0, 1), rng.uniform(0, TTL_S + 2)))
        return Fault(rng.choice((*KINDS, "cut")), offset, round(then_s, 2))

    alone = [[Fault(kind)] for kind in rng.sample(KINDS, len(KINDS))]
    return alone + [[draw() for _ in range(rng.randint(2, 4))] for _ in range(mixed_count)]


class Deployment:
    """The machines and their workers. `stack` ends all of them."""

    def __init__(self, root: Path, stack: ExitStack) -> None:
        self._root, self._stack = root, stack
        (root / "notes").touch()
        (root / "secret").touch(0o600)
        (root / "secret").write_bytes(file_content([new_secret()]))
        self._network = stack.enter_context(Network(len(HOSTS)))
        self._machines = [
            stack.enter_context(closing(Machine(name, HOSTS, self._network, root / name)))
            for name in HOSTS
        ]
        stack.callback(kill_nodes_below, root)
        self._errors = stack.enter_context((root / "errors").open("a"))
        self._kills: dict[int, float] = {}
        self._outages: list[Outage] = []
        self._workers = [self._start(number) for number in range(WORKERS)]
        self._wait_until_whole()

    def _start(self, number: int) -> subprocess.Popen[bytes]:
        variables = {
            "PATH": os.environ["PATH"],
            "METASTORE_MEMBERS": ",".join(HOSTS),
            "METASTORE_SECRET_FILE": str(self._root / "secret"),
        }
        command = [*self._machines[number % 3].command(), sys.executable, "-c", WORKER]
        worker = subprocess.Popen(
            command, env=variables, stdin=subprocess.PIPE, stderr=self._errors, bufsize=0
        )
        self._stack.enter_context(worker)
        self._stack.callback(worker.kill)
        return worker

    def _notes(self, kind: str) -> Iterator[list[float]]:
        for line in (self._root / "notes").read_text().split("\n")[:-1]:
            words = line.split()
            if words.pop(2) == kind:
                yield list(map(float, words))

    def history(self) -> History:
        begun = list(self._notes("began"))
        ends = {(worker, token): at for worker, at, token in self._notes("ended")}
        runs = [
            Run(
                int(token), int(worker), tick, int(attempt), at, ends.get((worker, token), math.inf)
            )
            for worker, at, token, tick, attempt in begun
        ]
        return History(runs, self._kills, self._outages)

    def _wait_for_run(self) -> Run:
        """Returns a run that begins after this call."""
        count = len(self.history().runs)
        return eventually("the job runs", lambda: self.history().runs[count:], LIMIT_S)[-1]

    def _wait_until_whole(self) -> None:
        mark = time.monotonic()
        for worker in self._workers:
            _input_of(worker).write(b"%r\n" % mark)

        def are_ready() -> bool:
            assert [worker.poll() for worker in self._workers] == [None] * WORKERS
            return sum(note[-1] == mark for note in self._notes("ready")) == WORKERS

        eventually("all workers are candidates", are_ready, LIMIT_S)
        for machine in self._machines:
            node_of(machine.folder)
        self._wait_for_run()

    def _freeze_runner(self) -> int:
        """Stops a worker in the middle of a run, and returns its number."""
        while True:
            run = self._wait_for_run()
            process = psutil.Process(run.worker)
            process.suspend()
            eventually("it stands", lambda one=process: one.status() == psutil.STATUS_STOPPED)
            if run.ended == math.inf and run in self.history().runs:
                return [worker.pid for worker in self._workers].index(run.worker)
            process.resume()

    def play(self, faults: list[Fault]) -> None:
        runner = self._freeze_runner()
        hits: list[tuple[str, int, float]] = []
        for fault in faults:
            number = (runner + fault.offset) % WORKERS
            hits.append((fault.kind, self._workers[number].pid, time.monotonic()))
            with (self._root / "notes").open("a") as notes:
                notes.write(f"{hits[-1][1]} {hits[-1][2]} fault {fault} app{number % 3 + 1}\n")
            self._apply(fault.kind, number)
            if len(hits) == 1 and (fault.kind, number) != ("pause", runner):
                self._workers[runner].send_signal(signal.SIGCONT)
            if fault.then_s is not None:
                time.sleep(fault.then_s)
            else:
                self._wait_for_run()
        present = [worker.pid for worker in self._workers]
        self._repair()
        self._outages += _outages_of(hits, present, time.monotonic())

    def _apply(self, kind: str, number: int) -> None:
        worker, host = self._workers[number], number % 3 + 1
        if kind == "kill":
            self._kills.setdefault(worker.pid, time.monotonic())
            worker.kill()
        elif kind == "stop":
            _input_of(worker).close()
        elif kind == "pause":
            worker.send_signal(signal.SIGSTOP)
        elif kind == "kill node":
            for node in nodes_below(self._machines[host - 1].folder):
                with suppress(psutil.NoSuchProcess):
                    node.kill()
        elif kind == "isolate":
            self._network.isolate(host)
        else:
            self._network.cut(host, host % 3 + 1)

    def _repair(self) -> None:
        self._network.heal()
        for worker in self._workers:
            worker.send_signal(signal.SIGCONT)
        for number, worker in enumerate(self._workers):
            if worker.pid in self._kills or _input_of(worker).closed:
                assert worker.wait(LIMIT_S) == 0 or worker.pid in self._kills
                self._workers[number] = self._start(number)
        self._wait_until_whole()

    def stop(self) -> None:
        """Ends the workers and the nodes as an operator does."""
        for worker in self._workers:
            _input_of(worker).close()
        assert [worker.wait(LIMIT_S) for worker in self._workers] == [0] * WORKERS
        stop = [sys.executable, "-m", "metastore.cli.main", "--dir", "data", "stop"]
        for machine in self._machines:
            subprocess.run([*machine.command(), *stop], check=True, timeout=LIMIT_S)
            machine.close()
        eventually("no process is left", lambda: not _processes_in(self._root))


def _input_of(worker: subprocess.Popen[bytes]) -> IO[bytes]:
    assert worker.stdin is not None
    return worker.stdin


def _outages_of(
    hits: list[tuple[str, int, float]], workers: list[int], ended: float
) -> Iterator[Outage]:
    stopped = [worker for kind, worker, _ in hits if kind == "stop"]
    for kind, worker, began in hits:
        if kind == "pause":
            yield Outage(worker, began, ended, is_pause=True)
        elif kind in ("isolate", "cut"):  # any worker can be using the node behind the link
            yield from (Outage(one, began, ended) for one in workers)
        elif kind == "kill node":  # only a worker that must exit cannot wait for the next leader
            yield from (Outage(one, began, ended) for one in stopped)


def _processes_in(root: Path) -> list[psutil.Process]:
    processes = psutil.process_iter(["cwd"])
    return [one for one in processes if Path(one.info["cwd"] or "/").is_relative_to(root)]


@pytest.fixture
def replay(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Adds a section to the report, which pytest shows after a failure."""
    command = f"METASTORE_JOBS_SEED={SEED} pytest '{request.node.nodeid}'"
    text = f"The same schedule again: {command}\nThe runs and the faults: {tmp_path / 'notes'}"
    request.node.add_report_section("setup", "replay", text)


@pytest.mark.usefixtures("replay")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mixed_count", [0, pytest.param(25, marks=pytest.mark.long)])
def test_runs_overlap_or_repeat_only_after_a_lost_lease(tmp_path: Path, mixed_count: int) -> None:
    with ExitStack() as stack:
        deployment = Deployment(tmp_path, stack)
        for faults in schedule(SEED, mixed_count):
            deployment.play(faults)
        deployment.stop()
    history = deployment.history()
    assert list(history.errors()) == []
    assert len(history.repeats()) >= 3, "the kill, pause and isolation must each repeat a run"
    assert history.overlaps(), "the pause must cause overlapping runs"
    for log in (tmp_path / "errors", *tmp_path.glob("*/data/node.log")):
        assert "Traceback" not in log.read_text(), log

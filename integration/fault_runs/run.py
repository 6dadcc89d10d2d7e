"""One run of the fault test: a cluster, its clients, the faults, and the final checks.

All files are in one folder, which is kept if there are findings. Called by scripts/faults and
test_faults.py.
"""

import json
import multiprocessing
import shlex
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.connection import Connection
from multiprocessing.context import SpawnProcess
from pathlib import Path

from integration.fault_runs import rounds
from integration.fault_runs.bad_programs import BadPrograms, check_programs
from integration.fault_runs.client_process import STOP, STOP_LOAD, WATCHERS_EACH
from integration.fault_runs.client_process import main as client_main
from integration.fault_runs.ending import (
    Report,
    Summaries,
    check_again,
    check_guarded,
    fill_in,
    final_state,
    guarded_count,
)
from integration.fault_runs.machines import Machines
from integration.fault_runs.monitor import Monitor
from integration.fault_runs.nemesis import Nemesis
from integration.fault_runs.recipe_users import check_recipes
from integration.fault_runs.schedule import storms
from integration.fault_runs.workers import Auditor, Plan
from metastore import Client
from metastore.testing.waiting import eventually

CLIENTS = ("client-1", "client-2")
ROUND_S = 5.0
AUDIT_AGE_S = 45.0
PACE_S = 0.05
STOP_S = 90.0  # for clients to finish their work
PROGRESS_INTERVAL_S = 10.0

type ShowProgress = Callable[[str], None]
_SPAWN = multiprocessing.get_context("spawn")


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """The parameters of a run. `pause_s_max` is the longest pause or partition in seconds."""

    folder: Path
    seconds: float
    engine: str = "memory"
    seed: int = 1
    nodes: int = 3
    pause_s_max: float = 10.0

    @property
    def replay(self) -> str:
        return shlex.join(
            [
                "scripts/faults",
                *("--seconds", f"{self.seconds:g}", "--engine", self.engine),
                *("--seed", str(self.seed), "--nodes", str(self.nodes)),
                *("--longest-pause", f"{self.pause_s_max:g}"),
            ]
        )


class Clients:
    """The client processes and the pipes through which they receive orders."""

    def __init__(self, order: Order, endpoints: list[str], started_at: float) -> None:
        self.processes: dict[str, SpawnProcess] = {}
        self._pipes: dict[str, Connection] = {}
        for name in CLIENTS:
            plan = Plan(
                name=name,
                endpoints=tuple(endpoints),
                folder=order.folder,
                seed=order.seed,
                started_at=started_at,
                round_s=ROUND_S,
                pace_s=PACE_S,
                node_count=order.nodes,
            )
            ours, theirs = _SPAWN.Pipe()
            process = _SPAWN.Process(target=client_main, args=(plan, theirs), daemon=True)
            process.start()
            theirs.close()
            self.processes[name], self._pipes[name] = process, ours

    @property
    def pids(self) -> dict[str, int]:
        return {name: one.pid for name, one in self.processes.items() if one.pid is not None}

    def wait(self, what: str) -> list[str]:
        """Waits until each process has answered. Returns one sentence for each process that does
        not.
        """
        problems = []
        for name, pipe in self._pipes.items():
            try:
                if not pipe.poll(STOP_S):
                    problems.append(f"{name} did not {what} within {STOP_S:.0f} s")
                    continue
                pipe.recv()
            except EOFError, OSError:
                problems.append(f"{name} died before it could {what}")
        return problems

    def send(self, order: str) -> list[str]:
        for pipe in self._pipes.values():
            try:
                pipe.send(order)
            except OSError:
                continue  # `wait` reports that the process has exited
        return self.wait(order)

    def close(self) -> None:
        for name, process in self.processes.items():
            process.join(STOP_S)
            if process.is_alive():
                process.kill()
            self._pipes[name].close()


def run(order: Order, show_progress: ShowProgress) -> Report:
    """Performs the run and returns its report. All files stay in the order's folder, including
    report.json.
    """
    (order.folder / "history").mkdir(parents=True)
    cluster_folder = order.folder / f"faults-{order.seed}"
    cluster_folder.mkdir()
    machines = Machines(cluster_folder, order.nodes, order.engine)
    try:
        machines.connect()
        machines.start()
        machines.leader()
        with Client(machines.endpoints, timeout_s=10) as client:
            running = _Running(order, machines, client, show_progress)
            try:
                report = running.go()
            finally:
                running.close()
            text = json.dumps(report.as_document(), indent=1)
            (order.folder / "report.json").write_text(text + "\n")
            return report
    finally:
        machines.close()


class _Running:
    """The parts of a run besides the machines: clients, faults, monitoring and checks."""

    def __init__(
        self, order: Order, machines: Machines, client: Client, show_progress: ShowProgress
    ) -> None:
        self._order = order
        self._machines = machines
        self._client = client
        self._show_progress = show_progress
        self._history = order.folder / "history"
        self._stopping = threading.Event()
        self._clients = Clients(order, machines.endpoints, time.monotonic())
        self._monitor = Monitor(machines, self._clients.pids)
        pids = list(self._clients.pids.values())
        self._nemesis = Nemesis(machines, client, pids, self._stopping, self._monitor.replaced)
        self._auditor = Auditor(client, self._history, list(CLIENTS), AUDIT_AGE_S)
        self._programs = BadPrograms(machines.endpoints, self._history, order.seed, self._stopping)
        self._judge = _SPAWN.Process(
            target=rounds.judge_as_they_come, args=(self._history, CLIENTS), daemon=True
        )

    def go(self) -> Report:
        order = self._order
        report = Report(
            engine=order.engine,
            nodes=order.nodes,
            seed=order.seed,
            seconds=order.seconds,
            replay=order.replay,
            check_again=check_again(order.folder),
        )
        self._judge.start()
        report.problems += self._clients.wait("begin")
        self._monitor.start()
        self._auditor.start()
        self._programs.start()
        report.storms = self._storm()
        self._show_progress("healed; waiting until all is settled and judged")
        report.problems += self._settle()
        self._monitor.stop()
        (self._history / rounds.OVER).touch()
        self._judge.join(STOP_S + order.seconds)
        summaries = Summaries(order.folder, CLIENTS)
        report.problems += final_state(self._machines, self._client)
        report.problems += check_guarded(guarded_count(self._client), summaries.counts)
        report.problems += check_recipes(self._history, self._client)
        self._programs.join(2 * STOP_S)
        problems, counts = check_programs(self._history, self._client)
        report.problems += [*problems, *self._programs.problems]
        summaries.counts.update(counts)
        fill_in(
            report,
            order.folder,
            self._machines,
            self._nemesis,
            self._monitor,
            self._auditor,
            summaries,
        )
        return report

    def close(self) -> None:
        """Stops all remaining parts, also after an error."""
        self._stopping.set()
        self._clients.close()
        if self._judge.is_alive():
            self._judge.kill()

    def _storm(self) -> int:
        """Applies the faults until the time is over. Returns the number of storms."""
        order, reported_at, played = self._order, time.monotonic(), 0
        end = reported_at + order.seconds
        timer = threading.Timer(order.seconds, self._stopping.set)
        timer.daemon = True
        timer.start()
        for storm in storms(order.seed, order.pause_s_max):
            if self._stopping.is_set():
                break
            self._nemesis.weather(storm)
            played += 1
            if time.monotonic() - reported_at >= PROGRESS_INTERVAL_S:
                reported_at = time.monotonic()
                self._show_progress(self._status_line(end - reported_at))
        timer.cancel()
        return played

    def _status_line(self, left_s: float) -> str:
        judged = rounds.verdicts(self._history)
        found = sum(bool(problems) for problems in judged.values()) + len(self._nemesis.problems)
        counts = self._nemesis.counts
        return (
            f"{max(0.0, left_s):.0f} s left: {counts['kills']} kills, {counts['pauses']} pauses, "
            f"{counts['partitions']} partitions, term {self._monitor.term}, "
            f"{len(judged)} rounds judged, {found} findings"
        )

    def _settle(self) -> list[str]:
        """Heals the cluster, then ends the load and all rounds. Returns the problems found."""
        self._nemesis.heal()
        self._nemesis.wait_until_working()
        problems = self._clients.send(STOP_LOAD)
        names = [path.name for path in self._history.glob("round-*")]
        last = max((int(name.removeprefix("round-")) for name in names), default=0)
        self._auditor.finish(last)
        self._auditor.join(STOP_S)
        if self._auditor.is_alive():
            problems.append("the last rounds could not be read and ended")
        problems += self._wait_for_watchers(last)
        problems += self._clients.send(STOP)
        self._clients.close()
        return problems

    def _wait_for_watchers(self, last: int) -> list[str]:
        folder = self._history / f"round-{last:05}"
        wanted = len(CLIENTS) * WATCHERS_EACH
        try:
            eventually("all watch", lambda: len(list(folder.glob("*.changes"))) == wanted, STOP_S)
        except TimeoutError:
            return [f"not every watcher saw the end of the last round within {STOP_S:.0f} s"]
        return []

"""Workers that use the recipes: an election, a queue, a counter, a registry and a state machine.

Each worker records what it did. `check_recipes` reads the records at the end.
"""

import json
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from fault_runs.checks.locks import Holding, check_lock
from fault_runs.clients.workers import Worker
from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, read_lines

from metastore import Client, Leadership
from metastore.client.errors import (
    LeaseLost,
    MachineStopped,
    MetastoreError,
    OutcomeUnknown,
    TimedOut,
    Unavailable,
)
from metastore.client.machines import follower

PLANNER, JOBS, MACHINE = "planner", "jobs", "machine"
NUMBERS, REGISTRY = "numbers", "registry"
TTL_S = 4
ATTEMPTS_MAX = 2  # so that some jobs become dead jobs
RETURN_S = 20.0  # after the faults, until a mirror must show a worker
ADDED, DONE, DOUBTFUL = "added", "done", "doubtful"


class GivenUp(Exception):
    """The worker fails its job on purpose."""


class Planner(Worker):
    """Leads now and then, and records the time in which it certainly led alone."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._path = self.shared.plan.history / f"{self.name}.leaderships"

    def step(self) -> None:
        try:
            self.client.lead(PLANNER, self._work, ttl_s=TTL_S, timeout_s=3)
            self.shared.counts["leaderships"] += 1
        except TimedOut:
            return
        except MetastoreError as error:
            self.shared.counts[f"leadership: {type(error).__name__}"] += 1

    def _work(self, leadership: Leadership) -> None:
        surely_from = surely_to = 0.0
        try:
            for _ in range(self.chance.randint(2, 10)):
                before = time.monotonic()
                leadership.check()
                surely_from = surely_from or time.monotonic()
                surely_to = before
                if leadership.lost.wait(0.1) or self.shared.stopping.is_set():
                    return
        finally:
            holding = [self.name, leadership.fencing_token, surely_from, surely_to]
            _note(self._path, [*holding[:3], max(surely_from, surely_to)])


class JobWorker(Worker):
    """Adds jobs, and does the jobs of all workers."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._path = self.shared.plan.history / f"{self.name}.jobs"
        self._queue = self.client.queue(JOBS, ttl_s=TTL_S, max_attempts=ATTEMPTS_MAX)
        self._count = 0

    def step(self) -> None:
        try:
            if self.chance.random() < 0.4:  # failed jobs return, and the queue must not grow
                self._add()
            else:
                self._do()
        except GivenUp:
            self.shared.counts["jobs failed"] += 1
        except MetastoreError as error:
            self.shared.counts[f"job: {type(error).__name__}"] += 1

    def _add(self) -> None:
        self._count += 1
        name = f"{self.name}/{self._count}"
        self._queue.put(name)
        _note(self._path, [ADDED, name])

    def _do(self) -> None:
        job = self._queue.take(timeout_s=1)
        if job is None:
            return
        outcome = DOUBTFUL  # another worker may do the job as well
        try:
            with job:
                self.shared.stopping.wait(self.chance.uniform(0, 0.5))
                if self.chance.random() < 0.2:
                    raise GivenUp
            outcome = DONE
            self.shared.counts["jobs done"] += 1
        except GivenUp:
            outcome = ""
            raise
        finally:
            if outcome:
                _note(self._path, [outcome, job.text])


class NumberTaker(Worker):
    """Takes numbers from a counter that all workers share."""

    def step(self) -> None:
        try:
            number = self.client.counter(NUMBERS).add()
        except Unavailable:
            return
        except OutcomeUnknown:
            number = 0
        self.shared.counts["numbers" if number else "numbers unknown"] += 1
        _note(self.shared.plan.history / f"{self.name}.numbers", [number])


class Member(Worker):
    """Stays in a registry, and changes its value. After the faults, a mirror must show the worker
    with its last value."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._count = 0
        self._registration = self.client.registry(REGISTRY).register(self.name, "0", ttl_s=TTL_S)
        self._mirror = self.client.registry(REGISTRY).mirror()

    def step(self) -> None:
        self._count += 1
        with suppress(Unavailable, OutcomeUnknown, LeaseLost):
            self._registration.set_value(str(self._count))
            self.shared.counts["registry values"] += 1
            self._mirror.update()
        self.shared.stopping.wait(0.5)

    def run(self) -> None:
        super().run()
        deadline = time.monotonic() + RETURN_S
        with self._registration, self._mirror:
            self.step()
            while not self._is_shown() and time.monotonic() < deadline:
                time.sleep(0.1)
            if not self._is_shown():
                self.shared.problems.append(f"the registry does not show {self.name}")

    def _is_shown(self) -> bool:
        item = self._mirror.get(self.name)
        return item is not None and item.text == str(self._count)


class Tally:
    """A state machine that remembers which commands it has applied. A command is the name of its
    sender and a number."""

    def __init__(self) -> None:
        self.place = (0, 0)  # the number of commands, and a checksum of them in their order
        self.applied: dict[str, int] = {}  # for each sender, one bit for each number

    def apply(self, command: tuple[str, int]) -> tuple[int, int]:
        sender, number = command
        self.applied[sender] = self.applied.get(sender, 0) | 1 << number
        self.place = (self.place[0] + 1, zlib.crc32(repr(command).encode(), self.place[1]))
        return self.place

    def snapshot(self) -> Any:
        return self.place, self.applied

    def restore(self, state: Any) -> None:
        self.place, self.applied = state


class MachineUser(Worker):
    """Sends commands and reads the state. Now and then it begins with a new replica."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        follower.SAVE_COMMANDS = 50  # so that faults also meet the saving of states
        self._path = self.shared.plan.history / f"{self.name}.commands"
        self._replica = self.client.state_machine(MACHINE, Tally())
        self._count = 0

    def step(self) -> None:
        if self.chance.random() < 0.02:
            self._replica.close()
            self._replica = self.client.state_machine(MACHINE, Tally())
        command, outcome, place = None, SUCCESS, None
        try:
            if self.chance.random() < 0.6:
                self._count += 1
                command = (self.name, self._count)
                place = self._replica.apply(command)
            else:
                place = self._replica.read(lambda machine: machine.place)
        except Unavailable:
            outcome = FAILURE
        except OutcomeUnknown as error:
            if isinstance(error.__cause__, MachineStopped):
                raise
            outcome = UNKNOWN
        self.shared.counts[f"machine {'commands' if command else 'reads'}: {outcome}"] += 1
        _note(self._path, [command, outcome, place])


def _note(path: Path, line: Sequence[object]) -> None:
    with path.open("a") as file:
        file.write(json.dumps(line) + "\n")


def check_recipes(history: Path, client: Client) -> list[str]:
    """Returns the problems that the records of all workers show. The load must have ended."""
    leaderships = [Holding(*line) for line in _lines(history, "leaderships")]
    left = client.range(f"{JOBS}/jobs/", prefix=True).items
    dead = client.queue(JOBS).dead_jobs()
    with client.state_machine(MACHINE, Tally()) as replica:
        tally = replica.read(lambda machine: machine)
    return [
        *check_commands(_lines(history, "commands"), tally),
        *check_lock(PLANNER, leaderships),
        *check_jobs(_lines(history, "jobs"), {job.text for job in (*left, *dead)}),
        *check_numbers([n for (n,) in _lines(history, "numbers")], client.counter(NUMBERS).value()),
    ]


def check_numbers(numbers: Sequence[int], last: int) -> list[str]:
    """Checks the results of `add`, with 0 for an unknown outcome, against the counter's value."""
    returned = Counter(filter(None, numbers))
    problems = [f"the number {n} was returned twice" for n, count in returned.items() if count > 1]
    if not max(returned, default=0) <= last <= len(numbers):
        problems.append(f"the counter is at {last} after {len(numbers)} calls")
    return problems


def check_jobs(lines: Iterable[Sequence[str]], left: Collection[str]) -> list[str]:
    """Checks that every added job was done, or is queued or dead, and that none was done twice for
    certain."""
    names: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for kind, name in lines:
        names[kind][name] += 1
    lost = names[ADDED].keys() - names[DONE].keys() - names[DOUBTFUL].keys() - set(left)
    twice = [name for name, count in names[DONE].items() if count > 1]
    back = names[DONE].keys() & set(left)
    return [
        *(f"the job {name} is lost" for name in sorted(lost)),
        *(f"the job {name} was done twice" for name in sorted(twice)),
        *(f"the job {name} is in the queue although it is done" for name in sorted(back)),
    ]


def check_commands(lines: Iterable[Sequence[Any]], last: Tally) -> list[str]:
    """Checks that each command was applied as often as its outcome allows, and that all replicas
    had the same state after the same number of commands. `last` is the state of a new replica."""
    problems = []
    checksums = defaultdict(set, {last.place[0]: {last.place[1]}})
    for command, outcome, place in lines:
        if command and outcome != UNKNOWN:
            is_applied = bool(last.applied.get(command[0], 0) >> command[1] & 1)
            if is_applied != (outcome == SUCCESS):
                what = "was applied although it failed" if is_applied else "is lost"
                problems.append(f"the command {command} {what}")
        if place:
            checksums[place[0]].add(place[1])
    if last.place[0] != sum(bits.bit_count() for bits in last.applied.values()):
        problems.append("a command was applied twice")
    differing = sorted(count for count, found in checksums.items() if len(found) > 1)
    return problems + [f"the replicas differ after {count} commands" for count in differing[:1]]


def _lines(history: Path, kind: str) -> list[Any]:
    return [line for path in sorted(history.glob(f"*.{kind}")) for line in read_lines(path)]

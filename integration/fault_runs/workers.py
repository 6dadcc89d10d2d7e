"""The threads that write, read and watch the keys of the rounds.

A worker is a thread that performs one operation after another until it is stopped. Each operation
ends with success, failure or an unknown outcome. Two other cases are findings: an exception that is
no error of the client library, and a call that never returns.
"""

import random
import threading
import time
import traceback
from abc import abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from integration.fault_runs.records import (
    END_KEY,
    PAIR,
    PREFIX,
    REGISTERS,
    prefix_of,
    round_folder,
    round_of,
    save,
)
from integration.histories.history import (
    Change,
    Completion,
    Found,
    Get,
    Operation,
    Put,
    Result,
    done_steps,
)
from integration.histories.recording import call_of, change_of, item_of, result_of
from metastore import Client, Event, MetastoreError, Watch, ops, prefix_range, value, version
from metastore.client.errors import OutcomeUnknown, Unavailable

OVER = 1 << 30  # the round number of a worker that has ended


class RoundLog:
    """The operations of one process. `name` is the name of the process. `counts` contains the
    number of operations by kind and outcome.
    """

    def __init__(self, history: Path, name: str, workers: int) -> None:
        self._history = history
        self._name = name
        self._waiting = workers  # that have not entered a round yet
        self._places: dict[str, int] = {}
        self._operations: defaultdict[int, list[Operation]] = defaultdict(list)
        self._next = 0  # the next round to write
        self._lock = threading.Lock()
        self.counts: Counter[tuple[str, str]] = Counter()

    def enter(self, worker: str, number: int) -> None:
        """Records that the worker starts no more operations in earlier rounds."""
        with self._lock:
            if worker not in self._places:
                self._waiting -= 1
            self._places[worker] = number
            if self._waiting == 0:
                self._write_up_to(min(self._places.values()))

    def add(self, number: int, kind: str, operation: Operation) -> None:
        with self._lock:
            self._operations[number].append(operation)
            self.counts[kind, operation.outcome] += 1

    def _write_up_to(self, number: int) -> None:
        if number == OVER:
            number = max([self._next - 1, *self._operations]) + 1
        while self._next < number:
            done = self._operations.pop(self._next, [])
            path = round_folder(self._history, self._next) / f"{self._name}.operations"
            save(path, done)
            self._next += 1


PAUSE_AFTER_FAILURE_S = 0.05
TIMEOUT_S = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of a client process.

    `started_at` is the value of time.monotonic() at which round 0 begins. `pace_s` is the mean
    pause between two operations of a worker.
    """

    name: str
    endpoints: tuple[str, ...]
    folder: Path
    seed: int
    started_at: float
    round_s: float
    pace_s: float
    node_count: int

    @property
    def history(self) -> Path:
        return self.folder / "history"

    def round_now(self) -> int:
        return int((time.monotonic() - self.started_at) / self.round_s)


@dataclass(slots=True)
class Shared:
    """The state that all workers of one process share. `problems` contains the findings."""

    plan: Plan
    log: RoundLog
    stopping: threading.Event = field(default_factory=threading.Event)
    problems: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    longest_s: float = 0.0  # duration of the slowest request


class Worker(threading.Thread):
    """A thread that repeats `step`, which performs one operation. `self.number` is the round in
    which the operation began.
    """

    def __init__(self, shared: Shared, client: Client, name: str) -> None:
        super().__init__(name=f"{shared.plan.name}-{name}", daemon=True)
        self.shared = shared
        self.client = client
        self.number = 0
        self._count = 0  # for unique values
        self.rng = random.Random(f"{shared.plan.seed} {self.name}")

    @abstractmethod
    def step(self) -> None: ...

    def run(self) -> None:
        try:
            while not self.shared.stopping.is_set():
                self.number = self.shared.plan.round_now()
                self.shared.log.enter(self.name, self.number)
                self.step()
                self.shared.stopping.wait(self.rng.uniform(0, 2 * self.shared.plan.pace_s))
        except Exception:
            self.shared.problems.append(f"{self.name} ended:\n{traceback.format_exc()}")
        finally:
            self.shared.log.enter(self.name, OVER)

    def unique(self) -> str:
        self._count += 1
        return f"{self.name}-{self._count}"

    def perform(self, kind: str, request: Any) -> Operation:
        """Performs a request of metastore.ops, and returns its record."""
        begun = Operation(client=self.name, call=call_of(request), invoked=time.monotonic())
        outcome, result = Completion.FAILED, None
        try:
            (reply,) = self.client.batch([request], timeout_s=TIMEOUT_S)
            outcome, result = Completion.OK, result_of(reply)
        except OutcomeUnknown:
            outcome = Completion.UNKNOWN
        except MetastoreError as error:
            if not isinstance(error, Unavailable):
                self.shared.problems.append(f"{self.name}: {kind} was refused: {error!r}")
        ended = replace(begun, returned=time.monotonic(), outcome=outcome, result=result)
        self.shared.longest_s = max(self.shared.longest_s, ended.returned - ended.invoked)
        self.shared.log.add(self.number, kind, ended)
        if outcome is not Completion.OK:
            self.shared.stopping.wait(PAUSE_AFTER_FAILURE_S)
        return ended


class Registers(Worker):
    """Puts, reads, swaps and creates single keys. Also reads and replaces the pair of keys."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._known: dict[str, str | None] = {}  # values last seen in this round

    def step(self) -> None:
        own = prefix_of(self.number)
        self._known = {key: seen for key, seen in self._known.items() if key.startswith(own)}
        key, pair = own + self.rng.choice(REGISTERS), [own + name for name in PAIR]
        requests = [  # (weight, kind, request)
            (3, "put", ops.put(key, self.unique())),
            (4, "read", ops.get(key)),
            (3, "swap", self._swap([key], self._known.get(key))),
            (1, "create", self._swap([key], None)),
            (2, "read pair", ops.txn((), [ops.get(one) for one in pair])),
            (2, "write pair", self._swap(pair, self._known.get(pair[0]))),
        ]
        _, kind, request = self.rng.choices(requests, [one[0] for one in requests])[0]
        done = self.perform(kind, request)
        if done.result is not None:
            steps = done_steps(done.call, done.result)
            for step, answer in zip(steps, done.result.answers, strict=True):
                self._known[step.key] = step.value if isinstance(step, Put) else answer.value

    def _swap(self, keys: list[str], expected: str | None) -> Any:
        """Writes all keys if the first one has the expected value. Otherwise reads them."""
        compare = version(keys[0]) == 0 if expected is None else value(keys[0]) == expected
        new = self.unique()
        return ops.txn(compare, [ops.put(key, new) for key in keys], [ops.get(key) for key in keys])


class PutCounter(Worker):
    """Repeatedly puts one key that no other worker writes. The key's version is the number of
    applied writes. A write that the session repeats must be applied only once.
    """

    def step(self) -> None:
        self.perform("count", ops.put(f"{prefix_of(self.number)}count-{self.name}", self.unique()))


SUFFIX = ".changes"


class Watcher:
    """Watches until another thread calls `finish`. Checks the order of revisions. The check of the
    round finds missing changes.
    """

    def __init__(self, shared: Shared, client: Client, name: str) -> None:
        self.name = f"{shared.plan.name}-{name}"
        self._shared = shared
        self._watch: Watch = client.watch(PREFIX, prefix=True, start_revision=1, timeout_s=30)
        self._seen: defaultdict[int, list[Change]] = defaultdict(list)
        self._last_revision = 0
        self._ended_round = -1

    def run(self) -> None:
        try:
            for revision in self._watch.revisions():
                self._take(revision.revision, revision.events)
        except MetastoreError as error:
            self._shared.problems.append(f"{self.name} ended: {error!r}")
        except Exception:
            self._shared.problems.append(f"{self.name} died:\n{traceback.format_exc()}")

    def finish(self) -> None:
        self._watch.close()

    def _take(self, revision: int, events: tuple[Event, ...]) -> None:
        if revision <= self._last_revision:
            problem = f"{self.name}: revision {revision} after {self._last_revision}"
            self._shared.problems.append(problem)
        self._last_revision = revision
        self._shared.counts["watched revisions"] += 1
        for event in events:
            key, text = event.item.key.decode(), event.item.value.decode()
            if key == END_KEY:
                self._write_up_to(int(text))
                continue
            number = round_of(key)
            if number is None or event.item.mod_revision != revision:
                self._shared.problems.append(f"{self.name}: {event} in revision {revision}")
                continue
            self._seen[number].append(change_of(event.item))

    def _write_up_to(self, ended: int) -> None:
        while self._ended_round < ended:
            self._ended_round += 1
            self._write(self._ended_round, SUFFIX)

    def write_late(self) -> None:
        """Writes the changes that arrived after the end of their rounds. Call this after the watch
        has finished.
        """
        for number in sorted(self._seen):
            self._write(number, ".late")

    def _write(self, number: int, suffix: str) -> None:
        path = round_folder(self._shared.plan.history, number) / f"{self.name}{suffix}"
        save(path, self._seen.pop(number, []))


AUDITOR = "auditor"
ATTEMPT_S = 5.0
RETRY_S = 0.2


class Auditor(threading.Thread):
    """Ends rounds: reads their keys, deletes them, and marks the end for the watchers.

    A round ends `age_s` seconds after all `clients` have written their files for it, so its
    acknowledged writes must survive the faults in between."""

    def __init__(self, client: Client, history: Path, clients: list[str], age_s: float) -> None:
        super().__init__(name=AUDITOR, daemon=True)
        self._client = client
        self._history = history
        self._clients = clients
        self._age_s = age_s
        self._last: int | None = None  # the last round of all, once it is known
        self._hurry = threading.Event()
        self.ended_rounds = 0
        self.problems: list[str] = []

    def finish(self, last: int) -> None:
        """Makes the thread end all rounds up to `last` without delay, and then exit."""
        self._last = last
        self._hurry.set()

    def run(self) -> None:
        try:
            while self._last is None or self.ended_rounds <= self._last:
                if self._is_due(self.ended_rounds):
                    self._end(self.ended_rounds)
                    self.ended_rounds += 1
                else:
                    self._hurry.wait(0.5)
        except Exception:
            self.problems.append(f"the auditor died:\n{traceback.format_exc()}")

    def _is_due(self, number: int) -> bool:
        if self._hurry.is_set():
            return True
        folder = round_folder(self._history, number)
        files = [folder / f"{name}.operations" for name in self._clients]
        if not all(file.exists() for file in files):
            return False
        age_s = time.time() - max(file.stat().st_mtime for file in files)
        return age_s >= self._age_s

    def _end(self, number: int) -> None:
        prefix = prefix_of(number)
        start, end = prefix_range(prefix.encode())
        invoked = time.monotonic()
        found = self._until_done(lambda: self._client.range(start, end, timeout_s=ATTEMPT_S))
        items = {prefix + name: None for name in (*REGISTERS, *PAIR)}
        items |= {item.key.decode(): item_of(item) for item in found.items}
        read = partial(
            Operation,
            client=AUDITOR,
            invoked=invoked,
            returned=time.monotonic(),
            outcome=Completion.OK,
        )
        reads = [  # one for each key, so that the search can check the keys separately
            read(call=Get(key), result=Result((Found(item),), revision=found.revision))
            for key, item in items.items()
        ]
        save(round_folder(self._history, number) / f"{AUDITOR}.operations", reads)
        self._until_done(lambda: self._client.delete_range(start, end, timeout_s=ATTEMPT_S))
        self._until_done(lambda: self._client.put(END_KEY, str(number), timeout_s=ATTEMPT_S))

    def _until_done[T](self, call: Callable[[], T]) -> T:
        while True:
            try:
                return call()
            except Unavailable, OutcomeUnknown:
                time.sleep(RETRY_S)

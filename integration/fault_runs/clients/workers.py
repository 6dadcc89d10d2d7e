"""The base class of all workers in a client process.

A worker is a thread that performs one operation after another until it is stopped. Each operation
ends with success, failure or an unknown outcome. Two other cases are findings: an exception that is
no error of the client library, and a call that never returns.
"""

import random
import threading
import time
import traceback
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from fault_runs.clients.round_log import OVER, RoundLog
from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, Operation

from metastore import Client
from metastore.client.errors import MetastoreError, OutcomeUnknown, Unavailable

PAUSE_AFTER_FAILURE_S = 0.05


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
        self.chance = random.Random(f"{shared.plan.seed} {self.name}")

    @abstractmethod
    def step(self) -> None: ...

    def run(self) -> None:
        try:
            while not self.shared.stopping.is_set():
                self.number = self.shared.plan.round_now()
                self.shared.log.enter(self.name, self.number)
                self.step()
                self.shared.stopping.wait(self.chance.uniform(0, 2 * self.shared.plan.pace_s))
        except Exception:
            self.shared.problems.append(f"{self.name} ended:\n{traceback.format_exc()}")
        finally:
            self.shared.log.enter(self.name, OVER)

    def perform(self, operation: Operation, call: Callable[[Operation], None]) -> bool:
        """Performs and records an operation. Returns whether it succeeded. `call` copies the reply
        into the operation.
        """
        operation.invoked_s = time.monotonic()
        try:
            call(operation)
        except OutcomeUnknown:
            operation.outcome = UNKNOWN if operation.writes else FAILURE
        except Unavailable:
            operation.outcome = FAILURE
        except MetastoreError as error:
            operation.outcome = FAILURE
            self.shared.problems.append(f"{self.name}: {operation.kind} was refused: {error!r}")
        else:
            operation.outcome = SUCCESS
        operation.returned_s = time.monotonic()
        took_s = operation.returned_s - operation.invoked_s
        self.shared.longest_s = max(self.shared.longest_s, took_s)
        self.shared.log.add(self.number, operation)
        if operation.outcome != SUCCESS:
            self.shared.stopping.wait(PAUSE_AFTER_FAILURE_S)
        return operation.outcome == SUCCESS

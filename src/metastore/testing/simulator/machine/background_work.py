"""The background work of a store as simulated events. A real engine uses a thread for this work.

Implements the interface of engines/snapshots/background.py. The work runs in a single event, some
time after its start. Meanwhile the node continues. This is correct because the work reads a frozen
state.
"""

import random
from collections import Counter
from collections.abc import Callable
from typing import TypeVar

from metastore.testing.simulator.machine.process import SimulatedProcess

T = TypeVar("T")

WORK_S_MAX = 0.2


class SimulatedWork:
    """The background work of one process of one node."""

    def __init__(self, process: SimulatedProcess, chance: random.Random) -> None:
        self._process = process
        self._chance = chance
        self._running: Counter[str] = Counter()
        self._is_closing = False

    def start(self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        self._running[name] += 1

        def run() -> None:
            result = work()
            self._running[name] -= 1
            done(result)

        self._process.after(self._chance.random() * WORK_S_MAX, run, name)

    def count(self, name: str) -> int:
        return self._running[name]

    def is_closing(self) -> bool:
        return self._is_closing

    def pause(self, seconds: float) -> None:
        """Does nothing, because the work runs in a single event and blocks no other work."""

    def close(self) -> None:
        self._is_closing = True

"""Records the operations of one client process. Writes one file for each round when all workers
have left the round. Thread-safe.
"""

import threading
from collections import Counter, defaultdict
from pathlib import Path

from fault_runs.records import Operation, round_folder, write_lines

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

    def add(self, number: int, operation: Operation) -> None:
        with self._lock:
            self._operations[number].append(operation)
            self.counts[operation.kind, operation.outcome] += 1

    def _write_up_to(self, number: int) -> None:
        if number == OVER:
            number = max([self._next - 1, *self._operations]) + 1
        while self._next < number:
            done = self._operations.pop(self._next, [])
            path = round_folder(self._history, self._next) / f"{self._name}.operations"
            write_lines(path, [operation.as_line() for operation in done])
            self._next += 1

"""Ends rounds: reads the remaining keys of a round, deletes them, and marks the end for watchers.

A round ends some time after its last operation, so that its acknowledged writes must survive the
faults in between. At the latest, a round ends when all faults are healed. The store therefore stays
small, even in a long run.
"""

import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from fault_runs.clients.registers import seen
from fault_runs.records import (
    END_KEY,
    PAIR,
    REGISTERS,
    SUCCESS,
    Operation,
    prefix_of,
    round_folder,
    write_lines,
)

from metastore import Client, MetastoreError, prefix_range

NAME = "auditor"
ATTEMPT_S = 5.0
RETRY_S = 0.2

T = TypeVar("T")


class Auditor(threading.Thread):
    """The thread that ends rounds. A round ends after all `clients` have written their files for
    it, and after a delay of `age_s` seconds."""

    def __init__(self, client: Client, history: Path, clients: list[str], age_s: float) -> None:
        super().__init__(name=NAME, daemon=True)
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
        audit = Operation(client=NAME, kind="audit", invoked_s=time.monotonic())
        found = self._until_done(lambda: self._client.range(start, end, timeout_s=ATTEMPT_S))
        audit.returned_s, audit.outcome = time.monotonic(), SUCCESS
        audit.revision = found.revision
        audit.reads = {prefix + name: None for name in (*REGISTERS, *PAIR)}
        audit.reads |= {item.key.decode(): seen(item) for item in found.items}
        path = round_folder(self._history, number) / f"{NAME}.operations"
        write_lines(path, [audit.as_line()])
        self._until_done(lambda: self._client.delete_range(start, end, timeout_s=ATTEMPT_S))
        self._until_done(lambda: self._client.put(END_KEY, str(number), timeout_s=ATTEMPT_S))

    def _until_done(self, call: Callable[[], T]) -> T:
        while True:
            try:
                return call()
            except MetastoreError:
                time.sleep(RETRY_S)

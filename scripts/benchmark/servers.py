"""Starts, kills and restarts the processes of one system, and finds its leader.

A process is identified by its place, which counts from 0.
"""

import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

import psutil

LOOPBACK = "127.0.0.1"
WAIT_S = 120.0
POLL_S = 0.02
LOG_CHARACTERS = 2_000  # of a process that has ended, in the error

T = TypeVar("T")


class Member(NamedTuple):
    """The state of a process that serves clients."""

    is_leader: bool
    applied: int = 0


class Servers:
    """The processes of one system. They run in a temporary folder, inside the `with` block."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.missing = ""  # how to install the system, if it is not installed
        self.addresses: list[str] = []  # for clients, by place
        self.start_s = 0.0  # until all processes served
        self.processes: dict[int, subprocess.Popen[Any]] = {}
        self._options: dict[str, Any] = {}  # for Popen

    def _prepare(self, folder: Path) -> list[list[str]]:
        """Sets `addresses`. Returns the command of each process."""
        raise NotImplementedError

    def _member_or_none(self, place: int) -> Member | None:
        """Returns None if the process does not reply or knows no leader."""
        raise NotImplementedError

    def version_text(self) -> str:
        """Returns a text whose first number is the version, or an empty text."""
        return ""

    def __enter__(self) -> Self:
        self._folder = tempfile.TemporaryDirectory(prefix="metastore-bench-")
        try:
            self._commands = self._prepare(Path(self._folder.name))
            started_at = time.monotonic()
            self.launch(*range(len(self._commands)))
            self.leader()
            self.start_s = time.monotonic() - started_at
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        running = [process for process in self.processes.values() if process.poll() is None]
        children = [child for one in running for child in psutil.Process(one.pid).children()]
        self.kill(*self.processes)
        psutil.wait_procs(children, 5)  # they end with their parent, and may still write files
        self._folder.cleanup()

    def launch(self, *places: int) -> None:
        for place in places:
            with self._log(place).open("ab") as log:
                options = {"stdout": log, "stderr": log, "cwd": self._folder.name} | self._options
                self.processes[place] = subprocess.Popen(self._commands[place], **options)

    def kill(self, *places: int) -> None:
        for place in places:
            self.processes[place].kill()
        for place in places:
            self.processes[place].wait()

    def leader(self) -> int:
        """Waits until all processes serve and have caught up with one leader. Returns its place."""

        def leaders() -> list[int] | None:
            members = [self._member_or_none(place) for place in sorted(self.processes)]
            found = [place for place, member in enumerate(members) if member and member.is_leader]
            return found if all(members) and len(found) == 1 else None

        (leader,) = self._wait_for("a leader", leaders)
        for place in self.processes.keys() - {leader}:
            self.wait_until_applied(place, leader)
        return leader

    def wait_until_applied(self, behind: int, ahead: int) -> None:
        """Waits until the process `behind` has applied what the process `ahead` has applied now."""
        target = self._wait_for("a status", lambda: self._member_or_none(ahead)).applied

        def has_applied() -> bool:
            member = self._member_or_none(behind)
            return member is not None and member.applied >= target

        self._wait_for("a follower that has caught up", has_applied)

    def resident_bytes(self) -> float:
        """Returns the resident memory of one process, as the mean of all."""
        sizes = [psutil.Process(one.pid).memory_info().rss for one in self.processes.values()]
        return sum(sizes) / len(sizes)

    def cpu_seconds(self) -> float:
        """Returns the CPU time that one process has used so far, as the mean of all."""
        times = [psutil.Process(one.pid).cpu_times() for one in self.processes.values()]
        return sum(used.user + used.system for used in times) / len(times)

    def _wait_for(self, what: str, condition: Callable[[], T | None]) -> T:
        deadline = time.monotonic() + WAIT_S
        while not (found := condition()):
            for place, process in self.processes.items():
                if process.poll() is not None:
                    log = self._log(place).read_text()[-LOG_CHARACTERS:]
                    raise RuntimeError(f"a process of {self.name} has ended:\n{log}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.name}: waited {WAIT_S:g} s in vain for {what}")
            time.sleep(POLL_S)
        return found

    def _log(self, place: int) -> Path:
        return Path(self._folder.name) / f"{place}.log"

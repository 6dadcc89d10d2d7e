"""Starts, kills and restarts the processes of one system, and finds its leader.

A process is identified by its place, which counts from 0.
"""

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, Self

import psutil

from metastore.cli.local.processes import LoggedProcess
from metastore.testing.waiting import eventually

LOOPBACK = "127.0.0.1"
WAIT_S = 120.0


def node_of_folder(folder: str) -> psutil.Process:
    """Returns the node that `metastore.open` has started for this resolved path."""
    running = psutil.process_iter(["cmdline"])
    (node,) = (one for one in running if folder in (one.info["cmdline"] or ()))
    return node


class Member(NamedTuple):
    """The state of a process that serves clients."""

    is_leader: bool
    applied: int = 0


class Servers:
    """The processes of one system. They run in a temporary folder, inside the `with` block."""

    # Linux shares the processors among sessions, and the node of a folder always has its own. So
    # must every server that is compared with one.
    has_own_sessions = False

    def __init__(self, name: str) -> None:
        self.name = name
        self.missing = ""  # how to install the system, if it is not installed
        self.addresses: list[str] = []  # for clients, by place
        self.start_s = 0.0  # until all processes served
        self.processes: dict[int, LoggedProcess] = {}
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

    @property
    def folder(self) -> Path:
        """The working directory of the processes."""
        return Path(self._folder.name)

    def __enter__(self) -> Self:
        self._folder = tempfile.TemporaryDirectory(prefix="metastore-bench-")
        try:
            self._commands = self._prepare(self.folder)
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
        options = {"cwd": self._folder.name, "start_new_session": self.has_own_sessions}
        options |= self._options
        for place in places:
            log = self.folder / f"{place}.log"
            self.processes[place] = LoggedProcess(self._commands[place], log, **options)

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

    def _wait_for[T](self, what: str, condition: Callable[[], T | None]) -> T:
        def look() -> T | None:
            found = condition()
            for process in () if found else self.processes.values():
                if process.poll() is not None:
                    raise RuntimeError(f"a process of {self.name} {process.describe()}")
            return found

        return eventually(f"{what} of {self.name}", look, WAIT_S)

"""A seeded model of what a folder needs from the kernel: processes, time, flock and sockets.

A process is a generator that yields a Wait wherever the scheduler may run or kill another process.
"""

import math
import random
from collections import deque
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import NamedTuple

from metastore.embedded.messages import Message, decode_or_none, encode

STEP_S_MAX = 0.01  # that passes between two steps of any processes


class Wait(NamedTuple):
    """Resumes the process once `until` returns true, or after `timeout_s`."""

    timeout_s: float = 0.0
    until: Callable[[], object] = bool


type Program = Generator[Wait]


class Connection:
    """One end of a connection."""

    peer: Connection
    owner: Process  # that has connected

    def __init__(self) -> None:
        self.inbox: deque[bytes] = deque()
        self.is_closed = False
        # The process that connected has exited, and its child has the connection.
        self.has_forked = False

    def send(self, message: Message) -> None:
        if not self.is_closed:
            self.peer.inbox.append(encode(message))

    def is_readable(self) -> bool:
        return bool(self.inbox) or self.peer.is_closed

    def receive_or_none(self) -> Message | None:
        return decode_or_none(self.inbox.popleft()) if self.inbox else None


@dataclass(eq=False)
class Listener:
    backlog: list[Connection] = field(default_factory=list)


class Process:
    def __init__(self, name: str) -> None:
        self.name = name
        self.program: Program
        self.connections: list[Connection] = []
        self.listener: Listener | None = None
        self.has_lock = False  # a descriptor of the open file that has the folder's lock
        self.is_alive = True
        self.until: Callable[[], object] = bool
        self.wake_at = 0.0


class Kernel:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.now = 0.0
        self.processes: list[Process] = []
        self.socket: Listener | None = None  # the file in the folder
        self.trace: list[str] = []

    def note(self, process: Process, text: str) -> None:
        self.trace.append(f"{self.now:8.3f} {process.name}: {text}")

    def spawn(self, process: Process) -> None:
        self.processes.append(process)

    def end(self, process: Process, reason: str) -> None:
        """Ends a process, and closes its descriptors."""
        self.note(process, reason)
        self.processes.remove(process)
        process.is_alive = False
        orphans = process.listener.backlog if self._is_unheld(process.listener) else []
        for connection in (*process.connections, *orphans):
            connection.is_closed = True

    def _is_unheld(self, listener: Listener | None) -> bool:
        return listener is not None and all(one.listener is not listener for one in self.processes)

    def try_lock(self, process: Process) -> bool:
        process.has_lock = not any(one.has_lock for one in self.processes)
        return process.has_lock

    def listen(self, process: Process) -> None:
        self.socket = process.listener = Listener()

    def connect_or_none(self, process: Process) -> Connection | None:
        if self.socket is None or self._is_unheld(self.socket):
            return None
        own, other = Connection(), Connection()
        own.peer, other.peer = other, own
        own.owner = process
        process.connections.append(own)
        self.socket.backlog.append(other)
        return own

    def accept(self, process: Process) -> Connection:
        process.connections.append(connection := process.listener.backlog.pop(0))
        return connection

    def run_for(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            runnable = [one for one in self.processes if one.wake_at <= self.now or one.until()]
            if not runnable:
                self.now = min(end, min((one.wake_at for one in self.processes), default=math.inf))
                continue
            process = self.random.choice(runnable)
            self.now += self.random.uniform(0, STEP_S_MAX)
            if (wait := next(process.program, None)) is None:
                self.end(process, "exits")
            else:
                process.wake_at, process.until = self.now + wait.timeout_s, wait.until

"""Runs long work on a frozen state while the loop continues. Each task has its own thread.

The work itself (snapshots, hashes, digests) is defined elsewhere. A work function must not raise an
exception, and must check `is_closing` from time to time.
"""

import time
from collections import Counter
from collections.abc import Callable
from enum import IntEnum
from threading import Event, Lock, Thread, local
from typing import Protocol

GIVE_WAY_S_MAX = 0.001
# The pause after each block of a throttled snapshot. A block takes at most about a millisecond, so
# the writer leaves more than nine tenths of the time to the loop.
THROTTLE_S = 0.012


class Pace(IntEnum):
    """How much time the writer of a snapshot leaves to requests after each block."""

    THROTTLED = 1  # pauses for THROTTLE_S
    NORMAL = 2  # gives way
    FULL = 3  # none, because the node is stopping


class Work(Protocol):
    """The interface of BackgroundWork. Tests and the simulator have their own implementations.

    See BackgroundWork for the methods without a docstring."""

    def start[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None: ...
    def count(self, name: str) -> int: ...
    def is_closing(self) -> bool: ...
    def pause(self, seconds: float) -> None: ...
    def give_way(self) -> None: ...
    def close(self) -> None: ...


class BackgroundWork:
    """Runs each work function on a new thread.

    Only the owner thread may call `start`. Any thread may call `count` and `is_closing`."""

    def __init__(self) -> None:
        self._closing = Event()
        self._running: Counter[str] = Counter()
        self._running_lock = Lock()
        self._threads: list[Thread] = []
        self._step = local()  # `began_s` is the CPU time of the thread after its last pause

    def start[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        """Runs `work` on a new thread with this name. The same thread calls `done` with the result.

        When `done` is called, `count` no longer includes this work, so `done` can request more."""
        with self._running_lock:
            self._running[name] += 1
        thread = Thread(target=self._run, args=(name, work, done), name=name, daemon=True)
        self._threads = [other for other in self._threads if other.is_alive()]
        thread.start()  # first, because `close` cannot join a thread that has failed to start
        self._threads.append(thread)

    def count(self, name: str) -> int:
        """Returns how many work functions with this name are running."""
        with self._running_lock:
            return self._running[name]

    def is_closing(self) -> bool:
        return self._closing.is_set()

    def pause(self, seconds: float) -> None:
        time.sleep(seconds)
        self._step.began_s = time.thread_time()

    def give_way(self) -> None:
        """Pauses a work function for as long as its last step took. Otherwise, it would hold the
        GIL most of the time and double the latency of requests."""
        step_s = time.thread_time() - getattr(self._step, "began_s", 0.0)
        self.pause(min(step_s, GIVE_WAY_S_MAX))

    def close(self) -> None:
        """Makes `is_closing` return True and waits until all threads have ended."""
        self._closing.set()
        for thread in self._threads:
            thread.join()

    def _run[T](self, name: str, work: Callable[[], T], done: Callable[[T], None]) -> None:
        try:
            result = work()
        finally:
            with self._running_lock:
                self._running[name] -= 1
        done(result)

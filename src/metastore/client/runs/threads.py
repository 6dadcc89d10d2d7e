"""The pool of threads in which jobs and consumers call their functions."""

import os
import queue
import threading
from collections import deque
from collections.abc import Callable
from typing import ClassVar

from metastore.client.runs.frameworks import run_contexts

LINGER_S = 2.0  # an idle thread exits after this long without work

type _Task = tuple[Callable[[], object], Callable[[], object]]
type _Wakeups = queue.SimpleQueue[None]  # a thread waits on it, and is identified by it


class Threads:
    """The threads for regular functions. They exist only while there is work. Unlike a
    ThreadPoolExecutor's threads, they are daemons, so a function that hangs does not keep the
    application alive.

    Each task has a thread at once, but only one thread is woken at a time, and wakes the next when
    it takes a task. Waking a thread costs more than a short task, and one thread has often run them
    all before another gets the GIL.
    """

    busy: ClassVar[set[object]] = set()  # one element per busy thread, across all instances

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # There are never more tasks than idle and awake threads.
        self._tasks = deque[_Task]()
        self._idle: dict[_Wakeups, None] = {}  # the one that has waited longest comes first
        self._awake: set[_Wakeups] = set()  # the threads that are about to look for a task

    def run(self, work: Callable[[], object], then: Callable[[], object]) -> None:
        """Calls both functions in a thread, which counts as free during `then`, so `then` must not
        block. Raises RuntimeError if no thread can start."""
        with self._lock:
            if len(self._tasks) == len(self._idle) + len(self._awake):
                wakeups: _Wakeups = queue.SimpleQueue()
                threading.Thread(
                    target=self._serve, args=(wakeups,), name="metastore-run", daemon=True
                ).start()
                self._awake.add(wakeups)
            self._tasks.append((work, then))
            self._wake_one()

    def _wake_one(self) -> None:
        if self._tasks and not self._awake:
            wakeups, _ = self._idle.popitem()
            self._awake.add(wakeups)
            wakeups.put(None)

    def _serve(self, wakeups: _Wakeups) -> None:
        process_id = os.getpid()
        while task := self._next_task_or_none(wakeups):
            work, then = task
            self.busy.add(wakeups)
            work()
            self.busy.discard(wakeups)
            if os.getpid() != process_id:  # the function has forked, and returned in the child
                return
            with self._lock:
                self._awake.add(wakeups)
            then()
            del task, work, then
        for context in run_contexts():
            context.end_thread()

    def _next_task_or_none(self, wakeups: _Wakeups) -> _Task | None:
        """Waits for a task, for at most LINGER_S."""
        has_lingered = False
        while True:
            with self._lock:
                self._awake.discard(wakeups)
                self._idle.pop(wakeups, None)
                if self._tasks:
                    task = self._tasks.popleft()
                    self._wake_one()
                    return task
                if has_lingered:
                    return None
                self._idle[wakeups] = None
            try:
                wakeups.get(timeout=LINGER_S)
            except queue.Empty:
                has_lingered = True

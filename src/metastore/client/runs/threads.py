"""The pool of threads in which jobs and consumers call their functions."""

import os
import queue
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar

from metastore.client.runs.frameworks import run_contexts

LINGER_S = 2.0  # an idle thread exits after this long without work


class Threads:
    """The threads for regular functions. They exist only while there is work. Unlike a
    ThreadPoolExecutor's threads, they are daemons, so a function that hangs does not keep the
    application alive.
    """

    busy: ClassVar[set[object]] = set()  # one element per busy thread, across all instances

    def __init__(self) -> None:
        self._idle: deque[queue.SimpleQueue[tuple[Callable[[], object], ...]]] = deque()

    def run(self, work: Callable[[], object], then: Callable[[], object]) -> None:
        """Calls both functions in a thread, which is free again during `then`."""
        try:
            inbox = self._idle.pop()
        except IndexError:
            inbox = queue.SimpleQueue()
            threading.Thread(
                target=self._serve, args=(inbox,), name="metastore-run", daemon=True
            ).start()
        inbox.put((work, then))

    def _serve(self, inbox: queue.SimpleQueue[tuple[Callable[[], object], ...]]) -> None:
        process_id = os.getpid()
        while True:
            try:
                work, then = inbox.get(timeout=LINGER_S)
            except queue.Empty:
                with suppress(ValueError):  # raised if `run` has just assigned work to this thread
                    self._idle.remove(inbox)
                    break
                continue
            self.busy.add(inbox)
            work()
            self.busy.discard(inbox)
            if os.getpid() != process_id:  # the function has forked, and returned in the child
                return
            self._idle.append(inbox)
            then()
            del work, then
        for context in run_contexts():
            context.end_thread()

"""Starts jobs and consumers, and stops them on request, at `close` or when the process exits.

Each way of ending sets `stop` for the running calls, and then waits:

    `stop()`            `_stop`       until the dispatcher has ended, or the caller's timeout
    the end of `with`   `finish`      up to FINISH_S for the runs, which continue afterwards
    `close()`, exit     `shut_down`   the same, and then up to UNWIND_S for the runs that it cancels

These generators yield the seconds to sleep, so that threads and coroutines can share them.
"""

import asyncio
import atexit
import functools
import math
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import thread as executors
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from typing import Generic, Self, TypeVar

from metastore.base import clock
from metastore.client.arguments import to_timeout
from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.leader import start_task
from metastore.client.runs.dispatcher import LOG, Dispatcher, dispatchers
from metastore.client.runs.servers import start_or_defer
from metastore.client.runs.threads import Threads

# The time for a run to end when its client or its application ends. gunicorn and Kubernetes kill a
# process after 30 s, and it has other things to do before.
FINISH_S = 20.0
UNWIND_S = 1.0  # the extra time for runs that are then cancelled to store their results
QUIET_S = 0.5  # log a warning if a shutdown waits this long for runs to finish
POLL_INTERVAL_S = 0.005  # how often to check whether a stopping run has finished

Started = TypeVar("Started", bound=Dispatcher)


class BaseHandle(ProcessBound, Generic[Started]):
    """The common base of the threaded and asyncio handles."""

    def __init__(self, dispatcher: Started) -> None:
        self._dispatcher = dispatcher
        self.name = dispatcher.name
        """The name of the job or the queue."""
        _finish_before_executors()
        dispatcher.declare()

    def _stop(self, timeout_s: float | timedelta | None) -> Iterator[float]:
        """Yields the seconds that the caller must sleep, until the dispatcher has ended."""
        timeout_s = to_timeout(timeout_s)
        dispatcher = self._dispatcher
        dispatcher.stop()
        deadline = math.inf if timeout_s is None else clock.now() + timeout_s
        while not dispatcher.has_ended and clock.now() < deadline:
            if dispatcher.is_calling_here or dispatcher.renewer.is_interrupted():
                return
            yield POLL_INTERVAL_S

    def _end_block(self) -> Iterator[float]:
        yield from finish([self._dispatcher], None)
        if not self._dispatcher.is_busy:
            yield from self._stop(None)


class Handle(BaseHandle[Started]):
    """A job or a consumer of the threaded client."""

    def __init__(self, dispatcher: Started) -> None:
        super().__init__(dispatcher)
        start_or_defer(dispatcher)

    def stop(self, timeout_s: float | timedelta | None = None) -> bool:
        """Stops the job or consumer in this process. Other processes keep running it.

        If the function is running, this sets the `stop` event of its argument and waits for it to
        return. It does not wait if it is called from the function itself, or from a signal handler
        that interrupted the client.

        Args:
            timeout_s: How many seconds to wait, or None to wait indefinitely.

        Returns:
            False if the function is still running, or its result is not stored yet. This process
            keeps its tick or its messages until then. A run past its time limit does not count.
        """
        for pause_s in self._stop(timeout_s):
            time.sleep(pause_s)
        return not self._dispatcher.is_busy

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for pause_s in self._end_block():
            time.sleep(pause_s)


class AsyncHandle(BaseHandle[Started], AsyncOnly):
    """A job or a consumer of the asyncio client."""

    def __init__(self, dispatcher: Started) -> None:
        super().__init__(dispatcher)
        loop, ended = asyncio.get_running_loop(), AsyncSignal()

        def report_end() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(ended.set)

        async def wait() -> None:
            try:
                await ended.wait()
            finally:
                # Stop before the runs see their cancellation, so it does not count as a failure.
                dispatcher.stop()

        dispatcher.call_at_end(report_end)
        # `asyncio.run` cancels this task at its end, perhaps before it has begun.
        dispatcher.stop_with(start_task(wait()))
        dispatcher.start()

    async def stop(self, timeout_s: float | timedelta | None = None) -> bool:
        """Stops the job or consumer in this process. Other processes keep running it.

        See `metastore.Handle.stop` for details.
        """
        for pause_s in self._stop(timeout_s):
            await asyncio.sleep(pause_s)
        return not self._dispatcher.is_busy

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for pause_s in self._end_block():
            await asyncio.sleep(pause_s)


def must_close_later(renewer: LeaseRenewer) -> bool:
    """Returns whether `close` must move to another thread. It cannot wait for runs in one of these
    runs or in a signal handler that has interrupted the client, and it must keep the lock order."""
    own = [one for one in dispatchers() if one.renewer is renewer]
    is_in_run = any(one.is_calling_here for one in own)
    return is_in_run or (bool(own) and renewer.is_interrupted()) or renewer.holds_inner_lock()


def finish_runs(renewer: LeaseRenewer, timeout_s: float | None) -> Iterator[float]:
    """Stops the jobs and consumers of a client. Yields the seconds that the caller must sleep,
    until their runs have ended. The client stays open meanwhile, because the functions use it."""
    return shut_down([one for one in dispatchers() if one.renewer is renewer], timeout_s)


def shut_down(stopped: list[Dispatcher], timeout_s: float | None) -> Iterator[float]:
    """Cancels the runs that are in a wait at the limit, so that they hand their work back while the
    client is open, and lose no attempt. Any other run keeps what it holds. A cancelled coroutine
    would release its locks, although a thread that it has started may still be working."""
    yield from finish(stopped, timeout_s)
    deadline = clock.now() + UNWIND_S
    ending: set[Dispatcher] = set()  # those that can be expected to store their results soon
    while clock.now() < deadline:
        for dispatcher in stopped:
            has_cancelled = dispatcher.cancel_waiting_calls()
            # After a second Ctrl-C, `asyncio.run` has cancelled the calls already.
            if has_cancelled or not dispatcher.is_calling:
                ending.add(dispatcher)
        if not any(dispatcher.is_busy for dispatcher in ending):
            break
        yield POLL_INTERVAL_S
    if names := [one.name for one in stopped if one.leave_calls()]:
        text = "leaving runs unfinished at shutdown: names=%r; call `check` regularly in long runs"
        LOG.warning(text, names)


def finish(stopped: Iterable[Dispatcher], timeout_s: float | None) -> Iterator[float]:
    """Stops these jobs and consumers, and waits for their runs. Cancels nothing."""
    started_at, limit_s = clock.now(), FINISH_S if timeout_s is None else timeout_s
    awaited = []
    for one in stopped:
        one.stop()
        if not one.is_calling_here:
            # A `with` block, `close` and interpreter exit share one limit.
            one.awaited_until = min(one.awaited_until, started_at + limit_s)
            awaited.append(one)
    has_warned = False
    try:
        while awaited := [
            one for one in awaited if one.is_busy and clock.now() < one.awaited_until
        ]:
            if clock.now() - started_at >= QUIET_S and not has_warned:
                has_warned = True
                text = "waiting up to %g s for runs to finish: names=%r"
                LOG.warning(text, limit_s, [one.name for one in awaited])
            yield POLL_INTERVAL_S
    finally:
        for one in awaited:  # if Ctrl-C ended the wait, do not wait for these runs again
            one.awaited_until = -math.inf


@atexit.register  # runs before the lease renewer's exit hook, which was registered earlier
def _finish_at_exit() -> None:
    with suppress(KeyboardInterrupt):  # Ctrl-C ends the wait without printing a traceback
        for pause_s in shut_down(dispatchers(), None):
            time.sleep(pause_s)


@functools.cache
def _finish_before_executors() -> None:
    """Python shuts its executors down before `atexit`, but a run may need one. Only a private hook
    comes earlier. Without it, such a run is interrupted, and repeated by the next process."""
    pool_threads = getattr(executors, "_threads_queues", {})

    def finish_first() -> None:
        ending = {threading.main_thread(), threading.current_thread(), *list(pool_threads)}
        ending.update(getattr(process_executors, "_threads_wakeups", ()))
        if any(not one.daemon and one not in ending for one in threading.enumerate()):
            return  # the application is still running in another thread
        _finish_at_exit()
        if Threads.busy:
            # Python would wait for the executor of a hung run, whose threads are daemons, too.
            for one in [one for one in list(pool_threads) if one.daemon]:
                del pool_threads[one]

    with suppress(AttributeError, RuntimeError):
        # The newest hook runs first, and this module registers its own on import.
        process_executors = import_module("concurrent.futures.process")
        threading._register_atexit(finish_first)  # type: ignore[attr-defined]

"""Decides when, and in which process, the threaded client's jobs and consumers start.

A server's master process must not run jobs, because it outlives each reload, and a fork would copy
any locks that a job's threads hold. frameworks.py detects the well-known servers.
"""

import atexit
import mmap
import os
import threading

from metastore.base import redirection
from metastore.client.jobs import frameworks
from metastore.client.jobs.dispatcher import LOG, Dispatcher, dispatchers

UNSTARTED_S = 60.0  # warn if no process has started a declared job after this long


class _Deferred:
    """The jobs that wait for `start_jobs`. A forked process has a copy."""

    def __init__(self) -> None:
        self.waiting: list[Dispatcher] = []
        # Shared memory lets the master process see that a worker has started the jobs.
        self.has_started = mmap.mmap(-1, 1)
        self._watched_by = 0  # PID of the process that will warn about unstarted jobs

    def add(self, dispatcher: Dispatcher) -> None:
        self.waiting.append(dispatcher)
        if len(self.waiting) == 1:
            self._watched_by = os.getpid()
            atexit.register(self._warn)
            timer = threading.Timer(UNSTARTED_S, self._warn)
            timer.name, timer.daemon = "metastore-deferred-jobs", True
            timer.start()

    def _warn(self) -> None:
        names = [one.name for one in self.waiting]
        if self._watched_by == os.getpid() and not self.has_started[0]:
            self._watched_by = 0
            text = "deferred jobs were never started; call metastore.start_jobs() in each worker"
            LOG.warning("%s: names=%r", text, names)


_deferred: _Deferred | None = None


def defer_jobs() -> None:
    """Defers the threaded client's new jobs and consumers until `start_jobs` is called.

    Call this before `every` and `consume` in a master process that forks its workers. It is not
    needed with gunicorn or uWSGI. A warning is logged if no process has started the jobs after a
    minute, or when the process exits.
    """
    global _deferred
    _deferred = _deferred or _Deferred()


def start_jobs() -> None:
    """Starts the jobs and consumers that `defer_jobs` deferred, in this process.

    Call this in each worker after the fork. Jobs that the process declares later start immediately.
    Calling it again has no effect.
    """
    global _deferred
    deferred, _deferred = _deferred, None
    if deferred is not None:
        deferred.has_started[0] = 1
        for dispatcher in deferred.waiting:
            dispatcher.start()


def start_or_defer(dispatcher: Dispatcher) -> None:
    """Starts a job or a consumer of the threaded client, unless this is the wrong process."""
    if frameworks.is_reloader() or (redirection.active and redirection.active.holds(dispatcher)):
        return
    if frameworks.lacks_threads():
        LOG.warning("job cannot run; start uWSGI with --enable-threads: name=%r", dispatcher.name)
    frameworks.call_before_reloading(_stop_without_waiting)
    if _deferred is None and frameworks.call_in_workers(start_jobs):
        defer_jobs()
    if _deferred is None:
        dispatcher.start()
    else:
        _deferred.add(dispatcher)


def _stop_without_waiting() -> None:
    for one in dispatchers():
        one.stop()

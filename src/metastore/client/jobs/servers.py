"""Decides in which process, and when, the jobs and consumers of the threaded client start.

The master process of a server must run no job. It outlives each reload, and a fork would copy the
locks that the threads of a job hold. integrations/servers.py recognizes the well-known servers.
"""

import atexit
import mmap
import os
import threading

from metastore.base import redirection
from metastore.client.jobs.dispatcher import LOG, Dispatcher, dispatchers
from metastore.integrations import servers

UNSTARTED_S = 60.0  # after this time, a job that no process has started causes a warning


class _Deferred:
    """The jobs that wait for `start_jobs`. A forked process has a copy."""

    def __init__(self) -> None:
        self.waiting: list[Dispatcher] = []
        self.has_started = mmap.mmap(-1, 1)  # shared, so that the master sees the start in a worker
        self._watched_by = 0  # the process that will give the warning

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
    """Lets later jobs and consumers of the threaded client wait for `start_jobs`.

    Call it before `every` and `consume` in a master process that forks its workers. gunicorn and
    uWSGI do not need it. If no process has started the jobs after a minute, or at the end of the
    program, a warning is logged.
    """
    global _deferred
    _deferred = _deferred or _Deferred()


def start_jobs() -> None:
    """Starts the jobs and consumers that `defer_jobs` has held back, in this process.

    Call it in each worker, after the fork. Later jobs of this process start at once. Further calls
    do nothing.
    """
    global _deferred
    deferred, _deferred = _deferred, None
    if deferred is not None:
        deferred.has_started[0] = 1
        for dispatcher in deferred.waiting:
            dispatcher.start()


def start_or_defer(dispatcher: Dispatcher) -> None:
    """Starts a job or a consumer of the threaded client, unless this is the wrong process."""
    if servers.is_reloader() or (redirection.active and redirection.active.holds(dispatcher)):
        return
    if servers.lacks_threads():
        LOG.warning("job cannot run; start uWSGI with --enable-threads: name=%r", dispatcher.name)
    servers.call_before_reloading(_stop_without_waiting)
    if _deferred is None and servers.call_in_workers(start_jobs):
        defer_jobs()
    if _deferred is None:
        dispatcher.start()
    else:
        _deferred.add(dispatcher)


def _stop_without_waiting() -> None:
    for one in dispatchers():
        one.stop()

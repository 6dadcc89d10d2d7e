"""Decides when, and in which process, the threaded client's jobs and consumers start.

A server's master process must not run jobs, because it outlives each reload, and a fork would copy
any locks that a job's threads hold. frameworks.py detects the well-known servers.

A process pool's worker skips the jobs of a module that it imports for a task. Otherwise, a consumer
that uses a pool would turn each worker into another consumer with another pool. While
`multiprocessing` repeats the parent's imports in a new child, jobs wait until it is known whether
the child is a pool's worker. Any other child may be a server's worker, so it starts them with a
warning. `defer_jobs` and `start_jobs` override both rules.
"""

import atexit
import mmap
import os
import threading

from metastore.base import redirection
from metastore.client.recipes.leader import LEADERS, Leader
from metastore.client.runs import frameworks
from metastore.client.runs.dispatcher import LOG, Dispatcher, dispatchers

UNSTARTED_S = 60.0  # warn if no process has started the deferred jobs after this long
SKIPPED_WARNING = (
    "jobs and consumers that a task imports do not start in a process pool's worker; declare them "
    "in a module that the tasks do not import, or call metastore.start_jobs() in the worker to run "
    "them there"
)
REIMPORTED_WARNING = (
    "multiprocessing has imported jobs or consumers again, so they also run in this child process; "
    'declare them in the startup hook of your server, or else under `if __name__ == "__main__":`'
)
INHERITED_WARNING = (
    "jobs and consumers that the fork server has imported do not start in its children; call "
    'metastore.start_jobs() to run them here, or declare them under `if __name__ == "__main__":`'
)
LEFT_TO_CHILD_WARNING = (
    "the reloader stops its jobs, consumers and leaders, and its child does not run those under "
    '`if __name__ == "__main__":`; declare them in the lifespan handler'
)


class _Deferred:
    """The jobs that wait for `start_jobs`. A forked process has a copy."""

    def __init__(self) -> None:
        self.waiting: list[Dispatcher] = []
        self.process_id = os.getpid()
        # Shared memory lets the master process see that a worker has started the jobs.
        self.has_started = mmap.mmap(-1, 1)
        self._watched_by = 0  # PID of the process that will warn about unstarted jobs

    def add(self, dispatcher: Dispatcher) -> None:
        self.waiting.append(dispatcher)
        # A child that repeats its parent's imports cannot see whether the parent has started them.
        is_repeated = frameworks.is_pool_import() or frameworks.is_child_starting()
        if len(self.waiting) == 1 and not is_repeated:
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

# These hold process IDs, because the children of a fork server inherit them.
_skipped: dict[Dispatcher, int] = {}  # the jobs that a child process has imported, but not started
_start_jobs_called_by = 0
_warned_by: dict[str, int] = {}


def defer_jobs() -> None:
    """Defers the threaded client's new jobs and consumers until `start_jobs` is called.

    Call this before `every` and `consume` in a master process that forks its workers. It is not
    needed with gunicorn or uWSGI. A warning is logged if no process has started the jobs after a
    minute, or when the process exits. A child of `multiprocessing` that imports the module again
    does not warn.
    """
    global _deferred
    _drop_masters_deferral()
    _deferred = _deferred or _Deferred()


def _drop_masters_deferral() -> None:
    """A dirty worker of gunicorn inherits the jobs that the master keeps for the other workers."""
    global _deferred
    if _deferred and _deferred.process_id != os.getpid() and frameworks.is_dirty_worker():
        _deferred = None


def start_jobs() -> None:
    """Starts the jobs and consumers that `defer_jobs` deferred, in this process.

    Call this in each worker after the fork. Jobs that the process declares later start immediately.
    Calling it again has no effect.

    In a process pool's worker, this also starts the jobs and consumers of the modules that its
    tasks import, whether it is called before or after the import. A later `defer_jobs` defers new
    jobs again.
    """
    global _deferred, _start_jobs_called_by
    _start_jobs_called_by = os.getpid()
    for dispatcher in list(_skipped):
        del _skipped[dispatcher]
        dispatcher.start()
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
    _drop_masters_deferral()
    if _deferred is None and frameworks.call_in_workers(start_jobs):
        defer_jobs()

    if _deferred is not None:
        _deferred.add(dispatcher)
    elif _start_jobs_called_by == os.getpid():
        dispatcher.start()
    elif frameworks.is_pool_import():
        _warn_once(SKIPPED_WARNING, dispatcher)
        _skipped[dispatcher] = os.getpid()
    elif frameworks.is_child_starting():
        _skipped[dispatcher] = os.getpid()
        frameworks.call_before_own_target(_start_reimported)
    else:
        dispatcher.start()


def _start_reimported() -> None:
    for dispatcher, importer_id in list(_skipped.items()):
        if importer_id == os.getpid():
            _warn_once(REIMPORTED_WARNING, dispatcher)
            del _skipped[dispatcher]
            dispatcher.start()
        else:
            _warn_once(INHERITED_WARNING, dispatcher)


def keep_out_of_reloader(leader: Leader) -> None:
    """Stops a background leader only after the import, because the import may wait for its work."""
    frameworks.call_before_reloading(_stop_without_waiting)
    if frameworks.is_django_reloader():  # it has no such hook
        text = "reloader will keep running the old code of a leader: name=%r; start it in wsgi.py"
        LOG.warning(text, leader._campaign._name)


def declare_again(dispatcher: Dispatcher) -> None:
    """Starts a job that was skipped during an import, if a task now declares it explicitly."""
    if dispatcher in _skipped:
        del _skipped[dispatcher]
        start_or_defer(dispatcher)


def _warn_once(text: str, dispatcher: Dispatcher) -> None:
    if _warned_by.get(text) != os.getpid():
        _warned_by[text] = os.getpid()
        LOG.warning("%s: name=%r", text, dispatcher.name)


def _stop_without_waiting() -> None:
    names = [one.name for one in dispatchers()] + [one._campaign._name for one in list(LEADERS)]
    if names and not frameworks.reruns_main_block():
        LOG.warning("%s: names=%r", LEFT_TO_CHILD_WARNING, names)
    for one in dispatchers():
        one.stop()
    for leader in list(LEADERS):
        leader._campaign.stop()

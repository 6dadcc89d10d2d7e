"""Waits for the store where an error would lose an accepted task, and bounds all other waits."""

import logging
import os
import time
from collections.abc import Callable
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from celery import signals
from celery.worker import state

from metastore.client.errors import OutcomeUnknown, Unavailable
from metastore.integrations.celery.internals import current_requests
from metastore.integrations.waiting import persist
from metastore.transport.protocol.operations import Flag

LOG = logging.getLogger("metastore.celery")
CONNECT_S = 4.0  # Celery's default of broker_connection_timeout
PROBE_S = 0.5
PROBING_S = 5.0  # covers the four reconnects of Celery's default retry policy

T = TypeVar("T")

_main_process_ids: set[int] = set()  # the processes of a pool can inherit it


@signals.worker_ready.connect  # type: ignore[untyped-decorator]
def _on_worker_ready(**_: object) -> None:
    _main_process_ids.add(os.getpid())


def is_in_task() -> bool:
    """Returns whether a worker runs a task in this thread. That task may be calling another one."""
    return any(not (request.called_directly or request.is_eager) for request in current_requests())


def admission_of_caller(*, ends_task: bool = False) -> int:
    """Returns how a full store admits a write of this thread.

    `ends_task` marks what Celery writes when a task ends: its state, its part of a chord and its
    error callbacks. The main process does this for a task that expired or crashed, and must never
    wait for space, because it sends the acknowledgements."""
    if is_in_task():
        return Flag.ACCEPTED_WORK
    return Flag.EXEMPT if ends_task and os.getpid() in _main_process_ids else Flag.NEW_WORK


def through_outage(what: str, call: Callable[[], T]) -> T:
    """Repeats the call until the store is available and has space. `what` names it in the log."""
    try:
        return persist(what, call, LOG, _obey_shutdown)
    except NotImplementedError:
        # A cold shutdown of the solo pool raises it in the task, which would then count as failed.
        _obey_shutdown()
        raise


def _obey_shutdown() -> None:
    """A warm shutdown waits for a task. The flag of a cold one can be the exit code 0."""
    is_cold = state.should_terminate is not None and state.should_terminate is not False
    if is_cold or not is_in_task():
        state.maybe_shutdown()


def through_outage_in_task(what: str, call: Callable[[], T]) -> T:
    """Celery drops a task that cannot send its retry or its successor. Other senders, such as a web
    request, get the error."""
    return through_outage(what, call) if is_in_task() else call()


class Attempts:
    """The time limits of one kombu connection.

    The client already retries a request until its time limit, which covers a failover. After such
    an attempt has failed, kombu reconnects several times. These reconnects are only short probes,
    so that Celery's default policy ends after about 10 seconds, and a longer policy still works.
    """

    def __init__(self, connect_timeout_s: float | None) -> None:
        # One timeout to find the leader, and one for its reply.
        self.timeout_s = 2 * (connect_timeout_s or CONNECT_S)
        self._probes_until = 0.0

    @property
    def is_probing(self) -> bool:
        return time.monotonic() < self._probes_until

    def run(self, what: str, call: Callable[[], T]) -> T:
        """Makes one attempt, or as many as needed inside a task."""
        try:
            return through_outage_in_task(what, call)
        except (Unavailable, OutcomeUnknown):
            self._probes_until = time.monotonic() + PROBING_S
            raise


# kombu replaces the transport of a connection after each error.
_attempts: WeakKeyDictionary[Any, Attempts] = WeakKeyDictionary()


def attempts_of(connection: Any) -> Attempts:
    return _attempts.setdefault(connection, Attempts(connection.connect_timeout))

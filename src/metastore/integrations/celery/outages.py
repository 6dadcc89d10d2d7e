"""Waits for the cluster where an error would lose a task that has been accepted."""

import logging
import time
from collections.abc import Callable
from typing import Any, TypeVar

from celery import current_app
from celery.worker import state

from metastore.client.errors import OutcomeUnknown, Unavailable

LOG = logging.getLogger("metastore.celery")
RETRY_S = 1.0

T = TypeVar("T")


def through_outage(what: str, call: Callable[[], T]) -> T:
    """Repeats the call until the cluster replies. `what` names it in the log."""
    while True:
        try:
            return call()
        except (Unavailable, OutcomeUnknown) as error:
            if not running_request():
                state.maybe_shutdown()  # the event loop of a worker must still obey signals
            LOG.warning("cannot %s; trying again: %s", what, error)
            time.sleep(RETRY_S)


def running_request() -> Any:
    """Returns the request of the task that a worker runs in this thread, or None."""
    task = current_app.current_worker_task
    return None if task is None or task.request.is_eager else task.request


def through_outage_in_task(what: str, call: Callable[[], T]) -> T:
    """Celery drops a task that cannot send its retry or its successor. Other senders, such as a web
    request, get the error."""
    return through_outage(what, call) if running_request() else call()

"""Waits for the cluster where an error would lose a task that has been accepted."""

import logging
import time
from collections.abc import Callable
from typing import TypeVar

from celery import current_app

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
            LOG.warning("cannot %s; trying again: %s", what, error)
            time.sleep(RETRY_S)


def is_in_task() -> bool:
    """Returns whether a worker runs a task in this thread."""
    task = current_app.current_worker_task
    return task is not None and not task.request.is_eager


def through_outage_in_task(what: str, call: Callable[[], T]) -> T:
    """Celery drops a task that cannot send its retry or its successor. Other senders, such as a web
    request, get the error."""
    return through_outage(what, call) if is_in_task() else call()

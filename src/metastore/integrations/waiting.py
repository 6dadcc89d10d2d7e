"""Lets a running task wait through an outage, and for space in a store at its ceiling."""

import logging
import time
from collections.abc import Callable
from typing import TypeVar

from metastore.client.errors import OutcomeUnknown, RequestRefused, Unavailable
from metastore.transport.protocol.results import Code

RETRY_S = 1.0
WARNING_INTERVAL_S = 30.0  # a store can stay full for hours, with many waiting tasks

T = TypeVar("T")

_next_warnings: dict[str, float] = {}


def persist(what: str, call: Callable[[], T], log: logging.Logger, check: Callable[[], None]) -> T:
    """Repeats the call until the store serves it, or `check` raises. `what` names it in the log."""
    while True:
        try:
            return call()
        except (Unavailable, OutcomeUnknown) as error:
            log.warning("cannot %s, retrying: error=%s", what, error)
        except RequestRefused as error:
            warn_if_full_else_raise(what, error, log)
        check()
        time.sleep(RETRY_S)


def warn_if_full_else_raise(what: str, error: RequestRefused, log: logging.Logger) -> None:
    if error.code != Code.RESOURCE_EXHAUSTED:
        raise error
    if (now := time.monotonic()) >= _next_warnings.get(what, now):
        _next_warnings[what] = now + WARNING_INTERVAL_S
        log.warning("cannot %s, waiting for space: error=%s", what, error)

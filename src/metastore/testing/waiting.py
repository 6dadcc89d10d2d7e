"""Waits for conditions instead of fixed times. This module is the lowest layer of the kit."""

import time
from collections.abc import Callable

from metastore.base import clock

WAIT_S = 30.0
# The pauses grow with the wait, because a condition takes processor time from the nodes.
_BACKOFF_S_MIN, _BACKOFF_S_MAX = 0.02, 0.1


def eventually[T](what: str, condition: Callable[[], T | None], timeout_s: float = WAIT_S) -> T:
    """Waits until the condition returns a true value, and returns that value.

    Exceptions from the condition propagate. Raises TimeoutError after `timeout_s` seconds, with
    `what` in the message.
    """
    began_s = clock.now()
    while True:
        value = condition()
        if value:
            return value
        waited_s = clock.now() - began_s
        if waited_s >= timeout_s:
            raise TimeoutError(f"timed out after {timeout_s:g} s waiting for: {what}")
        time.sleep(min(_BACKOFF_S_MIN + waited_s / 5, _BACKOFF_S_MAX))

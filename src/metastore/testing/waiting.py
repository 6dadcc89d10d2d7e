"""Waits for conditions instead of fixed times. This module is the lowest layer of the kit."""

import time
from collections.abc import Callable
from typing import TypeVar

LIMIT_S = 30.0
# The pauses grow with the wait, because a condition takes processor time from the nodes.
_PAUSE_S_MIN, _PAUSE_S_MAX = 0.02, 0.1

T = TypeVar("T")


def eventually(what: str, condition: Callable[[], T | None], limit_s: float = LIMIT_S) -> T:
    """Waits until the condition returns a true value, and returns this value. Errors of the
    condition are passed on. Raises TimeoutError after `limit_s` seconds; the message contains
    `what`."""
    began_s = time.monotonic()
    while True:
        value = condition()
        if value:
            return value
        waited_s = time.monotonic() - began_s
        if waited_s >= limit_s:
            raise TimeoutError(f"waited {limit_s:g} s in vain: {what}")
        time.sleep(min(_PAUSE_S_MIN + waited_s / 5, _PAUSE_S_MAX))

"""Waits for conditions instead of fixed times. This module is the lowest layer of the kit."""

import time
from collections.abc import Callable
from typing import TypeVar

LIMIT_S = 30.0
_PAUSE_S = 0.02

T = TypeVar("T")


def eventually(what: str, condition: Callable[[], T | None], limit_s: float = LIMIT_S) -> T:
    """Waits until the condition returns a true value, and returns this value. Errors of the
    condition are passed on. Raises TimeoutError after `limit_s` seconds; the message contains
    `what`."""
    deadline = time.monotonic() + limit_s
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() >= deadline:
            raise TimeoutError(f"waited {limit_s:g} s in vain: {what}")
        time.sleep(_PAUSE_S)

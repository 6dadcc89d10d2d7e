"""Lets a running task wait through an outage, and for space in a store at its ceiling."""

import logging
import time
from collections.abc import Callable

from metastore.client.errors import OutcomeUnknown, RequestRefused, Unavailable
from metastore.transport.protocol.results import Code

RETRY_S = 1.0
WARNING_INTERVAL_S = 30.0  # rate limit for warnings, because a store can stay full for hours


_next_warnings: dict[str, float] = {}


def retry_until_available[T](
    what: str,
    call: Callable[[], T],
    log: logging.Logger,
    check: Callable[[Exception], None],
    pause_s: float = RETRY_S,
) -> T:
    """Repeats the call until the store serves it. `check` gets each error, and can end the wait by
    raising. `what` names the call in the log."""
    while True:
        try:
            return call()
        except (Unavailable, OutcomeUnknown) as error:
            check(error)
            log.warning("cannot %s, retrying: error=%s", what, error)
        except RequestRefused as error:
            if error.code != Code.RESOURCE_EXHAUSTED:
                raise
            check(error)
            if (now := time.monotonic()) >= _next_warnings.get(what, now):
                _next_warnings[what] = now + WARNING_INTERVAL_S
                log.warning("cannot %s, waiting for space: error=%s", what, error)
        time.sleep(pause_s)

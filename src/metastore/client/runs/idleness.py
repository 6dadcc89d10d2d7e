"""Tells the test clock (testing/clock.py) when a dispatcher has done all work that is due."""

import math
from collections.abc import Callable

from metastore.client.runs.calls import Call

NOT_IDLE = -1  # less than any number of refreshes
# Each gets every call of a dispatcher that has ended, with its exception.
CALL_OBSERVERS: list[Callable[[Call, BaseException | None], object]] = []


def report_end(call: Call, failure: BaseException | None) -> None:
    for observe in CALL_OBSERVERS:
        observe(call, failure)


class Idleness:
    """The clock counts up `refreshes` and wakes the dispatcher, which then looks at the store and
    the time again, and marks what it has found."""

    def __init__(self) -> None:
        self.refreshes = 0
        # The value of `refreshes` before the last check that found no work.
        self._idle_after: float = NOT_IDLE

    @property
    def has_test_clock(self) -> bool:
        return self.refreshes > 0

    @property
    def has_found_no_work(self) -> bool:
        """Whether a check since the last refresh has found no work."""
        return self._idle_after >= self.refreshes

    def mark_idle(self, refreshes: int) -> None:
        """Records that a check has found no work. `refreshes` was read before that check."""
        self._idle_after = refreshes

    def mark_standing_by(self) -> None:
        """Records that this process has no work, whatever a later refresh makes due."""
        self._idle_after = math.inf

    def mark_not_idle(self) -> None:
        self._idle_after = NOT_IDLE

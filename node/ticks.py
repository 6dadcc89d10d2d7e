"""Measures the time of a node in ticks, which are the core's only unit of time.

The loop passes each tick to the core. After a pause of the process, it skips most of the ticks that
were due.
"""

from collections.abc import Callable

# Maximum ticks per turn, apart from deferred ticks, so that a node does not time out its peers
# after its own process was paused.
AT_ONCE_MAX = 2


class Ticks:
    """The ticks of one node.

    `clock` returns seconds and continues while the machine is suspended. `tick_s` is the length of
    a tick in seconds."""

    def __init__(self, clock: Callable[[], float], tick_s: float) -> None:
        self._clock = clock
        self.tick_s = tick_s
        self.next_s = 0.0  # the time of the next tick
        self.count = 0  # the number of ticks that `take` has returned
        # Further ticks that may wait for one turn. Only for an idle node without other members.
        self.deferred = 0

    def restart(self) -> None:
        """Starts the current tick again. The core then counts less time."""
        self.next_s = self._clock() + self.tick_s

    def take(self, now: float) -> int:
        """Returns the number of ticks that are due at `now`, without those that are skipped."""
        due_count = 1 + int((now - self.next_s) / self.tick_s)
        ticks = min(AT_ONCE_MAX + self.deferred, due_count)
        self.next_s = max(self.next_s + ticks * self.tick_s, now)
        self.count += ticks
        return ticks

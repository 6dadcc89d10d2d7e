"""A histogram with fixed buckets, for values that one thread measures and any thread reads."""

from bisect import bisect_left
from collections.abc import Sequence

# Upper bounds of the buckets. All nodes must have the same, so that Prometheus can add them up.
DURATION_BOUNDS_S = tuple(round(0.0001 * 2**step, 4) for step in range(17))  # 0.1 ms to 6.6 s
COUNT_BOUNDS = tuple(float(2**step) for step in range(13))  # 1 to 4096


class Histogram:
    """`counts` has one number for each bound, and one for the values above the last bound.

    Code that runs for each log entry changes `counts` and `total` itself, because a call of `add`
    would make every write slower."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float] = DURATION_BOUNDS_S) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.total = 0.0  # the sum of all values

    def add(self, value: float, count: int = 1) -> None:
        """Counts `value` as often as `count` says. Durations are in seconds."""
        self.counts[bisect_left(self.bounds, value)] += count
        self.total += value * count

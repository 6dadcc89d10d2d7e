"""The promise of docs/operations/limits.md about large deletes, as soak.py checks it.

A request can take longer than its limit only by the time that it has waited for a large delete.
This time has a limit, too, which grows with the number of deleted keys.
"""

import math
from dataclasses import dataclass

DELETE_S_PER_MILLION_KEYS = {"memory": 40, "rocksdb": 120}


class LargeDeletes:
    """The periods in which a delete of `key_count` keys was under way. Times are in seconds."""

    def __init__(self, engine: str, key_count: int) -> None:
        self.allowed_s = DELETE_S_PER_MILLION_KEYS[engine] * key_count / 1_000_000
        self._periods: list[tuple[float, float]] = []

    def begin(self, now: float) -> None:
        self._periods.append((now, math.inf))

    def end(self, now: float) -> None:
        self._periods[-1] = (self._periods[-1][0], now)

    def allowed_wait_s(self, sent_at: float, now: float) -> float:
        """Returns the part of the time since `sent_at` that the promise allows for deletes."""
        total_s = 0.0
        for begin, end in reversed(self._periods):
            if end <= sent_at:
                break
            total_s += min(self.allowed_s, min(end, now) - max(begin, sent_at))
        return total_s


@dataclass(slots=True)
class Times:
    """The durations of all requests of one kind. Without `deletes`, these requests must not wait
    for a large delete."""

    deletes: LargeDeletes | None
    count: int = 0
    total_s: float = 0.0
    slowest_s: float = 0.0
    recent_s: float = 0.0  # the slowest since the last report
    judged_s: float = 0.0  # the slowest, without the allowed wait for large deletes

    def add(self, sent_at: float, now: float) -> None:
        self.count += 1
        self.total_s += now - sent_at
        self.add_unanswered(sent_at, now)

    def add_unanswered(self, sent_at: float, now: float) -> None:
        took_s = now - sent_at
        self.slowest_s = max(self.slowest_s, took_s)
        self.recent_s = max(self.recent_s, took_s)
        if took_s > self.judged_s:
            wait_s = self.deletes.allowed_wait_s(sent_at, now) if self.deletes else 0.0
            self.judged_s = max(self.judged_s, took_s - wait_s)

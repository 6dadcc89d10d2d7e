"""The options that a worker applies to a message: its queue's, and those of the message."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from metastore.base import redirection

RETRY_DELAY_S_MAX = 3600  # the retry backoff stops growing at this delay
JITTER_MAX = 0.1  # the largest random addition to a backoff, as a fraction of it


@dataclass(frozen=True, slots=True)
class QueueRules:
    """The options of one queue. `prefix` is the whole prefix of its keys."""

    name: str
    prefix: bytes
    ttl_s: int
    max_attempts: int | None
    retry_delay_s: float
    limit: int | None
    omitted: frozenset[str] = frozenset()  # the options that the caller has left at their default

    def backoff_s(self, attempts: int, randbelow: Callable[[int], int]) -> float:
        """Returns the delay after this many failed attempts.

        Jitter spreads the messages that one outage has failed. It is added after the cap, where a
        long outage leaves all of them. A test's Clock gets none, so that it can advance exactly.
        """
        grown_s = self.retry_delay_s * (1 << min(max(attempts - 1, 0), 32))
        delay_s = max(self.retry_delay_s, min(grown_s, RETRY_DELAY_S_MAX))
        jitter_ms_max = int(delay_s * 1000 * JITTER_MAX)
        has_clock = redirection.active is not None and redirection.active.frozen_s() is not None
        if has_clock or not jitter_ms_max:
            return delay_s
        return delay_s + randbelow(jitter_ms_max + 1) / 1000

    def is_last(self, attempt: int) -> bool:
        return self.max_attempts is not None and attempt >= self.max_attempts

    def with_senders_attempts(self, max_attempts: int | None) -> QueueRules:
        """The lowest value that the sender or the worker has passed counts. None is the highest."""
        given = [max_attempts, None if "max_attempts" in self.omitted else self.max_attempts]
        lowest = min((one for one in given if one is not None), default=None)
        return replace(self, max_attempts=lowest)

"""Reports a queue whose messages all fail in this client (activity/reports.py).

A message that succeeds leaves no trace in the store, so only a worker can tell a few poison
messages from a broken consumer. It counts the failures since its last success in memory, and writes
nothing until they amount to a finding.
"""

import math
from weakref import WeakKeyDictionary

from metastore.activity.queues import FAILING_KEY, LATE_FACTOR, LATE_S_MAX, LATE_S_MIN, RETRYING_KEY
from metastore.activity.reports import FailureReport, first_line
from metastore.client import ops
from metastore.client.arguments import TTL_MAX_S
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.queues.yielding import Yielding
from metastore.client.requests.admission import exempt
from metastore.transport.protocol.queue_keys import stored_id

# So many messages must have kept failing for so long, which outlasts the usual rate limit window.
MESSAGES_MIN = 3
FAILING_S = 60
# After this many dead letters, the queue is reported as failing without waiting for FAILING_S.
DEAD_LETTERS_MIN = 5
GRACE_S = 60  # a failure report outlives the retry delay by this long, up to a maximum TTL
TTL_S_MAX = 600
REFRESH_S = 10  # minimum interval between similar reports, to limit a busy worker's writes
# A streak lapses after this long without a failure, because other workers may have finished its
# messages.
IDLE_S = 600
IDS_MAX = 100
QUEUES_MAX = 1000


class Streak:
    """The failures in one queue since the last success. A race between two threads can only
    miscount, so there is no lock."""

    def __init__(self, prefix: bytes) -> None:
        self._key = prefix + FAILING_KEY
        self._retrying_key = prefix + RETRYING_KEY
        self._retry_reported_at = -math.inf
        self.yielding = Yielding()
        self._success_token = 0  # the highest fencing token of a message that has succeeded
        self.late_after_s = math.ceil(LATE_S_MIN)  # a longer claim is probably hung
        self._reported_at = -math.inf
        self._reported_until = -math.inf
        self._reset()

    def _reset(self) -> None:
        self._ids: set[str] = set()
        self._attempts_count = 0
        self._dead_count = 0
        self._began_at = -math.inf
        self._lapses_at = -math.inf

    def succeed(self, renewer: LeaseRenewer, fencing_token: int, held_s: float) -> None:
        if LATE_FACTOR * held_s > self.late_after_s:
            self.late_after_s = math.ceil(min(LATE_FACTOR * held_s, LATE_S_MAX))
        self._success_token = max(self._success_token, fencing_token)
        self.yielding.succeed()
        if self._attempts_count:
            self._reset()
            if self._reported_until > renewer.now():
                self._reported_until = -math.inf
                renewer.send_later(ops.delete(self._key))

    def includes(self, message_id: str, attempt: int, fencing_token: int) -> bool:
        """Returns False for a message that was first tried before the last success. Otherwise, the
        retries of a few poison messages would look like a broken consumer in a quiet queue."""
        is_new = attempt == 1 and fencing_token > self._success_token
        return is_new or message_id in self._ids or not self._success_token

    def fail(
        self, renewer: LeaseRenewer, message_id: str, reason: str, delay_s: float | None
    ) -> None:
        """`delay_s` is the time until the retry, or None for a dead letter."""
        now = renewer.now()
        if now > self._lapses_at:
            self._reset()
            self._began_at = now
        self._lapses_at = max(self._lapses_at, now + (delay_s or 0) + IDLE_S)
        self._attempts_count += 1
        self._dead_count += delay_s is None
        if len(self._ids) < IDS_MAX:
            self._ids.add(message_id)
        is_lasting = len(self._ids) >= MESSAGES_MIN and now - self._began_at >= FAILING_S
        if is_lasting or self._dead_count >= DEAD_LETTERS_MIN:
            self._report(renewer, reason, min(math.ceil(delay_s or 0) + GRACE_S, TTL_S_MAX))

    def report_retry(self, renewer: LeaseRenewer, message_id: str, delay_s: float) -> None:
        """Names a message that returns unusually often. A survey reads only a few delayed
        messages, so scheduled ones could hide it for hours, until it becomes a dead letter."""
        now = renewer.now()
        if now >= self._retry_reported_at + REFRESH_S:
            self._retry_reported_at = now
            ttl_s = min(math.ceil(delay_s) + GRACE_S, TTL_MAX_S)
            report = ops.put(self._retrying_key, stored_id(message_id), ttl_s=ttl_s)
            renewer.send_later(exempt(report))

    def _report(self, renewer: LeaseRenewer, reason: str, ttl_s: int) -> None:
        now = renewer.now()
        # Never shorten the report, because an earlier failure's retry can be due later.
        until = max(now + ttl_s, self._reported_until)
        if now < self._reported_at + REFRESH_S and until < self._reported_until + REFRESH_S:
            return
        self._reported_at = now
        self._reported_until = until
        host, pid = renewer.environment.process()
        error = first_line(reason)
        count = self._attempts_count
        report = FailureReport(host=host, pid=pid, error=error, count=count)
        renewer.send_later(ops.put(self._key, report.encode(), ttl_s=round(until - now)))


# By client, because an application can create a new Queue object for each message.
_STREAKS: WeakKeyDictionary[LeaseRenewer, dict[bytes, Streak]] = WeakKeyDictionary()


def streak_of(renewer: LeaseRenewer, prefix: bytes) -> Streak:
    """Returns the streak of a client in the queue with this key prefix."""
    streaks = _STREAKS.setdefault(renewer, {})
    if (streak := streaks.get(prefix)) is None:
        if len(streaks) >= QUEUES_MAX:
            streaks.clear()
        streak = streaks[prefix] = Streak(prefix)
    return streak

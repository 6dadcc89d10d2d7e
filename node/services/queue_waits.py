"""Decides which idle worker a queue's message wakes. This module sends nothing.

The workers that wait for a queue form a line. For each message that a claim could take, one of them
is awake: it was woken less than PATIENCE_S ago, and has not ended its wait. The number of messages
is read from the store after every change, and no message is reserved. So nothing is lost if a woken
worker does not claim, and a wait can move to another node at any time.
"""

import math
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, Generic, NamedTuple, TypeVar

from metastore.engines.contract import Event
from metastore.engines.queues import Outlook
from metastore.engines.records import KEY, MOD
from metastore.engines.store import Store
from metastore.engines.watched_ranges import WatchedRanges
from metastore.transport.protocol.envelope import WaitedQueue, WaitRequest
from metastore.transport.protocol.queue_keys import waited_range

# A woken worker that takes longer to claim is replaced by two others, because it may be frozen.
PATIENCE_S: Final = 0.1
# A node that has not applied a worker's last claim would wake it for the same message again. The
# worker is skipped only for this long, because the store may have returned with an earlier state.
LAG_S_MAX: Final = 1.0
LAG_POLL_S: Final = 0.01
# While a message is delayed, the clock of the leader can jump, or another node can become leader.
CLOCK_CHECK_S: Final = 60.0

Owner = TypeVar("Owner")


class Wait(NamedTuple):
    request: WaitRequest
    opened_s: float


class Line(Generic[Owner]):
    """The workers that wait for one queue with the same concurrency limit."""

    def __init__(self, queue: WaitedQueue, newest: Wait) -> None:
        self.queue = queue
        self.newest = newest  # tells the leader's time
        self.asleep: dict[Owner, None] = {}  # the longest wait first, so that workers take turns
        self.awake: dict[Owner, float] = {}  # worker -> when its time to claim ends
        self.outlook = Outlook()
        self.late_count = 0  # the workers that have missed their time since the queue was empty

    def time_of(self, leader_ms: int) -> float:
        """Converts a time of the leader to this node's clock."""
        return self.newest.opened_s + (leader_ms - self.newest.request.now_ms) / 1000


class QueueWaits(Generic[Owner]):
    """All waits of a node. `wake` must be called in every turn, and at `next_s` of the `clock`."""

    def __init__(self, store: Store, clock: Callable[[], float]) -> None:
        self._store = store
        self._clock = clock
        self._waits: dict[Owner, Wait] = {}
        self._lines: WatchedRanges[dict[int | None, Line[Owner]]] = WatchedRanges()  # by limit
        self._check_s: dict[Line[Owner], float] = {}  # when to look at a line again
        self.next_s = math.inf  # no line needs a look before this time
        self.queues_count = 0  # the total over all waits

    def add(self, owner: Owner, request: WaitRequest) -> None:
        wait = self._waits[owner] = Wait(request, self._clock())
        self.queues_count += len(request.queues)
        for queue in request.queues:
            if (by_limit := self._lines.get(waited := waited_range(queue.prefix))) is None:
                self._lines.put(waited, by_limit := {})
            line = by_limit.setdefault(queue.limit, Line(queue, wait))
            line.newest, line.asleep[owner] = wait, None
            self._check_now(line)

    def remove(self, owner: Owner) -> None:
        """Ends a wait, if the owner has one. A message that it has not claimed wakes another."""
        if (wait := self._waits.pop(owner, None)) is not None:
            self.queues_count -= len(wait.request.queues)
            for line in filter(None, map(self._line_or_none, wait.request.queues)):
                line.asleep.pop(owner, None)
                if line.awake.pop(owner, None) is not None:
                    self._check_now(line)
                self._drop_if_empty(line)

    def on_events(self, events: Sequence[Event], first: int, *, has_gap: bool) -> None:
        """Notes the changes from the revision `first` on. After a large delete or a snapshot, the
        events are incomplete."""
        if not self._waits:
            return
        span = (events[0][0][MOD], events[-1][0][MOD]) if events else None
        if has_gap or span != (first, self._store.revision):
            changed = list(self._lines)
        else:
            changed = [found for record, _ in events for found in self._lines.find(record[KEY])]
        for by_limit in changed:
            for line in by_limit.values():
                self._check_now(line)

    def wake(self) -> list[tuple[Owner, tuple[int, ...]]]:
        """Returns the waits to wake, each with the positions of its queues that have messages."""
        if self.next_s == math.inf or self._store.is_applying:
            return []
        if (now := self._clock()) < self.next_s:
            return []
        lines = [line for line, check_s in self._check_s.items() if check_s <= now]
        # All lines come first, because a worker that prefers one queue must hear of each message.
        for line in lines:
            self._look_at(line, now)
        woken = [self._wake(one, line, now) for line in lines for one in self._choose(line, now)]
        for line in lines:
            self._plan(line, now)
        self.next_s = min(self._check_s.values(), default=math.inf)
        return woken

    def _look_at(self, line: Line[Owner], now: float) -> None:
        age_s = now - line.newest.opened_s
        now_ms = line.newest.request.now_ms + int(age_s * 1000)
        count_max = len(line.asleep) + len(line.awake)
        line.outlook = self._store.peek_queue(*line.queue, now_ms, count_max)
        if line.outlook.due_ms is not None and now >= line.newest.opened_s + CLOCK_CHECK_S:
            line.outlook = Outlook(max(1, line.outlook.free_count))  # the next wait brings the time
        late = [owner for owner, end_s in line.awake.items() if end_s <= now]
        for owner in late:
            del line.awake[owner]
        line.late_count = line.late_count + len(late) if line.outlook.free_count else 0

    def _choose(self, line: Line[Owner], now: float) -> list[Owner]:
        def may_wake(owner: Owner) -> bool:
            request, opened_s = self._waits[owner]
            return request.revision <= self._store.revision or now >= opened_s + LAG_S_MAX

        return list(islice(filter(may_wake, line.asleep), self._missing_count(line)))

    def _missing_count(self, line: Line[Owner]) -> int:
        return max(0, line.outlook.free_count + line.late_count - len(line.awake))

    def _wake(self, owner: Owner, line: Line[Owner], now: float) -> tuple[Owner, tuple[int, ...]]:
        lines = list(map(self._line_or_none, self._waits[owner].request.queues))
        line.awake[owner] = now + PATIENCE_S
        for other in filter(None, lines):
            other.asleep.pop(owner, None)
            self._drop_if_empty(other)
        return owner, tuple(
            at for at, other in enumerate(lines) if other and other.outlook.free_count
        )

    def _plan(self, line: Line[Owner], now: float) -> None:
        times = list(line.awake.values())
        if line.asleep and self._missing_count(line):
            times.append(now + LAG_POLL_S)
        if line.asleep and line.outlook.due_ms is not None:
            times += (line.time_of(line.outlook.due_ms + 1), line.newest.opened_s + CLOCK_CHECK_S)
        if times:
            self._check_s[line] = min(times)
        else:
            self._check_s.pop(line, None)
            self._drop_if_empty(line)

    def _check_now(self, line: Line[Owner]) -> None:
        self._check_s[line] = self.next_s = -math.inf

    def _line_or_none(self, queue: WaitedQueue) -> Line[Owner] | None:
        return (self._lines.get(waited_range(queue.prefix)) or {}).get(queue.limit)

    def _drop_if_empty(self, line: Line[Owner]) -> None:
        if line.asleep or line.awake or self._line_or_none(line.queue) is not line:
            return
        by_limit = self._lines.get(waited := waited_range(line.queue.prefix)) or {}
        del by_limit[line.queue.limit]
        if not by_limit:
            self._lines.remove(waited)
        self._check_s.pop(line, None)
        if not self._check_s:
            self.next_s = math.inf

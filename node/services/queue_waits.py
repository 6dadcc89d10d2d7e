"""Decides which idle worker a queue's message wakes. This module sends nothing.

The workers that wait for a queue form a line. For each message that a claim could take, one of them
is awake: it was woken less than PATIENCE_S ago, and has not ended its wait. The number of messages
is read from the store after every change, and no message is reserved. So nothing is lost if a woken
worker does not claim, and a wait can move to another node at any time.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final, Generic, NamedTuple, TypeVar

from metastore.engines.contract import Event
from metastore.engines.queues import NO_MESSAGES, Outlook
from metastore.engines.records import KEY, MOD
from metastore.engines.store import Store
from metastore.transport.protocol.envelope import WaitedQueue, WaitRequest
from metastore.transport.protocol.queue_keys import affected_queues

# A woken worker that takes longer to claim is replaced by two others, because it may be frozen.
PATIENCE_S: Final = 0.1
# A node that has not applied a worker's last claim would wake it for the same message again. The
# worker is skipped only for this long, because the store may have returned with an earlier state.
LAG_S_MAX: Final = 1.0
LAG_POLL_S: Final = 0.01
# While a message is delayed, the clock of the leader can jump, or another node can become leader.
CLOCK_CHECK_S: Final = 60.0
LOOKS_S_PER_TURN: Final = 0.02  # the remaining lines are looked at in the next turn
# After a look that takes SLOW_LOOK_S or longer, a queue rests for REST_FACTOR times as long. So one
# queue can neither use up the node's time nor delay the others.
SLOW_LOOK_S: Final = 0.001
REST_FACTOR: Final = 4
REST_S_MAX: Final = 0.2  # a look is also slow if the machine is suspended during it
# Limits the search for the queues of events, because one key can contain thousands of prefixes.
PREFIX_BYTES_MAX: Final = 1 << 20

Owner = TypeVar("Owner")


class Wait(NamedTuple):
    revision: int  # of the worker's last claim
    opened_s: float


class Lines(Generic[Owner]):
    """The lines of one queue. Its workers usually agree on the limit, so there is only one."""

    def __init__(self) -> None:
        self.by_limit: dict[int | None, Line[Owner]] = {}
        self.rests_until_s = -math.inf


class Line(Generic[Owner]):
    """The workers that wait for one queue with the same concurrency limit."""

    def __init__(self, queue: WaitedQueue, group: Lines[Owner]) -> None:
        self.queue = queue
        self.group = group
        self.joined_s = 0.0  # when the newest wait began
        # Worker -> the leader's clock minus this node's, according to that worker. The longest wait
        # comes first, so that workers take turns.
        self.asleep: dict[Owner, float] = {}
        self.awake: dict[Owner, float] = {}  # worker -> when its time to claim ends
        self.outlook = NO_MESSAGES
        self.late_count = 0  # the workers that have missed their time since the queue was empty

    @property
    def offset_s(self) -> float:
        """The fastest clock counts, so a wrong one can cause empty claims, but delays no other
        worker. It stops counting when its own worker is woken."""
        return max(self.asleep.values(), default=0.0)


class QueueWaits(Generic[Owner]):
    """All waits of a node. `wake` must be called in every turn, and at `next_s` of the `clock`."""

    def __init__(self, store: Store, clock: Callable[[], float]) -> None:
        self._store = store
        self._clock = clock
        self._waits: dict[Owner, tuple[Wait, list[Line[Owner]]]] = {}
        self._lines: dict[bytes, Lines[Owner]] = {}  # by the prefix of the queue
        # When to look at a line again. The line that has waited longest for its look comes first.
        self._check_s: dict[Line[Owner], float] = {}
        self.next_s = math.inf  # no line needs a look before this time
        self.queues_count = 0  # the total over all waits

    def add(self, owner: Owner, request: WaitRequest) -> None:
        now = self._clock()
        _, lines = self._waits[owner] = Wait(request.revision, now), []
        self.queues_count += len(request.queues)
        for queue in request.queues:
            group = self._lines.setdefault(queue.prefix, Lines())
            line = group.by_limit.setdefault(queue.limit, Line(queue, group))
            line.joined_s, line.asleep[owner] = now, request.now_ms / 1000 - now
            lines.append(line)
            self._check_now(line)

    def remove(self, owner: Owner) -> None:
        """Ends a wait, if the owner has one. A message that it has not claimed wakes another."""
        _, lines = self._waits.pop(owner, (None, []))
        self.queues_count -= len(lines)
        for line in lines:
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
        is_complete = not has_gap and span == (first, self._store.revision)
        for group in self._changed_by(events) if is_complete else self._lines.values():
            for line in group.by_limit.values():
                if line.asleep:
                    self._check_now(line)

    def _changed_by(self, events: Sequence[Event]) -> Iterable[Lines[Owner]]:
        """Returns all queues if it takes too long to find those of the events."""
        changed: dict[Lines[Owner], None] = {}
        prefix_bytes = 0
        for record, _ in events:
            for prefix in affected_queues(record[KEY]):
                prefix_bytes += len(prefix)
                if prefix_bytes > PREFIX_BYTES_MAX:
                    return self._lines.values()
                if prefix in self._lines:
                    changed[self._lines[prefix]] = None
        return changed

    def wake(self) -> list[tuple[Owner, tuple[int, ...]]]:
        """Returns the waits to wake, each with the positions of its queues that have messages."""
        if self.next_s == math.inf or self._store.is_applying:
            return []
        if (now := self._clock()) < self.next_s:
            return []
        # All lines come first, because a worker that prefers one queue must hear of each message.
        lines = self._look_at_due_lines(now)
        ready = [line for line in lines if line.outlook.free_count]
        woken = [self._wake(one, line, now) for line in ready for one in self._choose(line, now)]
        for line in lines:
            self._plan(line, now)
        self.next_s = min(self._check_s.values(), default=math.inf)
        return woken

    def _look_at_due_lines(self, now: float) -> list[Line[Owner]]:
        """Returns the lines that this turn had the time for."""
        lines, began_s = [], now
        for line in [line for line, check_s in self._check_s.items() if check_s <= now]:
            if began_s > now + LOOKS_S_PER_TURN or now < line.group.rests_until_s:
                self._check_s[line] = line.group.rests_until_s
                line.outlook = Outlook(1)  # a worker that another queue wakes checks this one, too
                continue
            del self._check_s[line]
            self._look_at(line, now)
            lines.append(line)
            if (took_s := (ended_s := self._clock()) - began_s) >= SLOW_LOOK_S:
                line.group.rests_until_s = ended_s + min(REST_FACTOR * took_s, REST_S_MAX)
            began_s = ended_s
        return lines

    def _look_at(self, line: Line[Owner], now: float) -> None:
        now_ms = int((now + line.offset_s) * 1000)
        count_max = len(line.asleep) + len(line.awake)
        line.outlook = self._store.peek_queue(*line.queue, now_ms, count_max)
        if line.outlook.due_ms is not None and now >= line.joined_s + CLOCK_CHECK_S:
            line.outlook = Outlook(max(1, line.outlook.free_count))  # the next wait brings the time
        late = [owner for owner, end_s in line.awake.items() if end_s <= now]
        for owner in late:
            del line.awake[owner]
        line.late_count = line.late_count + len(late) if line.outlook.free_count else 0

    def _choose(self, line: Line[Owner], now: float) -> list[Owner]:
        def may_wake(owner: Owner) -> bool:
            (revision, opened_s), _ = self._waits[owner]
            return revision <= self._store.revision or now >= opened_s + LAG_S_MAX

        return list(islice(filter(may_wake, line.asleep), self._missing_count(line)))

    def _missing_count(self, line: Line[Owner]) -> int:
        return max(0, line.outlook.free_count + line.late_count - len(line.awake))

    def _wake(self, owner: Owner, line: Line[Owner], now: float) -> tuple[Owner, tuple[int, ...]]:
        _, lines = self._waits[owner]
        line.awake[owner] = now + PATIENCE_S
        for other in lines:
            other.asleep.pop(owner, None)
        return owner, tuple(at for at, other in enumerate(lines) if other.outlook.free_count)

    def _plan(self, line: Line[Owner], now: float) -> None:
        times = list(line.awake.values())
        if line.asleep and self._missing_count(line):
            times.append(now + LAG_POLL_S)
        if line.asleep and line.outlook.due_ms is not None:
            due_s = (line.outlook.due_ms + 1) / 1000 - line.offset_s
            times += (due_s, line.joined_s + CLOCK_CHECK_S)
        if times:
            self._check_s[line] = min(times)

    def _check_now(self, line: Line[Owner]) -> None:
        self._check_s[line] = self.next_s = -math.inf

    def _drop_if_empty(self, line: Line[Owner]) -> None:
        by_limit = line.group.by_limit
        if line.asleep or line.awake or by_limit.get(line.queue.limit) is not line:
            return
        del by_limit[line.queue.limit]
        if not by_limit:
            del self._lines[line.queue.prefix]
        self._check_s.pop(line, None)
        if not self._check_s:
            self.next_s = math.inf

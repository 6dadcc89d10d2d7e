"""Keeps the lines of idle workers, and decides when to look at each. This module sends nothing.

A *look* counts the messages of a queue, and queue_line.py then decides whom to wake. A line is due
for a look when a worker joins it, when a woken worker leaves it, when its queue changes, and at the
time that the line asks for. A look is postponed if the turn's time is used up or the queue rests.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from metastore.engines.contract import Event
from metastore.engines.records import KEY, MOD
from metastore.engines.store import Store
from metastore.node.services.queue_line import Line, Wait
from metastore.transport.protocol.envelope import WaitRequest
from metastore.transport.protocol.queue_keys import affected_queues

LOOKS_S_PER_TURN: Final = 0.02  # the remaining lines are looked at in the next turn
# After a look that takes SLOW_LOOK_S or longer, a queue rests for REST_FACTOR times as long. So one
# queue can neither use up the node's time nor delay the others.
SLOW_LOOK_S: Final = 0.001
REST_FACTOR: Final = 4
REST_S_MAX: Final = 0.2  # a look is also slow if the machine is suspended during it
# Limits the search for the queues of events, because one key can contain thousands of prefixes.
PREFIX_BYTES_MAX: Final = 1 << 20


class QueueLines[Owner]:
    """The lines of one queue. Its workers usually agree on the limit, so there is only one."""

    def __init__(self) -> None:
        self.by_limit: dict[int | None, Line[Owner]] = {}
        self.rests_until_s = -math.inf

    def rest_if_slow(self, began_s: float, ended_s: float) -> None:
        took_s = ended_s - began_s
        if took_s >= SLOW_LOOK_S:
            self.rests_until_s = ended_s + min(REST_FACTOR * took_s, REST_S_MAX)


class QueueWaits[Owner]:
    """All waits of a node. `wake` must be called in every turn, and at `next_s` of the `clock`."""

    def __init__(self, store: Store, clock: Callable[[], float]) -> None:
        self._store = store
        self._clock = clock
        self._waits: dict[Owner, Wait[Owner]] = {}
        self._lines: dict[bytes, QueueLines[Owner]] = {}  # by the prefix of the queue
        # When to look at a line again. The line that has waited longest for its look comes first.
        self._look_s: dict[Line[Owner], float] = {}
        self.next_s = math.inf  # no line needs a look before this time
        self.queues_count = 0  # the total over all waits

    def add(self, owner: Owner, request: WaitRequest) -> None:
        now = self._clock()
        wait = self._waits[owner] = Wait(owner, request.revision, now)
        self.queues_count += len(request.queues)
        for queue in request.queues:
            by_limit = self._lines.setdefault(queue.prefix, QueueLines()).by_limit
            if (line := by_limit.get(queue.limit)) is None:
                line = by_limit[queue.limit] = Line(queue)
            line.join(wait, offset_s=request.now_ms / 1000 - now)
            self._make_due(line)

    def remove(self, owner: Owner) -> None:
        """Ends a wait, if the owner has one. A message that it has not claimed wakes another."""
        wait = self._waits.pop(owner, None)
        if wait is None:
            return
        self.queues_count -= len(wait.lines)
        for line in wait.lines:
            line.asleep.pop(wait, None)
            if wait in line.awake:
                del line.awake[wait]
                self._make_due(line)
            if not line.asleep and not line.awake:
                self._drop(line)

    def on_events(self, events: Sequence[Event], first: int, *, has_gap: bool) -> None:
        """Notes the changes from the revision `first` on. After a large delete or a snapshot, the
        events are incomplete."""
        if not self._waits:
            return
        span = (events[0][0][MOD], events[-1][0][MOD]) if events else None
        is_complete = not has_gap and span == (first, self._store.revision)
        changed = self._changed_by(events) if is_complete else self._lines.values()
        for group in changed:
            for line in group.by_limit.values():
                if line.asleep:
                    self._make_due(line)

    def wake(self) -> list[tuple[Owner, tuple[int, ...]]]:
        """Returns the waits to wake, each with the positions of its queues that have messages."""
        if self.next_s == math.inf or self._store.is_applying:
            return []
        if (now := self._clock()) < self.next_s:
            return []
        # All looks come first, because a worker that prefers one queue must hear of each message.
        lines = self._look_at_due_lines(now)
        woken = [wait for line in lines for wait in line.wake(self._store.revision, now)]
        for line in lines:
            self._plan(line, now)
        self.next_s = min(self._look_s.values(), default=math.inf)
        return [(wait.owner, wait.positions_to_claim()) for wait in woken]

    def _look_at_due_lines(self, now: float) -> list[Line[Owner]]:
        """Returns the lines that this turn had the time for, and postpones the others."""
        due = [line for line, look_s in self._look_s.items() if look_s <= now]
        looked_at = []
        began_s = now
        for line in due:
            group = self._lines[line.queue.prefix]
            is_turn_over = began_s > now + LOOKS_S_PER_TURN
            if is_turn_over or now < group.rests_until_s:
                self._look_s[line] = group.rests_until_s  # in the past, unless the queue rests
                line.is_outdated = True
                continue
            del self._look_s[line]
            line.look(self._store, now)
            looked_at.append(line)
            ended_s = self._clock()
            group.rest_if_slow(began_s, ended_s)
            began_s = ended_s
        return looked_at

    def _changed_by(self, events: Sequence[Event]) -> Iterable[QueueLines[Owner]]:
        """Returns the queues that the events affect, or all queues if the search takes too long."""
        changed: dict[QueueLines[Owner], None] = {}
        prefix_bytes = 0
        for record, _ in events:
            for prefix in affected_queues(record[KEY]):
                prefix_bytes += len(prefix)
                if prefix_bytes > PREFIX_BYTES_MAX:
                    return self._lines.values()
                if prefix in self._lines:
                    changed[self._lines[prefix]] = None
        return changed

    def _plan(self, line: Line[Owner], now: float) -> None:
        if times := line.times_to_look(now):
            self._look_s[line] = min(times)

    def _make_due(self, line: Line[Owner]) -> None:
        self._look_s[line] = self.next_s = -math.inf

    def _drop(self, line: Line[Owner]) -> None:
        prefix, limit = line.queue
        group = self._lines.get(prefix)
        if group is None or group.by_limit.get(limit) is not line:
            return  # a woken wait still lists its other lines, which may have been dropped since
        del group.by_limit[limit]
        if not group.by_limit:
            del self._lines[prefix]
        self._look_s.pop(line, None)
        if not self._look_s:
            self.next_s = math.inf

"""Decides which of the workers that wait for a queue to wake. queue_waits.py decides when to look.

The workers form a line, in which each one is *asleep* or *awake*. For each message that a claim
could take, one of them is awake: it was woken less than PATIENCE_S ago, and has not ended its wait.
The number of messages is read from the store, and no message is reserved. So nothing is lost if a
woken worker does not claim, and a wait can move to another node at any time.
"""

from itertools import islice
from typing import Final

from metastore.engines.queues.claiming import NO_MESSAGES, Outlook
from metastore.engines.store import Store
from metastore.transport.protocol.envelope import WaitedQueue

# A woken worker that takes longer to claim is replaced by two others, because it may be frozen.
PATIENCE_S: Final = 0.1
# A node that has not applied a worker's last claim would wake it for the same message again. The
# worker is skipped only for this long, because the store may have returned with an earlier state.
LAG_S_MAX: Final = 1.0
LAG_POLL_S: Final = 0.01
# While a message is delayed, the clock of the leader can jump, or another node can become leader.
CLOCK_CHECK_S: Final = 60.0


class Wait[Owner]:
    """One worker's wait for one or more queues."""

    def __init__(self, owner: Owner, revision: int, opened_s: float) -> None:
        self.owner = owner
        self.revision = revision  # the revision of the worker's last claim
        self.opened_s = opened_s
        self.lines: list[Line[Owner]] = []  # in the order of the request's queues

    def may_wake(self, applied_revision: int, now: float) -> bool:
        return self.revision <= applied_revision or now >= self.opened_s + LAG_S_MAX

    def positions_to_claim(self) -> tuple[int, ...]:
        """Returns the positions of the request's queues from which the worker should claim."""
        return tuple([at for at, line in enumerate(self.lines) if line.may_have_messages])


class Line[Owner]:
    """The workers that wait for one queue with the same concurrency limit."""

    def __init__(self, queue: WaitedQueue) -> None:
        self.queue = queue
        # Wait -> the leader's clock minus this node's, according to its worker. The longest wait
        # comes first, so that workers take turns.
        self.asleep: dict[Wait[Owner], float] = {}
        self.awake: dict[Wait[Owner], float] = {}  # wait -> when its time to claim ends
        self.outlook = NO_MESSAGES  # what the last look has found
        self.is_outdated = False  # whether a look is due, but had to be postponed
        self._joined_s = 0.0  # when the newest wait began
        self._late_count = 0  # the workers that have missed their time since the queue was empty

    def join(self, wait: Wait[Owner], offset_s: float) -> None:
        self._joined_s = wait.opened_s
        self.asleep[wait] = offset_s
        wait.lines.append(self)

    def look(self, store: Store, now: float) -> None:
        """Counts the messages, and gives up on the woken workers that have not claimed in time."""
        leader_ms = int((now + self._offset_s) * 1000)
        workers_count = len(self.asleep) + len(self.awake)
        self.outlook = store.peek_queue(*self.queue, leader_ms, workers_count)
        self.is_outdated = False
        if self.outlook.due_ms is not None and now >= self._joined_s + CLOCK_CHECK_S:
            # Wake a worker even without a message, because its next wait brings the leader's time.
            self.outlook = Outlook(free_count=max(1, self.outlook.free_count))
        late = [wait for wait, ends_s in self.awake.items() if ends_s <= now]
        for wait in late:
            del self.awake[wait]
        self._late_count = self._late_count + len(late) if self.outlook.free_count else 0

    def wake(self, applied_revision: int, now: float) -> list[Wait[Owner]]:
        """Returns the waits to wake. They are no longer asleep in any of their lines."""
        if not self.outlook.free_count:
            return []
        candidates = (wait for wait in self.asleep if wait.may_wake(applied_revision, now))
        woken = list(islice(candidates, self._missing_count))
        for wait in woken:
            self.awake[wait] = now + PATIENCE_S
            for line in wait.lines:
                line.asleep.pop(wait, None)
        return woken

    def times_to_look(self, now: float) -> list[float]:
        """Returns when the line needs another look even if its queue does not change."""
        times = list(self.awake.values())
        if self.asleep and self._missing_count:  # `may_wake` has held these workers back
            times.append(now + LAG_POLL_S)
        if self.asleep and self.outlook.due_ms is not None:
            times.append((self.outlook.due_ms + 1) / 1000 - self._offset_s)
            times.append(self._joined_s + CLOCK_CHECK_S)
        return times

    @property
    def may_have_messages(self) -> bool:
        return self.is_outdated or self.outlook.free_count > 0

    @property
    def _missing_count(self) -> int:
        """How many more workers should be awake."""
        return max(0, self.outlook.free_count + self._late_count - len(self.awake))

    @property
    def _offset_s(self) -> float:
        """The leader's clock minus this node's. The fastest clock counts, so a wrong one can cause
        empty claims, but delays no other worker. It stops counting when its worker is woken."""
        return max(self.asleep.values(), default=0.0)

"""The slots of a consumer, and the messages that it claims ahead to keep them busy.

A slot would otherwise idle from the end of its call until the next reply. A consumer therefore
claims as many further messages as it has both begun and finished within the last RECENT_S. Their
calls wait here in order, and each call that ends starts the next one, without the runner. If a call
waits for WAIT_S_MAX, all waiting calls are withdrawn, so that other workers can take the messages.

A crash costs each waiting message an attempt. A message that cannot afford this never waits, and
the consumer then claims nothing ahead for PAUSE_S, because more such messages are likely.
"""

import math
import threading
from collections import OrderedDict, deque
from collections.abc import Callable

from metastore.client.queues.claimed import ClaimedMessage, Settlement
from metastore.client.runs.calls import Call
from metastore.transport.protocol.operations import Ending

RECENT_S = 0.02
WAIT_S_MAX = 0.05
AHEAD_MAX = 128
PAUSE_S = 1.0


class Slots:
    """`start` begins a call in the background. Any thread can call `free`, but only the runner's
    thread may use the rest."""

    def __init__(self, count: int, start: Callable[[Call], None], *, claims_ahead: bool) -> None:
        self._count = count
        self._start = start
        self._lock = threading.Lock()
        self._started: set[Call] = set()
        self._waiting = OrderedDict[Call, None]()
        # When the last successful calls began.
        self._success_starts = deque[float](maxlen=AHEAD_MAX if claims_ahead else 0)
        self._paused_until = -math.inf

    # Claiming ahead

    def wanted_count(self, now: float) -> int:
        """Returns how many calls the consumer should have, including those that wait."""
        if now < self._paused_until:
            return self._count
        since = now - RECENT_S
        return self._count + sum([start > since for start in self._success_starts])

    def record_success(self, message: ClaimedMessage, call: Call) -> None:
        if not _must_not_wait(message):
            self._success_starts.append(call.started_at)

    def release_surplus(self, taken: list[ClaimedMessage], now: float) -> list[Settlement]:
        """Ends the claims of the messages that get no slot now and must not wait for one, and
        removes them from `taken`."""
        with self._lock:
            free_count = self._count - len(self._started) - len(self._waiting)
        surplus = []
        for position, message in enumerate(taken):
            if _must_not_wait(message):
                self._paused_until = now + PAUSE_S
                if position >= free_count:
                    surplus.append(message)
        for message in surplus:
            taken.remove(message)
        return [message.end(Ending.RELEASE) for message in surplus]

    # Calls

    def add(self, call: Call) -> None:
        """Starts the call as soon as a slot is free."""
        with self._lock:
            if self._waiting or len(self._started) == self._count:
                self._waiting[call] = None
                return
            self._started.add(call)
        self._start(call)

    def free(self, call: Call) -> None:
        """Forgets a call that is over, and passes on its slot if it still has one."""
        with self._lock:
            if call not in self._started:
                self._waiting.pop(call, None)
                return
            self._started.remove(call)
            if (following := self._pop_waiting_or_none()) is None:
                return
            self._started.add(following)
        self._start(following)

    def _pop_waiting_or_none(self) -> Call | None:
        """Skips stopped calls, which the dispatcher withdraws. Their event loop may be ending."""
        while self._waiting:
            call, _ = self._waiting.popitem(last=False)
            if not call.is_stopped:
                return call
        return None

    @property
    def overdue_at(self) -> float:
        """When the first waiting call will have waited too long."""
        with self._lock:
            return next((call.started_at + WAIT_S_MAX for call in self._waiting), math.inf)

    def withdraw_overdue(self, now: float) -> None:
        """Keeps the waiting calls from beginning. The dispatcher then reports them as ended."""
        if now >= self.overdue_at:
            with self._lock:
                overdue, self._waiting = self._waiting, OrderedDict()
            for call in overdue:
                call.interrupt()


def _must_not_wait(message: ClaimedMessage) -> bool:
    """A crash would make it a dead letter, or a suspected poison message (poison.py)."""
    return message.rules.is_last(message.attempts) or message.attempt_history.no_result

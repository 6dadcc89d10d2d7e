"""Runs poison messages alone, so that they take no other message to the dead letters.

A poison message, which kills its process, also interrupts all other messages in that process. A
message is treated as poison if it was interrupted repeatedly, or if it was interrupted and this is
its last attempt. It then runs alone in its worker, unless another call takes very long. It never
starts alongside another message's last attempt, or alongside a poison message in another consumer
of the same client.

A worker keeps such a message only if it can start it at once. The message therefore loses no
further attempts while it waits.
"""

from collections.abc import Callable, Collection, Iterable
from weakref import WeakSet

from metastore.activity.queues import NO_RESULT, AttemptRecord
from metastore.client.queues.claimed import ClaimedMessage, Settlement
from metastore.client.runs.dispatcher import LOG
from metastore.transport.protocol.operations import Ending

# Most crashes are not caused by a message, so one interruption does not mark it as poison.
POISON_INTERRUPTIONS = 2
# A suspected poison message runs alone. This limits how long it waits for the other calls, and how
# long they wait for it.
ALONE_S_MAX = 60.0
POISON_RETRY_S = 2.0  # a suspected poison message is delayed this long to let others go first


class Isolation:
    """Decides which messages one worker may start. `running` are those that it already has."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        # The deadline for running a suspected poison message alone, or None if there is none.
        self.alone_until: float | None = None
        # Running messages that outlasted an earlier wait, and are not waited for again.
        self._overdue = WeakSet[ClaimedMessage]()

    def capacity(self, free: int, running: Collection[ClaimedMessage]) -> int:
        """Returns how many of its `free` slots the worker can fill now."""
        if self.alone_until is None:
            return free
        if self._now() >= self.alone_until:
            self._overdue.update(running)
        return min(free, 1) if all(message in self._overdue for message in running) else 0

    def set_aside(
        self,
        taken: list[ClaimedMessage],
        running: Collection[ClaimedMessage],
        running_elsewhere: Callable[[], Iterable[ClaimedMessage]] = tuple,
    ) -> list[Settlement]:
        """Ends the claims of the messages that must not start now, and removes them from `taken`.
        Send the settlements before the others start, because one of them can kill the process."""
        is_alone = len(taken) == 1 and (not running or self.alone_until is not None)
        self.alone_until = None
        settlements = []
        for message in taken:
            if not (message.attempt_history.failures or message.is_expired):
                continue
            attempts = message.attempt_history.attempts
            if message.was_interrupted:
                text = "message interrupted: queue=%r id=%s attempt=%d reason=%s"
                LOG.warning(text, message.queue, message.id, attempts, NO_RESULT)
            if message.was_interrupted or message.rules.is_last(attempts) or message.is_expired:
                settlements.append(self._after_last_failure(message))
            elif not _is_poison(message):
                continue
            elif any(map(_is_poison, running_elsewhere())):
                settlements.append(message.end_unstarted(POISON_RETRY_S))
            elif self._endangers_last_attempt(message, running, is_alone=is_alone):
                settlements.append(message.end_unstarted(ALONE_S_MAX))
            else:
                self.alone_until = self._now() + ALONE_S_MAX
                if not is_alone:
                    settlements.append(message.end(Ending.RELEASE))
        for settlement in settlements:
            taken.remove(settlement.message)
        return settlements

    def _after_last_failure(self, message: ClaimedMessage) -> Settlement:
        """Returns the settlement that records the failure, for a retry or a dead letter."""
        return message.end_unstarted()

    def _endangers_last_attempt(
        self, message: ClaimedMessage, running: Collection[ClaimedMessage], *, is_alone: bool
    ) -> bool:
        return any(other.rules.is_last(other.attempts) for other in running)


class StrictIsolation(Isolation):
    """Isolation for queues without `max_attempts`, where only poison becomes a dead letter.

    A message becomes a dead letter after `interruptions_max` interruptions. Its last attempt
    overlaps no other message, however long either of them takes.
    """

    def __init__(self, now: Callable[[], float], interruptions_max: int) -> None:
        super().__init__(now)
        self._interruptions_max = interruptions_max

    def capacity(self, free: int, running: Collection[ClaimedMessage]) -> int:
        if self.alone_until is not None and any(
            self._is_last(message.attempt_history) for message in running
        ):
            return 0
        return super().capacity(free, running)

    def _after_last_failure(self, message: ClaimedMessage) -> Settlement:
        # The stored record tells how the interrupted attempt ran. The new one can also count the
        # interruptions of workers that isolate nothing.
        stored = message.stored_history
        delay_s = POISON_RETRY_S if stored.interruptions >= POISON_INTERRUPTIONS else 0
        return message.end_unstarted(delay_s, is_final=self._is_last(stored))

    def _endangers_last_attempt(
        self, message: ClaimedMessage, running: Collection[ClaimedMessage], *, is_alone: bool
    ) -> bool:
        # With running messages, `is_alone` means that the worker has waited for them in vain.
        return is_alone and bool(running) and self._is_last(message.attempt_history)

    def _is_last(self, history: AttemptRecord) -> bool:
        """Returns whether the attempt that follows these is the last one."""
        return history.no_result and history.interruptions + 1 >= self._interruptions_max


def _is_poison(message: ClaimedMessage) -> bool:
    history = message.attempt_history
    return history.no_result and (
        history.interruptions >= POISON_INTERRUPTIONS or message.rules.is_last(message.attempts)
    )

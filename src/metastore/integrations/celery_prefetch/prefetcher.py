"""Holds prefetched messages for a library, such as Celery, that has its own pool.

This module has the state that the library's threads share with a PrefetchLoop, and all the locking.
It sends no request. prefetch_loop.py has the requests, and prefetch_machine.py the message states.

If the library runs messages in this process, a message can block or kill the prefetcher. The
library then calls `isolate_poison` once, `running` for each message, and `stop` at its shutdown.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import NamedTuple

from metastore.client.queues.claimed import ClaimedMessage, Settlement
from metastore.client.queues.poison import StrictIsolation
from metastore.client.queues.taking import Receiver
from metastore.integrations.celery_prefetch.prefetch_machine import (
    AWAITED,
    HELD,
    SENT,
    UNSENT,
    Disposition,
    Event,
    PrefetchMachine,
    State,
)
from metastore.integrations.celery_prefetch.space_check import SpaceCheck
from metastore.transport.protocol.operations import Operation

# Delivery limit for a message that keeps killing its worker, as in RabbitMQ's quorum queues.
DELIVERY_LIMIT = 20
STOPPED = "the worker was told to stop while the task was running"
RESETS_MAX = 50  # maximum number of messages whose claim count is reset in one request
RETRY_S = 0.5


class Configuration(NamedTuple):
    """The arguments of the last call of `Prefetcher.configure`."""

    queues: Sequence[Receiver] = ()
    prefetch_count: int = 0  # 0 means unlimited
    in_order: bool = False


class Batch(NamedTuple):
    """The outcomes that one step of the loop sends."""

    done: list[ClaimedMessage]  # messages to acknowledge
    unfinished: dict[ClaimedMessage, Disposition]  # messages to return to their queues
    skipped: list[ClaimedMessage]  # messages that lost their lease while they waited to start


class Prefetcher:
    """The messages that a worker holds, and the decision of how many more it may take.

    The library can call it from any thread, and waits only in `running`, `flush` and `close`.
    """

    def __init__(
        self, now: Callable[[], float], on_taken: Callable[[list[ClaimedMessage]], object]
    ) -> None:
        """`on_taken` gets new messages in the loop's thread, and must not block."""
        self._now = now
        self._on_taken = on_taken
        self.space = SpaceCheck()
        # Makes messages that are acknowledged before they run start one at a time. A thread that
        # needs both locks must acquire this one before `_changed`.
        self._start_gate = threading.Lock()
        self._changed = threading.Condition()  # guards all changes to the fields below
        self.control = LoopControl(self._changed)
        self.config = Configuration()
        self.is_stopping = False
        self._machine = PrefetchMachine()
        self._isolation: StrictIsolation | None = None

    # Called by the library

    def configure(
        self, queues: Sequence[Receiver], prefetch_count: int, *, in_order: bool = False
    ) -> None:
        """With `in_order`, takes from a queue only if the earlier queues have no ready message."""
        with self._changed:
            self.config = Configuration(queues, prefetch_count, in_order)
            self.control.wake()

    def hold(self, message: ClaimedMessage) -> None:
        """Records that the application has received the message."""
        message.protect()
        with self._changed:
            # The message is not tracked yet if the task library claimed it directly.
            self._machine.add([message])
            self._machine.handle(Event.DELIVER, [message])
            if not self.config.prefetch_count and self._capacity():
                self._changed.notify_all()

    def end(self, message: ClaimedMessage, outcome: Disposition) -> None:
        """Records the outcome, which the loop sends in its next step."""
        with self._changed:
            self._machine.end(message, outcome)
            self.control.wake()

    def isolate_poison(self) -> None:
        """Makes a dead letter of a message that keeps killing this process."""
        with self._changed:
            self._isolation = self._isolation or StrictIsolation(self._now, DELIVERY_LIMIT)

    @contextmanager
    def running(self, message: ClaimedMessage, *, acknowledges: bool) -> Iterator[bool]:
        """Surrounds the work on a message. Yields False if the message must not run here, because
        it has returned to its queue.

        With `acknowledges`, it first waits until the store has removed the message, also through an
        outage. If it stays unknown which worker has removed the message, the message runs, because
        it would otherwise be lost. Such messages start one at a time, because a crash loses every
        message that is acknowledged but has not started.
        """
        try:
            with self._start_gate if acknowledges else nullcontext(), self._changed:
                may_run = self._start(message, acknowledges=acknowledges)
            yield may_run
        finally:
            with self._changed:
                self._machine.end_run(message)
                if self._is_isolating:
                    self._changed.notify_all()

    def _start(self, message: ClaimedMessage, *, acknowledges: bool) -> bool:
        if self.control.is_closed or not (record := self._machine.begin_run(message)):
            return False
        if acknowledges:
            self._machine.handle(Event.EARLY_ACK, [message])
            self.control.wake()
            try:
                self._changed.wait_for(lambda: record.state not in AWAITED or self._has_given_up())
            finally:
                # The wait can end before the store replies. If the ack was sent, run the task
                # anyway, because the store may have removed the message. Otherwise, skip it.
                self._machine.handle(Event.START if record.state in SENT else Event.SKIP, [message])
        elif self.is_stopping:
            # Make the loop reset the message's claim count again, this time recording that the task
            # has started.
            self.control.wake()
        return record.is_running

    def _has_given_up(self) -> bool:
        """A worker that stops does not wait for the end of an outage."""
        is_leaving = self.is_stopping or not self.config.queues
        return self.control.is_closed or (self.control.has_outage and is_leaving)

    def stop(self) -> None:
        """Takes no more messages. A deployment can kill the process next, so the loop resets the
        claim counts of the remaining messages, which would otherwise look like poison messages.
        A signal handler can call this."""
        with self._changed:
            self.is_stopping = True
            self.control.wake()

    def pause_without_space(self) -> None:
        """From now on, takes no messages while the store is past halfway to its ceiling."""
        self.space.enable()

    def flush(self) -> None:
        """Waits until the loop has tried to send the outcomes, and has seen the configuration. A
        worker that stops calls this often, so it does not wait during a known outage."""
        self.control.flush(even_in_outage=False)

    def close(self) -> None:
        """Sends the acknowledgements, and returns all other messages to their queues."""
        self.configure((), 0)
        self.flush()
        with self._changed:
            for message in self._machine.having(*HELD):
                self.end(message, "release")
            has_settlements = bool(self._machine.having(*UNSENT, *SENT))
        self.control.flush(even_in_outage=has_settlements)
        self.control.close()

    # Called by the loop

    def begin_step(self, *, is_in_grace: bool) -> Sequence[Receiver]:
        """Waits until the loop has something to do, and returns the configured queues."""
        with self._changed:
            if is_in_grace:
                self.control.pause()
            else:
                self._changed.wait_for(self._has_work, self._idle_timeout_s())
            self.control.begin_step()
            return self.config.queues

    def begin_take(self, queues: Sequence[Receiver], may_take: Callable[[], bool]) -> int:
        """Returns how many messages the step may take. From now on, a wakeup interrupts it."""
        with self._changed:
            is_current = queues is self.config.queues and not self.control.has_pending_flush()
            capacity = self._capacity() if is_current and may_take() else 0
            self.control.interrupt_on_wake(queues[0] if capacity else None)
            return capacity

    def next_batch(self) -> Batch:
        """Returns the outcomes that have not been sent, and marks them as sent."""
        with self._changed:
            # If the lease is only in doubt, the reply to the acknowledgement decides.
            skipped = [
                message for message in self.having(State.STARTING) if not message.is_not_lost
            ]
            self.handle(Event.SKIP, skipped)
            returning = self._machine.having(State.RETURNING)
            unfinished = {message: record.outcome for message, record in returning.items()}
            done = self.having(State.STARTING, State.DONE)
            self._machine.handle(Event.SEND, [*unfinished, *done])
            return Batch(done, unfinished, skipped)

    def set_aside_poison(self, taken: list[ClaimedMessage]) -> list[Settlement]:
        """Removes the messages that must not start now from `taken`. Returns their settlements."""
        if self._isolation is None:
            return []
        with self._changed:
            return self._isolation.set_aside(taken, self._machine.active())

    def deliver(self, taken: list[ClaimedMessage]) -> None:
        """Passes newly claimed messages to the library."""
        with self._changed:
            self._machine.add(taken)
            self._on_taken(taken)

    def next_claim_count_resets(self) -> list[Operation]:
        """Returns the resets for one request, or [] if none is left. See `stop`."""
        with self._changed:
            due = self._machine.next_claim_count_resets(RESETS_MAX)
            return [
                message.claim_count_reset(STOPPED if record.is_running else None)
                for message, record in due
            ]

    def having(self, *states: State) -> list[ClaimedMessage]:
        with self._changed:
            return list(self._machine.having(*states))

    def handle(self, event: Event, messages: Sequence[ClaimedMessage]) -> None:
        if messages:
            with self._changed:
                self._machine.handle(event, messages)
                self._changed.notify_all()

    # Decisions. The caller holds the lock.

    def _has_work(self) -> bool:
        return self.control.is_closed or self.control.is_woken or self._capacity() > 0

    def _idle_timeout_s(self) -> float | None:
        # Poll, because poison message isolation and a pause for a full store can both end without
        # notifying this thread.
        return RETRY_S if self._is_isolating or self.space.is_paused else None

    def _capacity(self) -> int:
        if not self.config.queues or self.is_stopping or self.space.is_paused:
            return 0
        free = self._machine.free_slots(self.config.prefetch_count)
        if self._isolation is None or not self._is_isolating:
            return free
        return self._isolation.capacity(free, self._machine.active())

    @property
    def _is_isolating(self) -> bool:
        return self._isolation is not None and self._isolation.alone_until is not None


class LoopControl:
    """Lets other threads wake the loop, wait for it, and end it. It uses the prefetcher's lock."""

    def __init__(self, changed: threading.Condition) -> None:
        self._changed = changed
        self.is_closed = False
        self.has_outage = False
        self.is_woken = False
        # Interrupted by `wake`, because the loop may be blocked in this receiver's `take_from`.
        self._waiting_receiver: Receiver | None = None
        # A step completes the flushes that were requested before it began.
        self._flushes_requested = 0
        self._flushes_begun = 0
        self._flushes_completed = 0

    def wake(self) -> None:
        with self._changed:
            self.is_woken = True
            self._changed.notify_all()
            receiver, self._waiting_receiver = self._waiting_receiver, None
            if receiver is not None:
                receiver.interrupt()

    def flush(self, *, even_in_outage: bool) -> None:
        """Waits for the end of a step that begins after this call."""

        def is_over() -> bool:
            is_futile = self.has_outage and not even_in_outage
            return self._flushes_completed >= wanted or self.is_closed or is_futile

        with self._changed:
            self._flushes_requested += 1
            wanted = self._flushes_requested
            self.wake()
            self._changed.wait_for(is_over)

    def close(self) -> None:
        with self._changed:
            self.is_closed = True
            self._changed.notify_all()

    def end_step(self) -> None:
        with self._changed:
            self._waiting_receiver = None
            self._flushes_completed = self._flushes_begun
            self._changed.notify_all()

    def back_off(self) -> None:
        """Reports an outage to the waiting threads, and delays the next step."""
        with self._changed:
            self.has_outage = True
            self._changed.notify_all()
            self.pause()
            self.is_woken = True

    def end_outage(self) -> None:
        with self._changed:
            self.has_outage = False

    # The caller of the remaining methods holds the lock.

    def begin_step(self) -> None:
        self._flushes_begun = self._flushes_requested
        self.is_woken = False

    def interrupt_on_wake(self, receiver: Receiver | None) -> None:
        self._waiting_receiver = receiver

    def pause(self) -> None:
        """Waits before a retry. Only a flush ends the wait early, because its caller is blocked."""
        self._changed.wait_for(self.has_pending_flush, RETRY_S)

    def has_pending_flush(self) -> bool:
        return self._flushes_requested > self._flushes_completed

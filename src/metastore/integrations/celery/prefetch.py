"""Takes and acknowledges the messages of one channel in a thread, so that Celery never waits.

One request removes all messages that were acknowledged since the last one, and takes as many as the
prefetch count allows. So the batches grow with the load.
"""

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Literal, TypeAlias

from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OperationalError,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.queues.message import QueueMessage
from metastore.client.queues.queue import Queue
from metastore.integrations.celery.outages import LOG, RETRY_S

Outcome: TypeAlias = Literal["done", "requeue", "release"]
UNDELIVERED_MAX = 100  # without a prefetch count, so many messages wait for the event loop


class Prefetcher:
    """Any thread can call the methods. Only `flush` and `close` wait."""

    def __init__(
        self,
        any_queue: Queue,
        on_taken: Callable[[list[QueueMessage]], object],
        on_error: Callable[[Exception], object],
    ) -> None:
        self._any_queue, self._on_taken, self._on_error = any_queue, on_taken, on_error
        self._changed = threading.Condition()
        self._queues: Sequence[Queue] = ()
        self._prefetch_count = 0
        self._held: set[QueueMessage] = set()
        self._undelivered: set[QueueMessage] = set()
        self._ended: dict[QueueMessage, Outcome] = {}
        self._taking: Queue | None = None
        # The thread counts the calls of `flush` whose changes it has carried out.
        self._flushes = self._flushed = 0
        self._is_closed = False
        threading.Thread(target=self._run, name="metastore-celery", daemon=True).start()

    def configure(self, queues: Sequence[Queue], prefetch_count: int) -> None:
        with self._changed:
            self._queues, self._prefetch_count = queues, prefetch_count
            self._wake()

    def hold(self, message: QueueMessage) -> None:
        """Records that the program has received the message."""
        with self._changed:
            self._held.add(message)
            self._undelivered.discard(message)
            if not self._prefetch_count and not self._undelivered:
                self._changed.notify_all()

    def end(self, message: QueueMessage, outcome: Outcome) -> None:
        with self._changed:
            if message in self._held:
                self._held.remove(message)
                self._undelivered.discard(message)
                self._ended[message] = outcome
                self._wake()

    def flush(self) -> None:
        """Waits until the thread has tried the endings, and has seen the last configuration."""
        with self._changed:
            self._flushes = wanted = self._flushes + 1
            self._wake()
            self._changed.wait_for(lambda: self._flushed >= wanted or self._is_closed)

    def close(self) -> None:
        """Sends the acknowledgements, and returns all other messages to their queues."""
        self.configure((), 0)
        self.flush()
        with self._changed:
            for message in list(self._held):
                self.end(message, "release")
        self.flush()
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _wake(self) -> None:
        self._changed.notify_all()
        if self._taking is not None:
            self._taking.interrupt()
            self._taking = None

    def _room(self) -> int:
        if not self._queues:
            return 0
        if self._prefetch_count:
            return max(0, self._prefetch_count - len(self._held))
        return 0 if self._undelivered else UNDELIVERED_MAX

    def _has_work(self) -> bool:
        return bool(self._is_closed or self._ended or self._room() or self._flushes > self._flushed)

    def _run(self) -> None:
        try:
            while not self._is_closed:
                try:
                    self._turn()
                except OperationalError as error:
                    # The client repeats the endings in the background.
                    LOG.warning("cannot take or acknowledge tasks; trying again: %s", error)
                    with self._changed:
                        self._changed.wait_for(lambda: self._flushes > self._flushed, RETRY_S)
        except ClientClosed:
            pass
        except Exception as error:
            self._on_error(error)
        finally:
            with self._changed:
                self._is_closed = True
                self._changed.notify_all()

    def _turn(self) -> None:
        with self._changed:
            self._changed.wait_for(self._has_work)
            ended, self._ended = self._ended, {}
            flushes, queues = self._flushes, self._queues
            room = self._room() if flushes == self._flushed else 0
            self._taking = queues[0] if room else None
        taken: list[QueueMessage] = []
        try:
            done = _return_unfinished(ended)
            if room:
                taken = queues[0].take_many(room, others=queues[1:], done=done)
            elif done:
                self._any_queue.done_many(done)
        finally:
            with self._changed:
                self._taking, self._flushed = None, flushes
                self._held.update(taken)
                self._undelivered.update(taken)
                self._on_taken(taken)
                self._changed.notify_all()


def _return_unfinished(ended: dict[QueueMessage, Outcome]) -> list[QueueMessage]:
    """Returns the messages that are done, and gives the others back to their queues."""
    done, is_reachable = [], True
    for message, outcome in ended.items():
        if outcome == "done":
            done.append(message)
            if not message.is_held:
                LOG.warning(
                    "the lease of a task has ended, so it can run again key=%r", message.key
                )
        elif is_reachable:  # otherwise, the client returns the message when it is dropped
            with suppress(LeaseLost):
                try:
                    message.release() if outcome == "release" else message.fail("it was requeued")
                except (Unavailable, OutcomeUnknown):
                    is_reachable = False
    return done

"""Takes and settles messages in a thread, for a library such as Celery that has its own pool.

Each request removes all messages that were acknowledged since the last one, and takes as many as
the prefetch count allows, so batches grow with the load.

Such a library runs a prefetched message even if its lease has been lost. After an outage, the
prefetcher therefore reclaims its messages, and gives the other workers time to do the same.

If the library runs messages in this process, a message can block or kill the prefetcher. The
library then calls `isolate_poison` once, `running` for each message, and `stop` at its shutdown.
"""

import math
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Literal, TypeAlias

from metastore.activity.queues import ConsumerRecord
from metastore.client import ops
from metastore.client.coroutine_runner import run
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OperationalError,
    OutcomeUnknown,
    PermissionDenied,
    Unavailable,
)
from metastore.client.jobs.dispatcher import LOG
from metastore.client.queues.claims import Exchange, give_back
from metastore.client.queues.consumer import Presence
from metastore.client.queues.message import BaseMessage, QueueMessage, QueueRules
from metastore.client.queues.poison import StrictIsolation
from metastore.client.queues.queue import Queue
from metastore.client.queues.retries import MalformedMessage
from metastore.client.results import RangeResult, decode_only
from metastore.transport.protocol.queue_keys import BODIES, TAKEN, stored_id

# "reject", "requeue" and "release" all return a message to its queue. The first two count as
# an attempt, and only "reject" counts towards the delivery limit.
Outcome: TypeAlias = Literal["done", "reject", "requeue", "release"] | MalformedMessage
DELIVERY_LIMIT = 20  # as in RabbitMQ's quorum queues
REJECTED = "the task killed its process, exceeded its time limit, or raised Reject"
STOPPED = "the worker was told to stop while the task was running"
EXCUSES_MAX = 50  # in one request, each with an attempt record
UNDELIVERED_MAX = 100  # without a prefetch count, so many messages wait for the event loop
RETRY_S = 0.5
GRACE_S = 3.0  # after an outage, until all workers have claimed their messages again


class Prefetcher:
    """Any thread can call the methods. Only `running`, `flush` and `close` wait.

    Args:
        any_queue: A queue of the client.
        record: Describes the worker to operators.
        on_taken: Gets new messages, and must not block.
        on_return: Is called when the store is back after an outage or a restore.
        on_error: Gets the error that has ended the thread.
    """

    def __init__(
        self,
        any_queue: Queue,
        record: ConsumerRecord,
        *,
        on_taken: Callable[[list[QueueMessage]], object],
        on_return: Callable[[], object],
        on_error: Callable[[Exception], object],
    ) -> None:
        self._any_queue, self._backend, self._record = any_queue, any_queue._backend, record
        self._on_taken, self._on_return, self._on_error = on_taken, on_return, on_error
        self._changed = threading.Condition()
        self._queues: Sequence[Queue] = ()
        self._in_order = False
        self._prefetch_count = 0
        self._held: set[QueueMessage] = set()
        self._undelivered: set[QueueMessage] = set()
        self._ended: dict[QueueMessage, Outcome] = {}
        self._running: set[QueueMessage] = set()  # also those that are already acknowledged
        self._start_gate = threading.Lock()  # held from an acknowledgement until the start
        self._starting: dict[QueueMessage, Future[bool]] = {}  # waiting for an acknowledgement
        self._unexcused: set[QueueMessage] = set()  # see `stop`
        self._isolation: StrictIsolation | None = None
        self._taking: Queue | None = None
        # The thread counts the calls of `flush` whose changes it has carried out.
        self._flushes = self._flushed = 0
        self._is_stopping = self._is_closed = False
        self._is_woken = self._has_outage = False
        # Only the thread changes the rest. The presences share the lease of the messages.
        self._presences: dict[str, Presence] = {}
        self._unconfirmed: list[QueueMessage] = []  # done, but possibly still in their queue
        self._grace_ends_at = -math.inf
        threading.Thread(target=self._run, name="metastore-prefetcher", daemon=True).start()

    def configure(
        self, queues: Sequence[Queue], prefetch_count: int, *, in_order: bool = False
    ) -> None:
        """With `in_order`, takes from a queue only if the earlier queues have no ready message."""
        with self._changed:
            self._queues, self._prefetch_count, self._in_order = queues, prefetch_count, in_order
            self._wake()

    def hold(self, message: QueueMessage) -> None:
        """Records that the application has received the message."""
        message._protect()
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

    def isolate_poison(self) -> None:
        """Makes a dead letter of a message that keeps killing this process."""
        with self._changed:
            self._isolation = self._isolation or StrictIsolation(self._backend.now, DELIVERY_LIMIT)

    @contextmanager
    def running(self, message: QueueMessage, *, acknowledges: bool) -> Iterator[bool]:
        """Surrounds the work on a message. Yields False if the message must not run here, because
        it has returned to its queue.

        With `acknowledges`, it first waits until the store has removed the message, also through an
        outage. If it stays unknown which worker has removed the message, the message runs, because
        it would otherwise be lost. Such messages start one at a time, because a crash loses every
        message that is acknowledged but has not started.
        """
        try:
            with self._start_gate if acknowledges else nullcontext():
                may_run = self._request_start(message, acknowledges=acknowledges).result()
            yield may_run
        finally:
            with self._changed:
                self._running.discard(message)
                if self._is_isolating:
                    self._changed.notify_all()

    def _request_start(self, message: QueueMessage, *, acknowledges: bool) -> Future[bool]:
        may_run = Future[bool]()
        with self._changed:
            self._running.add(message)
            is_own = message in self._held and not self._is_closed
            if is_own and acknowledges:
                self._starting[message] = may_run
                self.end(message, "done")
                self._give_up_starts_if_futile()
            else:
                may_run.set_result(is_own)
                if self._is_stopping:
                    self._unexcused.add(message)
                    self._wake()
        return may_run

    def stop(self) -> None:
        """Takes no more messages. A deployment can kill the process next, so the store learns that
        the remaining messages are not to blame. A signal handler can call this."""
        with self._changed:
            self._is_stopping = True
            self._unexcused |= self._held
            self._give_up_starts_if_futile()
            self._wake()

    def flush(self, *, even_in_outage: bool = False) -> None:
        """Waits until the thread has tried the endings, and has seen the last configuration. A
        worker that stops calls this often, so it does not wait during a known outage."""

        def is_over() -> bool:
            is_futile = self._has_outage and not even_in_outage
            return self._flushed >= wanted or self._is_closed or is_futile

        with self._changed:
            self._flushes = wanted = self._flushes + 1
            self._wake()
            self._changed.wait_for(is_over)

    def close(self) -> None:
        """Sends the acknowledgements, and returns all other messages to their queues."""
        self.configure((), 0)
        self.flush()
        with self._changed:
            for message in list(self._held):
                self.end(message, "release")
            has_endings = bool(self._ended or self._unconfirmed)
        self.flush(even_in_outage=has_endings)
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _wake(self) -> None:
        with self._changed:
            self._is_woken = True
            self._changed.notify_all()
            taking, self._taking = self._taking, None
            if taking is not None:
                taking.interrupt()

    def _capacity(self) -> int:
        if not self._queues or self._is_stopping:
            return 0
        if self._prefetch_count:
            free = max(0, self._prefetch_count - len(self._held))
        else:
            free = 0 if self._undelivered else UNDELIVERED_MAX
        if self._isolation is None or not self._is_isolating:
            return free
        return self._isolation.capacity(free, self._held | self._running)

    @property
    def _is_isolating(self) -> bool:
        return self._isolation is not None and self._isolation.alone_until is not None

    def _has_work(self) -> bool:
        return bool(self._is_closed or self._is_woken or self._capacity())

    def _run(self) -> None:
        try:
            while not self._is_closed:
                try:
                    self._step()
                except OperationalError as error:
                    LOG.warning("cannot take or settle messages, retrying: error=%s", error)
                    with self._changed:
                        self._has_outage = True
                        self._give_up_starts_if_futile()
                        self._changed.notify_all()
                        self._changed.wait_for(lambda: self._flushes > self._flushed, RETRY_S)
                        self._is_woken = True
        except ClientClosed:
            pass
        except Exception as error:
            LOG.exception("prefetcher thread failed")
            self._on_error(error)
        finally:
            self._withdraw(set(self._presences))
            with self._changed:
                self._is_closed = True
                self._give_up_starts()
                self._changed.notify_all()

    def _step(self) -> None:
        with self._changed:
            is_recovering = self._is_in_grace()
            if is_recovering:
                self._changed.wait_for(lambda: self._flushes > self._flushed, RETRY_S)
            else:
                self._changed.wait_for(self._has_work, RETRY_S if self._is_isolating else None)
            flushes, queues, self._is_woken = self._flushes, self._queues, False
        try:
            if self._has_lost_lease or self._has_outage or is_recovering:
                self._recover()
            self._announce(queues)
            self._exchange(queues)
            self._excuse()
        finally:
            with self._changed:
                self._taking, self._flushed = None, flushes
                self._changed.notify_all()

    def _exchange(self, queues: Sequence[Queue]) -> None:
        with self._changed:
            ended, self._ended = self._ended, {}
            is_current = queues is self._queues and self._flushes == self._flushed
            capacity = self._capacity() if is_current and self._may_take() else 0
            self._taking = queues[0] if capacity else None
            awaited = [message for message in ended if message in self._starting]
        # If the lease is in doubt, the reply to the acknowledgement decides.
        for lost in [message for message in awaited if not message._is_kept]:
            ended[lost] = "release"
            self._skip(lost)
        done = [message for message, outcome in ended.items() if outcome == "done"]
        for lost in (message for message in done if not message._is_kept):
            text = "message lease lost, so the message may be processed again: queue=%r id=%s"
            LOG.warning(text, lost.queue, lost.id)
        self._unconfirmed += done
        _return_unfinished(ended)
        taken: list[QueueMessage] = []
        refused: set[BaseMessage] = set()
        if capacity:
            take = partial(
                queues[0]._take, is_prefetch=True, in_order=self._in_order, on_lost=refused.update
            )
            taken = run(take(capacity, 0 if awaited else None, queues[1:], done))
        else:
            refused.update(self._any_queue.done_many(done))
        try:
            self._skip_refused(refused)
        except OperationalError:
            give_back(taken)
            raise
        self._let_start(done, may_run=True)
        if not self._may_take():  # a worker may still be running what this call has taken
            _return_unfinished(dict.fromkeys(taken, "release"))
            return
        self._unconfirmed = []
        if capacity:
            self._set_aside(taken)
        with self._changed:
            self._held.update(taken)
            self._undelivered.update(taken)
            if self._is_stopping:
                self._unexcused.update(taken)
            self._on_taken(taken)

    def _let_start(self, messages: Iterable[QueueMessage], *, may_run: bool) -> None:
        with self._changed:
            for message in messages:
                if waiting := self._starting.pop(message, None):
                    waiting.set_result(may_run)

    def _skip(self, message: QueueMessage) -> None:
        text = "message lease lost, so the message is left to other workers: queue=%r id=%s"
        LOG.warning(text, message.queue, message.id)
        self._let_start([message], may_run=False)

    def _skip_refused(self, refused: Collection[BaseMessage]) -> None:
        """A message that has left the store still runs, because the renewer can have sent the same
        acknowledgement first."""
        for message in [one for one in self._unconfirmed if one in refused]:
            if message in self._starting and self._is_stored(message):
                self._unconfirmed.remove(message)
                self._skip(message)

    def _give_up_starts_if_futile(self) -> None:
        """A worker that stops does not wait for the end of an outage."""
        if self._has_outage and (self._is_stopping or not self._queues):
            self._give_up_starts()

    def _give_up_starts(self) -> None:
        """Lets only those messages run whose acknowledgement may have reached the store."""
        unsent = self._starting.keys() & self._ended.keys()
        self._ended.update(dict.fromkeys(unsent, "release"))
        self._let_start(unsent, may_run=False)
        self._let_start(list(self._starting), may_run=True)

    def _set_aside(self, taken: list[QueueMessage]) -> None:
        """Returns the messages that must not start now to their queues, and removes them."""
        with self._changed:
            if self._isolation is None:
                return
            ended = self._isolation.set_aside(taken, self._held | self._running)
        taken[:] = [message for message in taken if message._leased is not None]
        try:
            run(self._any_queue._settle(ended))
        except OperationalError:
            give_back(taken)
            raise

    def _excuse(self) -> None:
        while self._unexcused:
            with self._changed:
                messages = [self._unexcused.pop() for _ in range(EXCUSES_MAX) if self._unexcused]
                excuses = [
                    one._excuse(leased, STOPPED if one in self._running else None)
                    for one in messages
                    if one in self._held and (leased := one._leased)
                ]
            if excuses:
                self._perform(excuses)

    def _perform(self, operations: Sequence[ops.Operation]) -> None:
        run(self._backend.perform(operations))

    def _announce(self, queues: Sequence[Queue]) -> None:
        wanted = {queue._rules.name: queue._rules for queue in queues}
        if ended := self._presences.keys() - wanted.keys():
            with self._changed:  # a worker that stops still runs its last messages
                ended -= {message.queue for message in self._held}
            self._withdraw(ended)
        for name in wanted.keys() - self._presences.keys():
            self._add_presence(wanted[name])

    def _add_presence(self, rules: QueueRules) -> None:
        presence = Presence(self._backend)
        presence._report = self._wake
        run(presence.announce(rules, self._prefetch_count or 1, self._record))
        self._presences[rules.name] = presence

    def _withdraw(self, names: set[str]) -> None:
        for name in names:
            self._presences.pop(name).withdraw()

    @property
    def _has_lost_lease(self) -> bool:
        return any(one._leased and one._leased.is_lost for one in self._presences.values())

    def _extend_grace(self) -> None:
        for presence in self._presences.values():
            if leased := presence._leased:
                self._grace_ends_at = max(self._grace_ends_at, leased.lease.overdue_at + GRACE_S)

    def _is_in_grace(self) -> bool:
        self._extend_grace()
        return self._backend.now() < self._grace_ends_at

    def _may_take(self) -> bool:
        return not (self._is_in_grace() or self._has_lost_lease)

    def _recover(self) -> None:
        """Runs when the store is back. It runs again during the grace, because another worker can
        have taken a message for a moment."""
        self._check_store()
        with self._changed:
            self._has_outage, has_lost_lease = False, self._has_lost_lease
        self._reclaim()
        self._on_return()
        for message in [one for one in self._unconfirmed if one in self._starting]:
            if self._is_taken_by_another(message):
                self._unconfirmed.remove(message)
                self._skip(message)
        kept = [one for one in self._unconfirmed if one._is_kept]
        self._skip_refused(self._any_queue.done_many(kept))
        self._let_start(self._unconfirmed, may_run=True)
        if has_lost_lease:
            self._extend_grace()
            self._withdraw(set(self._presences))

    def _reclaim(self) -> None:
        with self._changed:
            messages = [*self._unconfirmed, *self._held, *self._ended]
        for message in messages:
            if not message._is_kept:
                run(Exchange(self._backend).reclaim(message))

    def _is_taken_by_another(self, message: QueueMessage) -> bool:
        get = ops.get(message._rules.prefix + TAKEN + message._index_key)
        claims = decode_only(run(self._backend.perform([get])), RangeResult)
        return any(claim.lease != message._lease_id for claim in claims)

    def _is_stored(self, message: QueueMessage) -> bool:
        get = ops.range(message._rules.prefix + BODIES + stored_id(message.id), count_only=True)
        return decode_only(run(self._backend.perform([get])), RangeResult).count > 0

    def _check_store(self) -> None:
        """Raises Unavailable during an outage."""
        with suppress(PermissionDenied):
            self._perform([ops.get(self._any_queue._prefix)])


def _return_unfinished(ended: Mapping[QueueMessage, Outcome]) -> None:
    # During an outage, the client returns the other messages when they are dropped.
    with suppress(Unavailable, OutcomeUnknown):
        for message, outcome in ended.items():
            with suppress(LeaseLost):
                if outcome == "release":
                    message.release()
                elif outcome == "reject":
                    run(message._reject(message._detach(), REJECTED, DELIVERY_LIMIT))
                elif outcome == "requeue":
                    message.fail("it was requeued")
                elif isinstance(outcome, MalformedMessage):
                    message.fail(outcome)

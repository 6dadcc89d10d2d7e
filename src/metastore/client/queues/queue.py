"""The Queue class, for threads and for asyncio.

Adding, taking and settling messages each take one request, however many clients do so concurrently.
"""

import asyncio
import math
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Generic, Self, overload

from metastore.client import ops
from metastore.client.activity.dead_letters import end_dead_letters, to_message_id
from metastore.client.arguments import (
    NOT_GIVEN,
    check_number,
    prefix_range,
    to_delay_s,
    to_name,
    to_queue_prefix,
    to_timeout,
    to_ttl,
)
from metastore.client.comparisons import create_revision
from metastore.client.coroutine_runner import run
from metastore.client.errors import (
    Compacted,
    InvalidRequest,
    LeaseLost,
    OutcomeUnknown,
    ResponseTooLarge,
    Unavailable,
)
from metastore.client.jobs.dispatcher import LOG, RETRY_S
from metastore.client.paging import read_latest, scan_pages
from metastore.client.process_bound import ProcessBound
from metastore.client.queues.claims import (
    AnyMessage,
    Ended,
    Exchange,
    end,
    first_request,
    give_back,
)
from metastore.client.queues.consumed import ConsumerFunction, GivenConsumer
from metastore.client.queues.consumer import AsyncConsumer, Consumer, consume
from metastore.client.queues.message import (
    AsyncQueueMessage,
    BaseMessage,
    DeadLetter,
    QueueMessage,
    QueueRules,
    read_attempt_record,
)
from metastore.client.queues.waiting import WatchingOutlook
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.holder import deletion_of
from metastore.client.results import (
    CancelResult,
    KeyValue,
    PutResult,
    RangeResult,
    TxnResult,
    decode_only,
)
from metastore.client.watch import Feed
from metastore.transport.protocol.operations import Cancel, Ending, Operation
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DEAD,
    DELAYS,
    DUE,
    INDEX_KINDS,
    READY,
    TAKEN,
    TIMED,
    is_message_id,
    parse_dead_key,
    parse_index_key,
    public_id,
)
from metastore.transport.protocol.rules import QUEUE_LIMIT_MAX

ATTEMPTS_MAX = 10
RETRY_DELAY_S = 2
MESSAGES_PER_REQUEST = 200  # that are purged, or whose bodies are read


class BaseQueue(ProcessBound, Generic[AnyMessage]):
    """The common base of the threaded and asyncio queues."""

    _message_class: type[AnyMessage]
    _is_interrupted = False

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        *,
        ttl_s: int | timedelta = TTL_S,
        max_attempts: int | None = ATTEMPTS_MAX,
        retry_delay_s: float | timedelta = RETRY_DELAY_S,
        limit: int | None = None,
    ) -> None:
        ttl_s = to_ttl(ttl_s)
        retry_delay_s = to_delay_s("retry_delay_s", retry_delay_s)
        if max_attempts is not None:
            check_number("max_attempts", max_attempts, minimum=1)
        if limit is not None:
            check_number("limit", limit, minimum=1, maximum=QUEUE_LIMIT_MAX)
        self._client = client
        self._backend = client._make_backend()
        self._name = name
        self._prefix = self._backend.namespace.whole_key(to_queue_prefix(name))
        text = os.fsdecode(to_name(name))
        self._rules = QueueRules(text, self._prefix, ttl_s, max_attempts, retry_delay_s, limit)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    async def _wait_for_one_of(self, feeds: Sequence[Feed], deadline: float) -> None:
        """Waits until one of several watches may have something to read."""
        raise NotImplementedError

    async def _put(self, operation: Operation) -> str:
        namespace = self._backend.namespace
        results = await self._backend.perform(namespace.whole_operations([operation]))
        return public_id((decode_only(results, PutResult).key or b"").rpartition(BODIES)[2])

    async def _cancel(self, message_id: str) -> bool:
        cancel = Cancel(self._prefix, to_message_id(message_id))
        return decode_only(await self._backend.perform([cancel]), CancelResult).is_cancelled

    async def _take(
        self,
        count: int,
        timeout_s: float | timedelta | None,
        others: Sequence[Self] = (),
        done: Sequence[AnyMessage] = (),
        *,
        is_prefetch: bool = False,
        in_order: bool = False,
        on_lost: Callable[[Iterable[BaseMessage]], object] = lambda _: None,
    ) -> list[AnyMessage]:
        """A prefetched message does not protect its lease until it is delivered. `on_lost` gets
        the messages of `done` that another worker may have taken. `in_order` prefers the earlier
        queues."""
        check_number("count", count, minimum=1)
        timeout_s = to_timeout(timeout_s)
        self._check_own("others", others, type(self))
        backend, has_warned = self._backend, False
        deadline = math.inf if timeout_s is None else backend.now() + timeout_s
        outlooks = [WatchingOutlook(queue._backend, queue._rules) for queue in (self, *others)]
        ended = self._end_as_done("done", done)
        if first_request(ended) < len(ended):
            on_lost(await self._settle(ended))
            ended.clear()
        # The claim follows even at the deadline, because no result would mean an empty queue.
        pause_s = min(deadline, *(one.yields_until for one in outlooks)) - backend.now()
        if pause_s > 0 and not done:
            await backend.sleep(pause_s)
        while True:
            try:
                return await self._take_until(
                    count, outlooks, deadline, ended, is_prefetch, in_order, on_lost
                )
            except (Unavailable, OutcomeUnknown, LeaseLost) as error:
                was_interrupted, self._is_interrupted = self._is_interrupted, False
                is_late = backend.now() + RETRY_S >= deadline
                if backend.renewer.is_closing or is_late or was_interrupted:
                    raise
                if not has_warned:
                    has_warned = True
                    LOG.warning(
                        "waiting for the cluster: queue=%r error=%s", self._rules.name, error
                    )
            await backend.sleep(RETRY_S)

    async def _take_until(
        self,
        count: int,
        outlooks: Sequence[WatchingOutlook],
        deadline: float,
        ended: list[Ended],
        is_prefetch: bool,
        in_order: bool,
        on_lost: Callable[[Iterable[BaseMessage]], object],
    ) -> list[AnyMessage]:
        """The first request sends `ended`, and empties this list."""
        backend, taken = self._backend, list[AnyMessage]()
        try:
            while not taken and (due := await self._next_due(outlooks, deadline)):
                if in_order:  # a backoff must not let a later queue overtake
                    chosen, *due = (one for one in outlooks if one in due or one.expects_message)
                else:  # a random choice, so that a busy queue does not starve the others
                    chosen = due.pop(backend.renewer.environment.randbelow(len(due)))
                exchange = Exchange[AnyMessage](chosen.backend, ended[:])
                ended.clear()
                taken = exchange.taken
                await exchange.claim(self._message_class, count, chosen, due)
                on_lost([one.message for one in exchange.lost])
                if taken:
                    chosen.reset()  # burying a message frees its slot
                await self._bury_exhausted(taken)
            self._is_interrupted = False
            for outlook in outlooks:
                outlook.reset()
            for message in taken:  # from now on, the attempt counts
                message._held.ending = deletion_of(message._held)
                if not is_prefetch:
                    message._protect()
        except BaseException:
            give_back(taken)
            for outlook in outlooks:
                outlook.reset()
            raise
        return taken

    async def _next_due(
        self, outlooks: Sequence[WatchingOutlook], deadline: float
    ) -> list[WatchingOutlook]:
        """Waits until a claim is due in one of the queues. Returns [] if the wait is over."""
        now = self._backend.now
        while not (due := [one for one in outlooks if one.claim_at <= now()]) and now() < deadline:
            if self._is_interrupted:
                break
            try:
                feeds = [await outlook.watch() for outlook in outlooks]
                until = min(deadline, *(outlook.claim_at for outlook in outlooks))
                await self._wait_for_one_of(feeds, until)
                for outlook in outlooks:
                    outlook.read()
            except Compacted:
                for outlook in outlooks:
                    outlook.reset()
        return due

    async def _bury_exhausted(self, taken: list[AnyMessage]) -> None:
        """Removes the messages whose last attempt had no result, and makes them dead letters."""
        exhausted = [one for one in taken if one._rules.is_last(one.attempts - 1)]
        ended = [end(one, one._held, one._retry_or_bury(one._held)) for one in exhausted]
        taken[:] = [one for one in taken if one._leased is not None]
        await self._settle(ended)

    def _end_as_done(self, argument: str, messages: Sequence[AnyMessage]) -> list[Ended]:
        self._check_own(argument, messages, self._message_class)
        with self._backend.renewer.lock:
            leased_keys = {message: message._held for message in messages}
            return [
                end(one, held, one._ending(held, Ending.DONE)) for one, held in leased_keys.items()
            ]

    async def _done_many(self, messages: Sequence[AnyMessage]) -> list[AnyMessage]:
        lost = await self._settle(self._end_as_done("messages", messages))
        return [message for message in dict.fromkeys(messages) if message in lost]

    async def _settle(self, ended: Sequence[Ended]) -> set[BaseMessage]:
        """Returns the messages that another worker may have taken."""
        lost: set[BaseMessage] = set()
        while count := first_request(ended):
            exchange, ended = Exchange[AnyMessage](self._backend, ended[:count]), ended[count:]
            await exchange.settle()
            lost.update(one.message for one in exchange.lost)
        return lost

    def _check_own(self, argument: str, objects: Sequence[Any], kind: type[Any]) -> None:
        if not isinstance(objects, list | tuple) or not all(
            isinstance(one, kind) and one._backend.renewer is self._backend.renewer
            for one in objects
        ):
            raise InvalidRequest(f"{argument} must be a list of {kind.__name__}s from this client")

    async def _count(self) -> int:
        counts = [
            ops.range(self._prefix + kind, prefix=True, count_only=True) for kind in INDEX_KINDS
        ]
        results = await self._backend.perform(counts)
        return sum(decode_only([result], RangeResult).count for result in results)

    async def _purge(self) -> int:
        count = 0
        for kind in (TIMED, DUE, READY):  # a claim can move a message from the first to the second
            while True:
                with suppress(Compacted):  # between two pages: begin with what is left
                    keys = prefix_range(self._prefix + kind)
                    async for page in scan_pages(self._backend.range, *keys, keys_only=True):
                        count += await self._delete_free(page.items)
                    break
        return count

    async def _delete_free(self, index_keys: Sequence[KeyValue]) -> int:
        prefix, deletions, count = self._prefix, [], 0
        for item in index_keys:
            if parsed := parse_index_key(index_key := item.key.removeprefix(prefix)):
                is_free = [
                    create_revision(item.key) > 0,
                    create_revision(prefix + TAKEN + index_key) == 0,
                ]
                keys = (item.key, *(prefix + one + parsed.message_id for one in (BODIES, DELAYS)))
                deletions.append(ops.txn(is_free, [ops.delete(key) for key in keys]))
        for start in range(0, len(deletions), MESSAGES_PER_REQUEST):
            results = await self._backend.perform(deletions[start : start + MESSAGES_PER_REQUEST])
            count += sum(decode_only([result], TxnResult).succeeded for result in results)
        return count

    async def _dead_letters(self) -> list[DeadLetter]:
        prefix, bodies = self._prefix, self._prefix + BODIES
        items = await read_latest(self._backend.range, *prefix_range(prefix + DEAD))
        notes = {parse_dead_key(item.key.removeprefix(prefix))[0]: item.value for item in items}
        keys, found = [bodies + one for one in notes if is_message_id(one)], []
        for start in range(0, len(keys), MESSAGES_PER_REQUEST):
            # A message without a body was requeued or discarded in between.
            for body in await self._get_all(keys[start : start + MESSAGES_PER_REQUEST]):
                past = read_attempt_record(notes[digits := body.key.removeprefix(bodies)])
                found.append(
                    DeadLetter(
                        public_id(digits), body.value, past.attempts, past.reason, past.failures
                    )
                )
        return found

    async def _get_all(self, keys: Sequence[bytes]) -> list[KeyValue]:
        try:
            results = await self._backend.perform([ops.get(key) for key in keys])
            return [item for result in results for item in decode_only([result], RangeResult)]
        except ResponseTooLarge:
            if not (half := len(keys) // 2):
                raise
        return await self._get_all(keys[:half]) + await self._get_all(keys[half:])

    async def _end_dead(self, message: DeadLetter | str, *, is_requeued: bool) -> bool:
        queue = self._backend.namespace.prefix, to_name(self._name)
        ids = [to_message_id(message.id if isinstance(message, DeadLetter) else message)]
        return bool(await end_dead_letters(self._backend, *queue, ids, is_requeued=is_requeued))


class Queue(BaseQueue[QueueMessage]):
    """A message queue with at-least-once delivery. By default, a message can be up to 1.5 MiB.

        mails = client.queue("mails")
        mails.put("to: ann", delay_s=30)
        mails.consume(send, concurrency=8)

    A queue is thread-safe. See docs/python/queues.md for when a message can be processed twice.
    """

    _message_class = QueueMessage

    def put(
        self,
        value: str | bytes | None = None,
        *,
        json: object = NOT_GIVEN,
        delay_s: float | timedelta | None = None,
        at: datetime | None = None,
        priority: int = 0,
    ) -> str:
        """Adds a message to the queue, and returns its ID.

        The ID is a string of up to 20 digits. Store it as text, because the number can exceed 64
        bits. To add a message in a transaction or a batch, use `metastore.ops.enqueue`.

        Args:
            value: The content of the message.
            json: An object to store as JSON instead of `value`.
            delay_s: Delays delivery by this many seconds, or by a timedelta.
            at: Delays delivery until this timezone-aware datetime, according to the Raft leader's
                clock. Cannot be combined with `delay_s`.
            priority: An integer from -100 to 100. Among the messages that are due, higher
                priorities are delivered first. A message keeps its priority when it is retried or
                requeued.

        Raises:
            InvalidRequest: The message is larger than the `request_bytes_max` setting allows.
            RequestRefused: The store is full.
        """
        put = ops.enqueue(self._name, value, json=json, delay_s=delay_s, at=at, priority=priority)
        return run(self._put(put))

    def cancel(self, message_id: str) -> bool:
        """Deletes a message that is ready, delayed or waiting for a retry.

        Args:
            message_id: The ID that `put` returned.

        Returns:
            True if the message was deleted, so that it is never delivered again. An earlier attempt
            may still have had an effect. False if the message is taken, done, already cancelled, a
            dead letter or unknown to this queue. Nothing changes in that case, so a taken message
            is still retried if it fails.
        """
        return run(self._cancel(message_id))

    @overload
    def consume(
        self,
        function: ConsumerFunction,
        *,
        concurrency: int = 1,
        time_limit_s: float | timedelta | None = None,
    ) -> Consumer: ...

    @overload
    def consume(
        self, *, concurrency: int = 1, time_limit_s: float | timedelta | None = None
    ) -> Callable[[GivenConsumer], GivenConsumer]: ...

    def consume(
        self,
        function: object = NOT_GIVEN,
        *,
        concurrency: int = 1,
        time_limit_s: float | timedelta | None = None,
    ) -> object:
        """Calls `function` for each message, in the background.

        Args:
            function: A regular function or a coroutine function that takes a ConsumedMessage. It
                runs in a thread. When it returns, the message is removed. If it raises an
                exception, the exception is logged and stored, and the message is retried later; see
                also RetryAfter and DoNotRetry. If omitted, `consume` returns a decorator, which
                leaves the function unchanged.
            concurrency: The maximum number of concurrent calls in this process, from 1 to 10,000.
                To limit the calls of all processes together, pass `limit` to `Client.queue`.
            time_limit_s: The maximum duration of a call in seconds, or None for no limit. A call
                that exceeds it counts as failed: `message.stop` is set, and a coroutine is
                cancelled. A thread cannot be killed, so it may overlap the next attempt.

        Returns:
            A Consumer, which you can stop. The call returns immediately, even if the cluster is
            unavailable.

        Raises:
            InvalidRequest: An argument is invalid. All later errors are logged to `metastore.jobs`.
        """
        options = {"concurrency": concurrency, "time_limit_s": time_limit_s}
        return consume(Consumer, self._client, self._rules, function, **options)

    def take(self, timeout_s: float | timedelta | None = None) -> QueueMessage | None:
        """Waits for a message and takes it. Returns None if none arrives in time.

        Args:
            timeout_s: How many seconds to wait, or None to wait indefinitely, even through an
                outage. With a `limit`, the call first sorts all delayed messages that are due,
                which can take longer: it needs one request for every 250 of them.

        Raises:
            Unavailable: The cluster was unavailable when `timeout_s` expired.
        """
        taken = run(self._take(1, timeout_s))
        return taken[0] if taken else None

    def take_many(
        self,
        count: int,
        timeout_s: float | timedelta | None = None,
        *,
        others: Sequence[Self] = (),
        done: Sequence[QueueMessage] = (),
    ) -> list[QueueMessage]:
        """Waits like `take`, then takes up to `count` messages with one request.

        One call returns at most 250 messages, and stops adding messages at 1 MiB. Any thread can
        settle each of them later. If the process exits first, each one loses an attempt.

        Args:
            count: The maximum number of messages. The call returns as soon as there is one.
            timeout_s: How many seconds to wait, or None to wait indefinitely.
            others: Additional queues of this client. The messages then come from one randomly
                chosen non-empty queue, which `message.queue` names.
            done: Finished messages to acknowledge in the same request. Unlike `done_many`, this
                does not report messages that another worker may have taken.

        Returns:
            The messages, or an empty list if none arrived in time.
        """
        return run(self._take(count, timeout_s, others, done))

    def interrupt(self) -> None:
        """Makes a `take` or `take_many` in another thread return as if it had timed out.

        If no such call is in progress on this object, the next one does not wait.
        """
        self._is_interrupted = True
        self._backend.renewer.driver.wake()

    def done_many(self, messages: Sequence[QueueMessage]) -> list[QueueMessage]:
        """Acknowledges messages from any of this client's queues with one request.

        Returns:
            The messages for which `done` would have raised LeaseLost.
        """
        return run(self._done_many(messages))

    def count(self) -> int:
        """Returns the number of ready, delayed and taken messages, excluding dead letters."""
        return run(self._count())

    def purge(self) -> int:
        """Deletes all ready and delayed messages, and returns how many were deleted.

        Taken messages and dead letters are kept.
        """
        return run(self._purge())

    def dead_letters(self) -> list[DeadLetter]:
        """Returns the messages that will not be retried, in the order they were added."""
        return run(self._dead_letters())

    def requeue(self, message: DeadLetter | str) -> bool:
        """Returns a dead letter to the queue, and resets its attempts.

        Args:
            message: A DeadLetter, or its ID.

        Returns:
            False if this queue has no such dead letter, for example because another client has
            already requeued or discarded it.
        """
        return run(self._end_dead(message, is_requeued=True))

    def discard(self, message: DeadLetter | str) -> bool:
        """Deletes a dead letter, given as a DeadLetter or an ID. Returns False if there is none."""
        return run(self._end_dead(message, is_requeued=False))

    async def _wait_for_one_of(self, feeds: Sequence[Feed], deadline: float) -> None:
        await feeds[0].wait(
            deadline, lambda: self._is_interrupted or any(feed.has_updates() for feed in feeds)
        )
        for feed in feeds:
            if feed.has_updates():
                await feed.wait(deadline)  # returns at once, or raises the error of the watch


class AsyncQueue(BaseQueue[AsyncQueueMessage]):
    """The asyncio version of Queue, whose methods are coroutines."""

    _message_class = AsyncQueueMessage

    async def put(
        self,
        value: str | bytes | None = None,
        *,
        json: object = NOT_GIVEN,
        delay_s: float | timedelta | None = None,
        at: datetime | None = None,
        priority: int = 0,
    ) -> str:
        """Adds a message to the queue, and returns its ID.

        See `metastore.Queue.put` for details.
        """
        put = ops.enqueue(self._name, value, json=json, delay_s=delay_s, at=at, priority=priority)
        return await self._put(put)

    async def cancel(self, message_id: str) -> bool:
        """Deletes a message that is ready, delayed or waiting for a retry.

        See `metastore.Queue.cancel` for details.
        """
        return await self._cancel(message_id)

    @overload
    def consume(
        self,
        function: ConsumerFunction,
        *,
        concurrency: int = 1,
        time_limit_s: float | timedelta | None = None,
    ) -> AsyncConsumer: ...

    @overload
    def consume(
        self, *, concurrency: int = 1, time_limit_s: float | timedelta | None = None
    ) -> Callable[[GivenConsumer], GivenConsumer]: ...

    def consume(
        self,
        function: object = NOT_GIVEN,
        *,
        concurrency: int = 1,
        time_limit_s: float | timedelta | None = None,
    ) -> object:
        """Calls `function` for each message, in the background.

        A coroutine function runs in the current event loop, and a regular function in a thread.
        See `metastore.Queue.consume` for details.
        """
        options = {"concurrency": concurrency, "time_limit_s": time_limit_s}
        return consume(AsyncConsumer, self._client, self._rules, function, **options)

    async def take(self, timeout_s: float | timedelta | None = None) -> AsyncQueueMessage | None:
        """Waits for a message and takes it. Returns None if none arrives in time.

        See `metastore.Queue.take` for details.
        """
        taken = await self._take(1, timeout_s)
        return taken[0] if taken else None

    async def take_many(
        self,
        count: int,
        timeout_s: float | timedelta | None = None,
        *,
        others: Sequence[Self] = (),
        done: Sequence[AsyncQueueMessage] = (),
    ) -> list[AsyncQueueMessage]:
        """Waits like `take`, then takes up to `count` messages with one request.

        See `metastore.Queue.take_many` for details.
        """
        return await self._take(count, timeout_s, others, done)

    async def done_many(self, messages: Sequence[AsyncQueueMessage]) -> list[AsyncQueueMessage]:
        """Acknowledges messages from any of this client's queues with one request.

        See `metastore.Queue.done_many` for details.
        """
        return await self._done_many(messages)

    async def count(self) -> int:
        """Returns the number of ready, delayed and taken messages, excluding dead letters."""
        return await self._count()

    async def purge(self) -> int:
        """Deletes all ready and delayed messages, and returns how many were deleted.

        See `metastore.Queue.purge` for details.
        """
        return await self._purge()

    async def dead_letters(self) -> list[DeadLetter]:
        """Returns the messages that will not be retried, in the order they were added."""
        return await self._dead_letters()

    async def requeue(self, message: DeadLetter | str) -> bool:
        """Returns a dead letter to the queue, and resets its attempts.

        See `metastore.Queue.requeue` for details.
        """
        return await self._end_dead(message, is_requeued=True)

    async def discard(self, message: DeadLetter | str) -> bool:
        """Deletes a dead letter, given as a DeadLetter or an ID. Returns False if there is none."""
        return await self._end_dead(message, is_requeued=False)

    async def _wait_for_one_of(self, feeds: Sequence[Feed], deadline: float) -> None:
        if not feeds[1:]:
            await feeds[0].wait(deadline)
            return
        waits = [asyncio.ensure_future(feed.wait(deadline)) for feed in feeds]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            errors = [wait.exception() for wait in waits if not wait.cancel()]
        for error in filter(None, errors):
            raise error

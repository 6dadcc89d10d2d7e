"""The state of the threaded and asyncio queues, and their calls as coroutines."""

import os
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Self

from msgspec.structs import replace

from metastore.activity.messages import MessageInfo
from metastore.client import ops
from metastore.client.activity.dead_letters import end_dead_letters, to_message_id
from metastore.client.activity.queue_control import QueueControl
from metastore.client.activity.queue_lookup import QueueLookup
from metastore.client.arguments import (
    NOT_GIVEN,
    check_number,
    to_name,
    to_queue_prefix,
    to_tag,
    to_timeout,
    unescaped,
)
from metastore.client.errors import InvalidRequest
from metastore.client.hooks.sending import Sending
from metastore.client.process.process_bound import ProcessBound
from metastore.client.queues.claimed import Settlement
from metastore.client.queues.claims import give_back
from metastore.client.queues.consumer import BaseConsumer, consume
from metastore.client.queues.dead_letter_list import DeadLetter
from metastore.client.queues.message import BaseMessage
from metastore.client.queues.options import (
    ATTEMPTS_MAX,
    QUEUE_TTL_S,
    RETRY_DELAY_S,
    check_consumer,
    check_take,
    remember_options,
    to_rules,
)
from metastore.client.queues.taking import Receiver
from metastore.client.recipes.backend import HasBackend
from metastore.client.requests.enqueueing import WORKERS_CHOICE, MessageOptions, to_enqueue
from metastore.client.results import PutResult, RangeResult, decode_only
from metastore.transport.protocol.group_keys import BLOCKED
from metastore.transport.protocol.operations import Ending
from metastore.transport.protocol.queue_keys import BODIES, INDEX_KINDS, public_id


class BaseQueue[AnyMessage: BaseMessage](ProcessBound):
    """The common base of the threaded and asyncio queues."""

    _message_class: type[AnyMessage]

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        *,
        ttl_s: int | timedelta = QUEUE_TTL_S,
        max_attempts: int | None = ATTEMPTS_MAX,
        retry_delay_s: float | timedelta = RETRY_DELAY_S,
        limit: int | None = None,
    ) -> None:
        self._client = client
        self._backend = client._make_backend()
        self._name = name
        self._prefix = self._backend.namespace.whole_key(to_queue_prefix(name))
        text = os.fsdecode(to_name(unescaped(name)))
        self._rules = to_rules(text, self._prefix, ttl_s, max_attempts, retry_delay_s, limit)
        remember_options(self._backend.renewer, self._rules)
        self._receiver = Receiver(self._backend, self._rules)
        store_time = self._backend.renewer.environment.store_time
        self._control = QueueControl(self._backend, self._prefix, store_time)
        self._lookup = QueueLookup(self._backend, self._prefix, store_time)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    @property
    def name(self) -> str:
        """The name of the queue without its namespace, as in `message.queue`."""
        return self._rules.name

    async def _put(self, value: bytes, options: MessageOptions) -> str:
        # No other option of this object travels, so that a worker can still change it for a
        # backlog. A worker that ignored this one could repeat a payment.
        if self._rules.max_attempts == 1 and options.max_attempts is WORKERS_CHOICE:
            options = replace(options, max_attempts=1)
        with Sending(self._name, options) as sending:
            operation = to_enqueue(self._name, value, sending.options)
            namespace = self._backend.namespace
            results = await self._backend.perform(namespace.whole_operations([operation]))
            key = decode_only(results, PutResult).key or b""
            sending.message_id = public_id(key.rpartition(BODIES)[2])
            return sending.message_id

    def _consume(
        self,
        kind: type[BaseConsumer],
        function: object,
        concurrency: int,
        time_limit_s: float | timedelta | None,
    ) -> object:
        check_consumer(self._backend.renewer, self._rules)
        options = {"concurrency": concurrency, "time_limit_s": time_limit_s}
        return consume(kind, self._client, self._rules, function, **options)

    async def _take(
        self,
        count: int,
        timeout_s: float | timedelta | None,
        others: Sequence[Self] = (),
        done: Sequence[AnyMessage] = (),
    ) -> list[AnyMessage]:
        check_number("count", count, minimum=1)
        timeout_s = to_timeout(timeout_s)
        self._check_own("others", others, type(self))
        for queue in (self, *others):
            check_take(self._backend.renewer, queue._rules)
        settlements = list(self._end_as_done("done", done).values())
        receivers = [other._receiver for other in others]
        taken = await self._receiver.take(count, timeout_s, receivers, settlements)
        try:
            return [self._message_class(self._backend, claimed) for claimed in taken]
        except BaseException:
            give_back(taken)
            raise

    def _end_as_done(
        self, name: str, messages: Sequence[AnyMessage]
    ) -> dict[AnyMessage, Settlement]:
        self._check_own(name, messages, self._message_class)
        claims = {message: message._claimed for message in messages}
        with self._backend.renewer.lock:
            # Check all claims first, so that an error leaves every message unsettled.
            _ = [claimed.held for claimed in claims.values()]
            return {message: claimed.end(Ending.DONE) for message, claimed in claims.items()}

    async def _done_many(self, messages: Sequence[AnyMessage]) -> list[AnyMessage]:
        settlements = self._end_as_done("messages", messages)
        lost = await self._receiver.settle(list(settlements.values()))
        return [
            message for message, settlement in settlements.items() if settlement.message in lost
        ]

    def _check_own(self, argument: str, objects: Sequence[Any], kind: type[Any]) -> None:
        if not isinstance(objects, list | tuple) or not all(
            isinstance(given, kind) and given._backend.renewer is self._backend.renewer
            for given in objects
        ):
            raise InvalidRequest(f"{argument} must be a list of {kind.__name__}s from this client")

    async def _purge(self, group: Any) -> int:
        if group is NOT_GIVEN:
            return await self._control.purge()
        if group in (None, "", b""):  # such as the `group` of a message without one
            raise InvalidRequest(f"group must not be {group!r}; omit it to purge the whole queue")
        return await self._control.purge_group(to_tag(group, "group"))

    async def _count(self, group: str | bytes | None) -> int:
        if group is not None:
            return await self._lookup.count(to_tag(group, "group"))
        counts = [
            ops.range(self._prefix + kind, prefix=True, count_only=True)
            for kind in (*INDEX_KINDS, BLOCKED)
        ]
        results = await self._backend.perform(counts)
        return sum(decode_only([result], RangeResult).count for result in results)

    async def _end_dead(
        self, message: DeadLetter | MessageInfo | str, *, is_requeued: bool
    ) -> bool:
        queue = self._backend.namespace.prefix, to_name(unescaped(self._name))
        ids = [
            to_message_id(message.id if isinstance(message, DeadLetter | MessageInfo) else message)
        ]
        return bool(await end_dead_letters(self._backend, *queue, ids, is_requeued=is_requeued))

"""Queues: each message is given to one worker, and returns to the queue if the worker fails.

    name/#messages/<id>   the message; the id is the next number of a sequence
    name/#taken/<id>      its claim, under the lease of a worker or of the delay before a retry
    name/#attempts/<id>   how often it was claimed
    name/#dead/<id>       a message without attempts left, and name/#errors/<id> its last failure

Adding, taking and ending a message are one request each, however many clients do so at the same
time.

A message can be processed twice. A worker can be paused for longer than its lease, and continue
when another worker has taken the message. `message.check()` and `message.done()` then raise
LeaseLost. Use the `fencing_token` of the message if the work changes something outside of this
store (see lock.py).
"""

import json
import math
import sys
import warnings
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Generic, Self, TypeVar

from metastore.client import ops
from metastore.client.arguments import (
    NOT_GIVEN,
    TTL_MAX_S,
    check_number,
    check_timeout,
    check_ttl,
    prefix_range,
    to_value,
)
from metastore.client.comparisons import create_revision
from metastore.client.coroutine_runner import run
from metastore.client.errors import (
    ClientClosed,
    Compacted,
    InvalidRequest,
    LeaseLost,
    OperationalError,
)
from metastore.client.leases.background import LOG
from metastore.client.leases.keeper import undoing
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.paging import read_all
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.backend import Backend, EventSource, HasBackend
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.holder import Holder, deletion_of, from_reserve
from metastore.client.results import ClaimResult, HasValue, KeyValue, PutResult, decode_only
from metastore.transport.protocol.operations import Operation

RETRY_DELAY_S_MAX = 3600  # the delay stops growing here
REASON_CHARACTERS_MAX = 1000

ATTEMPTS_MAX = 10
RETRY_DELAY_S = 2
MESSAGE_BYTES_MAX = (
    1536 * 1024
)  # so that the request that moves it to the dead messages is not too large
# All idle workers see a new message. One that has come too late for it waits a random time before
# its next claim, so that a message does not cost one request for each idle worker.
BACKOFFS_MS = (0, 20, 100, 500)
NO_RESULT = "its worker has ended or lost its lease, without a result"


def queue_prefix(name: bytes, kind: str) -> bytes:
    # With the "#", the prefix contains no queue such as `name/messages`, and no key
    # `name/messages/#17`.
    return b"%s/#%s/" % (name, kind.encode())


@dataclass(frozen=True, slots=True)
class QueueRules:
    """The options of one queue, and the prefixes of its keys. The id of a message follows each
    prefix."""

    name: bytes
    ttl_s: int
    max_attempts: int | None
    retry_delay_s: int

    def prefix(self, kind: str) -> bytes:
        return queue_prefix(self.name, kind)

    def delay_s(self, attempts: int) -> int:
        grown_s = self.retry_delay_s << min(attempts - 1, 32)
        return max(self.retry_delay_s, min(grown_s, RETRY_DELAY_S_MAX))


@dataclass(frozen=True, slots=True)
class DeadMessage(HasValue):
    """A message that has used up its attempts. `reason` describes the last failure."""

    key: bytes
    value: bytes
    attempts: int
    reason: str


def decode_dead_message(key: bytes, value: bytes, report: KeyValue) -> DeadMessage:
    """If another program has written the report, its text becomes the reason."""
    with suppress(ValueError, RecursionError):
        match report.json():
            case {"attempts": int(attempts), "reason": str(reason)}:
                return DeadMessage(key, value, attempts, reason)
    return DeadMessage(key, value, 0, report.value[:REASON_CHARACTERS_MAX].decode(errors="replace"))


class BaseMessage(Holder, HasValue):
    """The part that the messages of the threaded and the asyncio client share."""

    _kind = "message"
    _is_pinned = False  # without the object, the program can never end the message
    _not_held = "this message has ended, or was taken before a fork; take the next one"

    key: bytes = b""
    value: bytes
    attempts: int = 0  # how often the message has been taken, this time included
    fencing_token: int  # greater than the tokens of all earlier workers

    def __init__(self, backend: Backend, rules: QueueRules) -> None:
        super().__init__(backend)
        self._rules = rules
        self._id = b""
        self._revision = 0  # of the store, after the claim

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} attempts={self.attempts} {self._state_text}>"

    @property
    def is_held(self) -> bool:
        """False when the message has ended, or when another worker may have taken it."""
        return self._is_valid

    def check(self) -> None:
        """Checks that this worker still holds the message.

        Raises:
            LeaseLost: Another worker may have taken the message.
        """
        self._held.check()

    async def _claim(self) -> bool:
        """Makes this object the first free message. Returns False if there is none."""
        messages, taken, attempts = map(self._rules.prefix, ("messages", "taken", "attempts"))

        async def claim(entry: LeaseEntry) -> bool:
            def make() -> list[Operation]:
                entry.lease.counts[taken] = attempts
                return [ops.claim(messages, taken, counts=attempts, lease=entry.lease)]

            results = await self._keeper.write(entry, make, self._backend.perform)
            claimed = decode_only(results, ClaimResult)
            self._revision = self.fencing_token = claimed.revision
            if claimed.item is None:
                entry.forget()
                return False
            self._id = claimed.item.key.removeprefix(messages)
            self.key = self._backend.namespace.short_key(claimed.item.key)
            self.value, self.attempts = claimed.item.value, claimed.count
            entry.confirm(self._key_of("taken"), claimed.revision)
            entry.ending = deletion_of(entry)  # from now on, the attempt counts
            return True

        return await self._take(self._keeper.shared_lease(self._rules.ttl_s), claim)

    def _key_of(self, kind: str) -> bytes:
        return self._rules.prefix(kind) + self._id

    async def _finish(self, entry: LeaseEntry, changes: Sequence[Operation]) -> None:
        if not await self._end(entry, ops.txn(entry.ownership, changes)):
            entry.lose()
            entry.check()

    def _removal(self) -> list[Operation]:
        # The message goes first, so that waiting workers do not take the end of the claim for a
        # chance.
        return [ops.delete(self._key_of(kind)) for kind in ("messages", "attempts", "taken")]

    async def _release(self, entry: LeaseEntry) -> None:
        await self._finish(entry, undoing(entry.lease, entry.key))

    async def _fail(self, entry: LeaseEntry, reason: str) -> None:
        rules = self._rules
        if rules.max_attempts is None or self.attempts < rules.max_attempts:
            # The delay is a claim with a lease of its own, so it needs no clock of a worker.
            delay_s = rules.delay_s(self.attempts)
            claim = from_reserve(ops.put(entry.key, b"", ttl_s=max(1, delay_s)))
            await self._finish(entry, [claim if delay_s else ops.delete(entry.key)])
            return
        report = json.dumps({"attempts": self.attempts, "reason": reason[:REASON_CHARACTERS_MAX]})
        puts = [ops.put(self._key_of("dead"), self.value), ops.put(self._key_of("errors"), report)]
        await self._finish(entry, [*self._removal(), *map(from_reserve, puts)])
        LOG.warning("a message is dead key=%r attempts=%d: %.200s", self.key, self.attempts, reason)

    def _begin_block(self) -> None:
        self._held.is_in_block = True

    async def _end_block(self, entry: LeaseEntry | None, error: BaseException | None) -> None:
        if (entry := self._own(entry)) is None:  # the block has ended the message itself
            return
        if error is None:
            await self._finish(entry, self._removal())
            return
        with suppress(OperationalError, ClientClosed):  # the caller gets the error of the block
            await self._fail(entry, repr(error))

    def __del__(self) -> None:
        entry = self._own(self._entry)
        if entry is None or entry not in entry.lease.entries or sys.is_finalizing():
            return
        entry.abandon()
        text = f"the {self._kind} {entry.key!r} was dropped while it was held, which releases it"
        LOG.warning("%s", text)
        warnings.warn(f"{text}; keep the object, or use `with`", ResourceWarning, stacklevel=2)


class QueueMessage(BaseMessage):
    """A message that this client has taken. The end of a `with` block calls `done`, or `fail` if
    the block has raised an exception.

    Each of the three endings raises LeaseLost if another worker may have taken the message in the
    meantime. After Unavailable or OutcomeUnknown, the client repeats the request in the background
    as long as it holds the message.
    """

    def done(self) -> None:
        """Removes the message from the queue."""
        run(self._finish(self._detach(), self._removal()))

    def fail(self, reason: str = "") -> None:
        """Returns the message to the queue after a delay.

        After the last attempt, moves it to the dead messages, together with the reason.
        """
        run(self._fail(self._detach(), str(reason)))

    def release(self) -> None:
        """Returns the message to the queue at once. This attempt does not count."""
        run(self._release(self._detach()))

    def __enter__(self) -> Self:
        self._begin_block()
        return self

    def __exit__(self, _: object, error: BaseException | None, *__: object) -> None:
        entry, self._entry = self._entry, None
        run(self._end_block(entry, error))


class AsyncQueueMessage(BaseMessage):
    """The message of the asyncio client, which has the methods of QueueMessage as coroutines."""

    async def done(self) -> None:
        """Removes the message from the queue."""
        await self._finish(self._detach(), self._removal())

    async def fail(self, reason: str = "") -> None:
        """Returns the message to the queue after a delay.

        `metastore.QueueMessage.fail` has the details.
        """
        await self._fail(self._detach(), str(reason))

    async def release(self) -> None:
        """Returns the message to the queue at once. This attempt does not count."""
        await self._release(self._detach())

    async def __aenter__(self) -> Self:
        self._begin_block()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, *__: object) -> None:
        entry, self._entry = self._entry, None
        await self._end_block(entry, error)


AnyMessage = TypeVar("AnyMessage", bound=BaseMessage)


class BaseQueue(ProcessBound, Generic[AnyMessage]):
    """The part that the queues of the threaded and the asyncio client share."""

    _message_class: type[AnyMessage]

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        *,
        ttl_s: int = TTL_S,
        max_attempts: int | None = ATTEMPTS_MAX,
        retry_delay_s: int = RETRY_DELAY_S,
    ) -> None:
        check_ttl(ttl_s)
        check_number("retry_delay_s", retry_delay_s, maximum=TTL_MAX_S, of="seconds")
        if max_attempts is not None:
            check_number("max_attempts", max_attempts, minimum=1)
        self._backend = client._make_backend()
        self._name = name
        whole_name = self._backend.namespace.whole_key(name, "name")
        self._rules = QueueRules(whole_name, ttl_s, max_attempts, retry_delay_s)
        self._messages, self._taken = self._rules.prefix("messages"), self._rules.prefix("taken")

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    async def _put(self, data: bytes) -> bytes:
        if len(data) > MESSAGE_BYTES_MAX:
            text = (
                f"the message has {len(data)} bytes, and at most {MESSAGE_BYTES_MAX} are allowed; "
            )
            raise InvalidRequest(text + "store the data elsewhere, and put its name into the queue")
        results = await self._backend.perform([ops.put_next(self._messages, data)])
        return self._backend.namespace.short_key(decode_only(results, PutResult).key or b"")

    async def _take(self, timeout_s: float | None) -> AnyMessage | None:
        check_timeout(timeout_s)
        deadline = math.inf if timeout_s is None else self._backend.now() + timeout_s
        keys, misses = (self._messages, prefix_range(self._taken)[1]), 0
        while not (message := await self._claim())._entry and self._backend.now() < deadline:
            with suppress(Compacted):  # then claim again
                async with self._backend.watch(*keys, message._revision + 1) as watch:
                    while await self._is_one_free(watch, message._revision, misses, deadline):
                        if (message := await self._claim())._entry:
                            return message
                        misses += 1
                    break
        return message if message._entry else None

    async def _claim(self) -> AnyMessage:
        """Returns a message, which has no entry if none was free."""
        while True:
            message, attempts_max = (
                self._message_class(self._backend, self._rules),
                self._rules.max_attempts,
            )
            if (
                not await message._claim()
                or attempts_max is None
                or message.attempts <= attempts_max
            ):
                return message
            message.attempts -= 1
            with suppress(LeaseLost):
                await message._fail(message._detach(), NO_RESULT)

    async def _is_one_free(
        self, watch: EventSource, revision: int, misses: int, deadline: float
    ) -> bool:
        """Waits until a message has become free after `revision`, and no other worker has claimed
        it during the backoff. Returns False at the deadline."""
        now, randbelow = self._backend.now, self._backend.keeper.environment.randbelow
        backoff_s = randbelow(BACKOFFS_MS[min(misses, len(BACKOFFS_MS) - 1)] + 1) / 1000
        free: set[bytes] = set()
        ended, claim_at = b"", deadline
        while (event := await watch.get(claim_at - now())) is not None:
            key, is_put = event.item.key, event.kind == "put"
            is_message = key.startswith(self._messages)
            if event.item.mod_revision <= revision or not (
                is_message or key.startswith(self._taken)
            ):
                continue
            message_id = key.rpartition(b"/")[2]
            if is_message and not is_put:
                ended = message_id
            if is_message == is_put and message_id != ended:  # a new message, or the end of a claim
                free.add(message_id)
            else:
                free.discard(message_id)
            claim_at = min(claim_at, now() + backoff_s) if free else deadline
            if now() >= claim_at:
                break
        return bool(free)

    async def _count(self) -> int:
        return (await self._backend.range(*prefix_range(self._messages), count_only=True)).count

    async def _dead_messages(self) -> list[DeadMessage]:
        messages, reports = await self._read("dead"), await self._read("errors")
        return [
            decode_dead_message(
                self._backend.namespace.short_key(item.key), item.value, reports[message_id]
            )
            for message_id, item in messages.items()
            if message_id in reports  # otherwise it was requeued in between
        ]

    async def _read(self, kind: str) -> dict[bytes, KeyValue]:
        keys = prefix_range(self._rules.prefix(kind))
        _, items = await read_all(self._backend.range, *keys)
        return {item.key.removeprefix(keys[0]): item for item in items}

    async def _end_dead(self, message: DeadMessage, *, is_requeued: bool) -> bool:
        dead = self._rules.prefix("dead")
        key = (
            self._backend.namespace.whole_key(message.key)
            if isinstance(message, DeadMessage)
            else b""
        )
        if not key.startswith(dead):
            raise InvalidRequest(
                f"message must be one of dead_messages() of this queue, not {message!r:.60}"
            )
        report = self._rules.prefix("errors") + key.removeprefix(dead)
        changes: list[Operation] = [ops.delete(key), ops.delete(report)]
        if is_requeued:
            changes.append(ops.put_next(self._messages, message.value))
        return (await self._backend.txn(create_revision(key) > 0, changes)).succeeded


class Queue(BaseQueue[QueueMessage]):
    """A queue of messages. Each message is a value of this store, so it is limited to 1.5 MiB.

        client.queue("mails").put("to: ann")
        while (message := client.queue("mails").take(timeout_s=60)) is not None:
            with message:
                send(message.text)

    Any thread can use a queue. docs/python/recipes.md describes when a message is processed twice.
    """

    _message_class = QueueMessage

    def put(self, value: str | bytes | None = None, *, json: object = NOT_GIVEN) -> bytes:
        """Adds a message at the end of the queue, and returns its key.

        Args:
            value: The content of the message.
            json: An object to store as JSON in place of `value`.

        Raises:
            InvalidRequest: The message has more than 1.5 MiB.
        """
        return run(self._put(to_value(value, json)))

    def take(self, timeout_s: float | None = None) -> QueueMessage | None:
        """Waits for a message and takes it. Returns None if there is no message in time.

        Args:
            timeout_s: The seconds to wait. None means no limit.
        """
        return run(self._take(timeout_s))

    def count(self) -> int:
        """Returns the number of messages that wait, are taken or are delayed."""
        return run(self._count())

    def dead_messages(self) -> list[DeadMessage]:
        """Returns the messages that have used up their attempts, in the order of the queue."""
        return run(self._dead_messages())

    def requeue(self, message: DeadMessage) -> bool:
        """Adds a dead message at the end of the queue, with all its attempts.

        Returns:
            False if another client has already requeued or discarded it.
        """
        return run(self._end_dead(message, is_requeued=True))

    def discard(self, message: DeadMessage) -> bool:
        """Deletes a dead message. Returns False if it does not exist any more."""
        return run(self._end_dead(message, is_requeued=False))


class AsyncQueue(BaseQueue[AsyncQueueMessage]):
    """The queue of the asyncio client, which has the methods of Queue as coroutines."""

    _message_class = AsyncQueueMessage

    async def put(self, value: str | bytes | None = None, *, json: object = NOT_GIVEN) -> bytes:
        """Adds a message at the end of the queue, and returns its key.

        `metastore.Queue.put` has the details.
        """
        return await self._put(to_value(value, json))

    async def take(self, timeout_s: float | None = None) -> AsyncQueueMessage | None:
        """Waits for a message and takes it. Returns None if there is no message in time.

        `metastore.Queue.take` has the details.
        """
        return await self._take(timeout_s)

    async def count(self) -> int:
        """Returns the number of messages that wait, are taken or are delayed."""
        return await self._count()

    async def dead_messages(self) -> list[DeadMessage]:
        """Returns the messages that have used up their attempts, in the order of the queue."""
        return await self._dead_messages()

    async def requeue(self, message: DeadMessage) -> bool:
        """Adds a dead message at the end of the queue, with all its attempts.

        `metastore.Queue.requeue` has the details.
        """
        return await self._end_dead(message, is_requeued=True)

    async def discard(self, message: DeadMessage) -> bool:
        """Deletes a dead message. Returns False if it does not exist any more."""
        return await self._end_dead(message, is_requeued=False)

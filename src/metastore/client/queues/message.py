"""A message that a worker has taken, and the operations that settle its claim."""

import sys
import warnings
from contextlib import suppress
from dataclasses import dataclass
from typing import Self

from msgspec.structs import replace

from metastore.activity.queues import AttemptRecord, FailedAttempt
from metastore.client import ops
from metastore.client.admission import exempt
from metastore.client.arguments import INT64_MAX
from metastore.client.comparisons import version
from metastore.client.coroutine_runner import run
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OperationalError,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.jobs.dispatcher import LOG
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.process_bound import AsyncOnly
from metastore.client.queues.retries import Failure
from metastore.client.queues.streaks import streak_of
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.holder import Holder
from metastore.client.results import ClaimResult, HasValue
from metastore.transport.protocol.operations import Ending, Operation, Settle
from metastore.transport.protocol.queue_keys import join_value, parse_index_key, public_id

RETRY_DELAY_S_MAX = 3600  # the delay stops growing here
# Above the longest attempt record that workers write, and below one request.
NOTE_BYTES_MAX = 800 << 10
_NO_ATTEMPTS = AttemptRecord()


def read_attempt_record(note: bytes) -> AttemptRecord:
    """Returns the attempt record in a note, which any client with write access can have forged."""
    with suppress(RecursionError):
        past = AttemptRecord.from_note(note)
        counts = (past.attempts, past.interruptions, past.rejections, past.postponements)
        if all(0 <= count <= INT64_MAX for count in counts):
            return past
    return AttemptRecord(
        failures=(FailedAttempt(attempt=0, reason="the stored attempt record is malformed"),)
    )


def _note_of(past: AttemptRecord) -> bytes:
    """A forged attempt record can be too large or too deeply nested to be stored again."""
    with suppress(RecursionError):
        if len(note := past.encode()) <= NOTE_BYTES_MAX:
            return note
    return past.shortened().encode()


@dataclass(frozen=True, slots=True)
class QueueRules:
    """The options of one queue. `prefix` is the whole prefix of its keys."""

    name: str
    prefix: bytes
    ttl_s: int
    max_attempts: int | None
    retry_delay_s: float
    limit: int | None

    def delay_s(self, attempts: int) -> float:
        grown_s = self.retry_delay_s * (1 << min(max(attempts - 1, 0), 32))
        return max(self.retry_delay_s, min(grown_s, RETRY_DELAY_S_MAX))

    def is_last(self, attempt: int) -> bool:
        return self.max_attempts is not None and attempt >= self.max_attempts


@dataclass(frozen=True, slots=True)
class DeadLetter(HasValue):
    """A message that has used up its attempts, or has failed with DoNotRetry.

    Attributes:
        id: The message ID, as returned by `put`.
        value: The content of the message.
        attempts: The number of attempts that were made.
        reason: The reason for the last failure.
        failures: The last 50 failures, oldest first.
    """

    id: str
    value: bytes
    attempts: int
    reason: str
    failures: tuple[FailedAttempt, ...] = ()


class BaseMessage(Holder, HasValue):
    """The common base of the threaded and asyncio messages."""

    _kind = "message"
    _not_held = (
        "this message is already done, failed or released, or was taken before a fork; take the "
        "next one"
    )

    queue: str
    """The name of the queue."""
    id: str
    """The message ID, as returned by `put`."""
    value: bytes
    attempts: int
    """The number of attempts so far, including this one."""
    postponements: int
    """How often RetryAfter has postponed the message. These calls do not count as attempts."""
    fencing_token: int
    """Greater than the tokens of all earlier workers of this message."""

    def __init__(
        self,
        backend: Backend,
        rules: QueueRules,
        row: tuple[bytes, int, bytes, bytes],
        claimed: ClaimResult,
    ) -> None:
        """`row` is one of the messages of `claimed`."""
        super().__init__(backend)
        self._rules = rules
        self._index_key, claims, note, self.value = row
        self._past = self._stored_past = read_attempt_record(note) if note else _NO_ATTEMPTS
        # Whether the worker of the last attempt has ended without a result.
        self._was_interrupted = claims > 1
        if self._was_interrupted:
            self._past = self._past.with_interruptions(claims - 1, self._wall_ms())
        message_id, _, self._priority = parse_index_key(self._index_key) or (b"0", 0, 0)
        self.id = public_id(message_id)
        self.queue, self.attempts = rules.name, self._past.attempts + 1
        self.postponements = self._past.postponements
        self.fencing_token, self._is_store_full = claimed.revision, claimed.is_full
        self._claimed_ms, self._lease_id = claimed.now_ms, 0
        self._new_timelines = self._renewer.new_timelines

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id} attempts={self.attempts} {self._state_text}>"

    @property
    def failures(self) -> tuple[FailedAttempt, ...]:
        """The last 50 failures of earlier attempts, oldest first."""
        return self._past.failures

    @property
    def is_held(self) -> bool:
        """False once the message is done, failed or released, or if another worker may have it."""
        return self._is_valid

    def check(self) -> None:
        """Checks that this worker still holds the message.

        Raises:
            LeaseLost: Another worker may have taken the message.
            Unavailable: The lease is in doubt; see `Acquisition.check`.
        """
        self._held.verify()

    def _protect(self) -> None:
        """Must be called when the application receives the message."""
        if (leased := self._leased) is not None:
            leased.protect()

    def _wall_ms(self) -> int:
        return round(self._renewer.environment.wall_time() * 1000)

    def _ending(
        self, leased: LeasedKey, ending: Ending, delay_s: float = 0, note: bytes = b""
    ) -> Settle:
        prefix, delay_ms = self._rules.prefix, round(delay_s * 1000)
        return Settle(
            prefix, self._index_key, leased.lease.id, leased.revision, ending, delay_ms, note
        )

    def _past_with(self, failure: Failure) -> AttemptRecord:
        """Returns the attempt record after this attempt has failed."""
        host, pid = self._renewer.environment.process()
        attempt = FailedAttempt(
            attempt=self.attempts,
            reason=failure.reason,
            traceback=failure.traceback,
            at_ms=self._wall_ms(),
            host=host,
            pid=pid,
        )
        return self._past.with_failure(attempt)

    def _failure(self, leased: LeasedKey, failure: Failure) -> Settle:
        """Returns the ending of this attempt, which has failed or was postponed."""
        if self._rules.limit:  # now, because the request that sends the ending can also claim
            streak_of(self._renewer, self._rules.prefix).yielding.fail(self._renewer.now())
        if failure.is_postponement:
            self._past = self._past.with_postponement(failure.reason)
        else:
            self._past = self._past_with(failure)
        ending = self._retry_or_bury(leased, is_final=failure.is_final)
        if ending.ending == Ending.RETRY and failure.delay_s is not None:
            delay_s = max(failure.delay_s, 0.001)  # without a delay, it would stay at the front
            return self._ending(leased, Ending.RETRY, delay_s, ending.note)
        return ending

    def _retry_or_bury(
        self, leased: LeasedKey, delay_s_min: float = 0, *, is_final: bool = False
    ) -> Settle:
        """Returns the ending that stores the attempt record, and lets the message wait or die."""
        past = self._past.shortened() if self._is_store_full else self._past
        attempts, note = past.attempts, _note_of(past)
        if is_final or self._rules.is_last(attempts):
            return self._ending(leased, Ending.DEAD, note=note)
        return self._ending(
            leased, Ending.RETRY, max(delay_s_min, self._rules.delay_s(attempts)), note
        )

    def _excuse(self, leased: LeasedKey, reason: str | None) -> Operation:
        """Returns the operation after which the loss of this claim is no interruption. With a
        reason, it is an ordinary failure, and otherwise no attempt at all."""
        past = self._past if reason is None else self._past_with(Failure(reason))
        key = self._rules.prefix + self._index_key
        put = ops.put(key, join_value(0, b"" if past == _NO_ATTEMPTS else _note_of(past)))
        return ops.txn([*leased.ownership, version(key) > 0], [exempt(put)])

    def _on_settled(self, ending: Settle) -> None:
        if ending.ending == Ending.DEAD:
            text, past = (
                "message moved to dead letters: queue=%r id=%s attempts=%d reason=%.200s",
                self._past,
            )
            LOG.error(text, self.queue, self.id, past.attempts, past.reason)
        self._update_streak(ending)

    def _update_streak(self, ending: Settle) -> None:
        streak, token = streak_of(self._renewer, self._rules.prefix), self.fencing_token
        if ending.ending == Ending.DONE:
            streak.succeed(self._renewer, token)
        elif ending.ending == Ending.RELEASE or self._past.postponed_reason:
            return  # no sign of a fault
        elif streak.includes(self.id, self.attempts, token):
            delay_s = None if ending.ending == Ending.DEAD else ending.delay_ms / 1000
            streak.fail(self._renewer, self.id, self._past.reason, delay_s)

    async def _settle(self, leased: LeasedKey, ending: Settle) -> None:
        if not await self._end(leased, ending):
            leased.lose()
            leased.check()
        self._on_settled(ending)

    async def _finish(self, leased: LeasedKey, ending: Ending = Ending.DONE) -> None:
        await self._settle(leased, self._ending(leased, ending))

    async def _fail(self, leased: LeasedKey, cause: object) -> None:
        await self._settle(leased, self._failure(leased, Failure.of(cause)))

    async def _reject(self, leased: LeasedKey, reason: str, rejections_max: int) -> None:
        """Fails the message. Its rejection number `rejections_max` makes it a dead letter."""
        count = self._past.rejections + 1
        self._past = replace(self._past, rejections=count)
        reason = f"rejection {count} of {rejections_max}: {reason}"
        failure = Failure(reason, is_final=count >= rejections_max)
        await self._settle(leased, self._failure(leased, failure))

    def _begin_block(self) -> None:
        self._held.is_in_block = True

    async def _end_block(self, leased: LeasedKey | None, error: BaseException | None) -> None:
        if (leased := self._own(leased)) is None:  # the block has ended the message itself
            return
        if error is None:
            try:
                await self._finish(leased)
            except (Unavailable, OutcomeUnknown, LeaseLost) as problem:
                # The work is done, so an exception would only end the loop of the worker.
                text = (
                    "cannot confirm that a message is done, so it may be processed again: "
                    "queue=%r id=%s error=%s"
                )
                LOG.warning(text, self.queue, self.id, problem)
            return
        with suppress(OperationalError, ClientClosed):  # the caller gets the error of the block
            await self._fail(leased, error)

    def __del__(self) -> None:
        leased = self._own(self._leased)
        if leased is None or leased not in leased.lease.leased_keys or sys.is_finalizing():
            return
        leased.abandon()
        text = f"{self._kind} {self.id} was garbage collected while held, and was released"
        LOG.warning("%s", text)
        warnings.warn(
            f"{text}; keep a reference to it, or use `with`", ResourceWarning, stacklevel=2
        )


class QueueMessage(BaseMessage):
    """A message that this client has taken from a queue.

    Settle it with `done`, `fail` or `release`. Leaving a `with` block calls `done`, or `fail` if
    the block raised an exception. The exception then propagates, even RetryAfter or DoNotRetry.

    All three methods raise LeaseLost if another worker may have taken the message in the meantime.
    If they raise Unavailable or OutcomeUnknown, the client keeps retrying in the background for as
    long as it holds the message. A `with` block logs these errors instead of raising them.

    If the object is garbage collected while it is held, the message returns to the queue, and a
    ResourceWarning is emitted.
    """

    def done(self) -> None:
        """Acknowledges the message, which removes it from the queue."""
        run(self._finish(self._detach()))

    def fail(self, reason: str | BaseException = "") -> None:
        """Records a failed attempt, and schedules a retry after the queue's backoff.

        If this was the last attempt, the message becomes a dead letter instead.

        Args:
            reason: A description or an exception, which is stored with the message. Pass a
                RetryAfter to postpone the message without counting this attempt, or a DoNotRetry to
                make a dead letter at once.
        """
        run(self._fail(self._detach(), reason))

    def release(self) -> None:
        """Returns the message to the queue immediately, without counting this attempt."""
        run(self._finish(self._detach(), Ending.RELEASE))

    def __enter__(self) -> Self:
        self._begin_block()
        return self

    def __exit__(self, _: object, error: BaseException | None, *__: object) -> None:
        leased, self._leased = self._leased, None
        run(self._end_block(leased, error))


class AsyncQueueMessage(BaseMessage, AsyncOnly):
    """The asyncio version of QueueMessage, whose methods are coroutines."""

    async def done(self) -> None:
        """Acknowledges the message, which removes it from the queue."""
        await self._finish(self._detach())

    async def fail(self, reason: str | BaseException = "") -> None:
        """Records a failed attempt, and schedules a retry after the queue's backoff.

        See `metastore.QueueMessage.fail` for details.
        """
        await self._fail(self._detach(), reason)

    async def release(self) -> None:
        """Returns the message to the queue immediately, without counting this attempt."""
        await self._finish(self._detach(), Ending.RELEASE)

    async def __aenter__(self) -> Self:
        self._begin_block()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, *__: object) -> None:
        leased, self._leased = self._leased, None
        await self._end_block(leased, error)

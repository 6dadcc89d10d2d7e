"""A worker's claim on a message, and the operations that settle it.

This package works with ClaimedMessage. Applications get a QueueMessage (message.py), which wraps
one and shows only the public API.
"""

import math
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from metastore.activity.content import Content
from metastore.activity.queues import (
    ATTEMPTS_USUAL,
    POSTPONEMENTS_USUAL,
    AttemptRecord,
    FailedAttempt,
)
from metastore.base.values import HasValue
from metastore.client.activity import message_changes
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OperationalError,
    OutcomeUnknown,
    Unavailable,
)
from metastore.client.leases.lease_state import LeasedKey, Validity
from metastore.client.queues.attempt_records import encode_attempt_record, read_attempt_record
from metastore.client.queues.queue_rules import QueueRules
from metastore.client.queues.retries import Failure
from metastore.client.queues.streaks import streak_of
from metastore.client.recipes.backend import Backend, wall_ms
from metastore.client.recipes.holder import Holder, deletion_of
from metastore.client.results import BatchResult, ClaimResult, SettleResult
from metastore.client.runs.dispatcher import LOG
from metastore.transport.protocol.group_keys import public_group
from metastore.transport.protocol.operations import Ending, Operation, Settle
from metastore.transport.protocol.properties import Properties
from metastore.transport.protocol.queue_keys import (
    CANCELLED,
    TAKEN,
    parse_index_key,
    public_id,
    stored_id,
)

_NO_ATTEMPTS = AttemptRecord()


def log_expired(queue: str, count: int) -> None:
    LOG.warning("expired messages deleted: queue=%r count=%d", queue, count)


class Settlement(NamedTuple):
    """A message that has given up its LeasedKey, and whose Settle has not been sent."""

    message: ClaimedMessage
    leased: LeasedKey
    settle_op: Settle


class ClaimedMessage(Holder, HasValue):
    """A message and this worker's claim on it. BaseMessage describes the common attributes.

    The coroutines settle the claim with a request of their own. The methods that return a
    Settlement leave the request to the caller, who can then send many settlements together
    (claims.py).
    """

    _kind = "message"
    _not_held = (
        "this message is already done, failed or released, or was taken before a fork; take the "
        "next one"
    )
    log_context: Context | None = None  # the context variables for the log of its dead letter
    _properties: Properties | None = None
    _held_s = 0.0
    _expires_at = math.inf  # by the client's clock

    def __init__(
        self,
        backend: Backend,
        rules: QueueRules,
        row: tuple[bytes, int, bytes, bytes],
        claimed: ClaimResult,
        group: bytes = b"",
        properties: bytes = b"",
    ) -> None:
        """`row`, `group` and `properties` belong to one of the messages of `claimed`."""
        super().__init__(backend)
        self.rules = rules
        self._index_key, claims, encoded_history, self.value = row
        self.key = rules.prefix + self._index_key
        self.claim_key = rules.prefix + TAKEN + self._index_key
        self.attempt_history = self.stored_history = (
            read_attempt_record(encoded_history) if encoded_history else _NO_ATTEMPTS
        )
        # Whether the worker of the last attempt has ended without a result.
        self.was_interrupted = claims > 1
        if self.was_interrupted:
            self.attempt_history = self.attempt_history.with_interruptions(
                claims - 1, wall_ms(self._backend)
            )
        message_id, self._due_ms, self.priority = parse_index_key(self._index_key) or (b"0", 0, 0)
        self.id = public_id(message_id)
        self.queue = rules.name
        self.group = public_group(group)
        self.attempts = self.attempt_history.attempts + 1
        self.fencing_token = claimed.revision
        self.is_store_full = claimed.is_full
        self.claimed_ms = claimed.now_ms
        self._taken_at = self._renewer.now()
        self.lease_id = 0
        self._new_timelines = self._renewer.new_timelines
        self.headers: dict[str, str] = {}
        if properties and (parsed := Properties.parse(properties)):
            self._apply(parsed)

    def _apply(self, properties: Properties) -> None:
        self._properties, content = properties, Content.of(properties)
        self.headers = content.headers
        if content.max_attempts is not UNSET:
            self.rules = self.rules.with_senders_attempts(content.max_attempts)
        if properties.expires_ms:
            left_s = (properties.expires_ms - self.claimed_ms) / 1000
            self._expires_at = self._taken_at + left_s

    def __str__(self) -> str:
        return f"{self.id} attempts={self.attempts} {self._state_text}"

    @property
    def held(self) -> LeasedKey:
        """The LeasedKey, even if it was lost. Raises ClientMisused once the message has ended."""
        return self._held

    @property
    def validity(self) -> Validity:
        """LOST also once the message has ended. Never waits."""
        return self._validity

    @property
    def is_not_lost(self) -> bool:
        return self.validity is not Validity.LOST

    @property
    def is_held(self) -> bool:
        return self._is_valid

    @property
    def is_expired(self) -> bool:
        """Whether its expiry has passed by the leader's clock, as the claim has reported it."""
        return self._expires_at != math.inf and self._expires_at <= self._renewer.now()

    @property
    def waited_s(self) -> float | None:
        """For how long it was due before this claim. The index key of a message with a group has
        lost the time behind other messages, so that is known only from its properties."""
        due_ms, properties = self._due_ms, self._properties
        if self.group is not None:
            if properties is None:
                return None
            if properties.group_limit or self.stored_history == _NO_ATTEMPTS:
                due_ms = min(due_ms, properties.due_ms)
        return max(0, self.claimed_ms - due_ms) / 1000

    @property
    def predates_restore(self) -> bool:
        """Whether the store has a new timeline, in which the keys can belong to another message."""
        return self._new_timelines != self._renewer.new_timelines

    def attach(self, pending: LeasedKey, revision: int) -> None:
        """Holds the claim that the request of `pending` has written."""
        leased = self._leased = LeasedKey(self, pending.lease, pending.caller)
        self.lease_id = pending.lease.id
        leased.hold()  # first, so that Ctrl-C cannot separate the next two steps
        leased.confirm(self.claim_key, revision)
        pending.lease.leased_keys[leased] = None

    def count_attempt(self) -> None:
        """From now on, the attempt counts if the message is dropped."""
        self._held.release_op = deletion_of(self._held)

    def protect(self) -> None:
        """Must be called when the application receives the message."""
        if (leased := self._leased) is not None:
            leased.protect()

    def report_loss_to(self, report: Callable[[], None] | None) -> None:
        self._report = report

    def give_back(self) -> None:
        """Lets the renewer return the message to its queue, without counting the attempt."""
        leased, self._leased = self._leased, None
        if leased is not None:
            leased.release_op = None
            leased.release_later()

    def end(self, ending: Ending) -> Settlement:
        return self._hand_over(self._settle_op(self._held, ending))

    def end_with_failure(self, failure: Failure) -> Settlement:
        return self._hand_over(self._failure(self._held, failure))

    def end_unstarted(self, delay_s_min: float = 0, *, is_final: bool = False) -> Settlement:
        """Records the earlier attempts, and delays the message or makes it a dead letter."""
        return self._hand_over(
            self._retry_or_dead_letter(self._held, delay_s_min, is_final=is_final)
        )

    def _hand_over(self, settle_op: Settle) -> Settlement:
        """From now on, the renewer sends the settlement unless the caller does so in time."""
        leased = self._held
        leased.release_op, self._leased = settle_op, None
        return Settlement(self, leased, settle_op)

    def _settle_op(
        self, leased: LeasedKey, ending: Ending, delay_s: float = 0, encoded_history: bytes = b""
    ) -> Settle:
        prefix = self.rules.prefix
        delay_ms = round(delay_s * 1000)
        # A call that an operator had to cancel does not show how long a call may take.
        marks = leased.lease.marks
        if not (marks and prefix + CANCELLED + stored_id(self.id) in marks):
            self._held_s = self._renewer.now() - self._taken_at
        return Settle(
            prefix,
            self._index_key,
            leased.lease.id,
            leased.revision,
            ending,
            delay_ms,
            encoded_history,
        )

    def _history_with(self, failure: Failure) -> AttemptRecord:
        """Returns the attempt record after this attempt has failed."""
        host, pid = self._renewer.environment.process()
        attempt = FailedAttempt(
            attempt=self.attempts,
            reason=failure.reason,
            traceback=failure.traceback,
            at_ms=wall_ms(self._backend),
            host=host,
            pid=pid,
        )
        return self.attempt_history.with_failure(attempt)

    def _failure(self, leased: LeasedKey, failure: Failure) -> Settle:
        """Returns the settlement of this attempt, which has failed or was postponed."""
        # Record the failure now, because the request that reports it can also claim a message.
        if self.rules.limit:
            streak_of(self._renewer, self.rules.prefix).yielding.fail(self._renewer.now())
        if failure.is_postponement:
            self.attempt_history = self.attempt_history.with_postponement(failure.reason)
        else:
            self.attempt_history = self._history_with(failure)
        settle_op = self._retry_or_dead_letter(leased, is_final=failure.is_final)
        if settle_op.ending == Ending.RETRY and failure.delay_s is not None:
            # With no delay at all, the message would stay at the front of the queue.
            delay_s = max(failure.delay_s, 0.001)
            return self._settle_op(leased, Ending.RETRY, delay_s, settle_op.note)
        return settle_op

    def _retry_or_dead_letter(
        self, leased: LeasedKey, delay_s_min: float = 0, *, is_final: bool = False
    ) -> Settle:
        """Returns the settlement that stores the attempt record, for a retry or a dead letter."""
        attempts = self.attempt_history.attempts
        is_final = is_final or self.rules.is_last(attempts)
        # The store deletes an expired message that has used no attempt.
        if attempts and not is_final and self.is_expired:
            self.attempt_history, is_final = self.attempt_history.with_expiry(), True
        history = self.attempt_history.shortened() if self.is_store_full else self.attempt_history
        encoded_history = encode_attempt_record(history)
        if is_final:
            return self._settle_op(leased, Ending.DEAD, encoded_history=encoded_history)
        backoff_s = self.rules.backoff_s(attempts, self._renewer.environment.randbelow)
        return self._settle_op(leased, Ending.RETRY, max(delay_s_min, backoff_s), encoded_history)

    def claim_count_reset(self, reason: str | None) -> Operation:
        """Returns the operation that resets the stored claim count, so that the loss of this claim
        does not count as an interruption. With a reason, the attempt counts as an ordinary failure.
        Without a reason, it does not count at all."""
        history = self.attempt_history if reason is None else self._history_with(Failure(reason))
        note = b"" if history == _NO_ATTEMPTS else encode_attempt_record(history)
        return message_changes.reset_claim_count(self.key, note, self._held.ownership)

    def on_settled(self, settle_op: Settle, result: BatchResult | None = None) -> None:
        """Reports the ending that took effect. There is no `result` if the reply was lost."""
        if isinstance(result, SettleResult) and result.ending is not None:
            if result.ending == Ending.DEAD:
                self.attempt_history = self.attempt_history.with_expiry()
                self._log_dead_letter()
            elif result.has_expired:
                log_expired(self.queue, 1)
            return  # a message that has expired, or was cancelled or replaced, is not retried
        if settle_op.ending == Ending.DEAD:
            self._log_dead_letter()
        self._update_streak(settle_op)

    def _log_dead_letter(self) -> None:
        text = "message moved to dead letters: queue=%r id=%s attempts=%d reason=%.200s"
        fields = self.queue, self.id, self.attempt_history.attempts, self.attempt_history.reason
        (self.log_context or copy_context()).run(LOG.error, text, *fields)

    def _update_streak(self, settle_op: Settle) -> None:
        streak = streak_of(self._renewer, self.rules.prefix)
        token, past = self.fencing_token, self.attempt_history
        if settle_op.ending == Ending.DONE:
            streak.succeed(self._renewer, token, self._held_s)
            return
        is_failure = settle_op.ending != Ending.RELEASE and not past.postponed_reason
        if is_failure and streak.includes(self.id, self.attempts, token):
            delay_s = None if settle_op.ending == Ending.DEAD else settle_op.delay_ms / 1000
            streak.fail(self._renewer, self.id, past.reason, delay_s)
        is_unusual = past.attempts > ATTEMPTS_USUAL or past.postponements > POSTPONEMENTS_USUAL
        if settle_op.delay_ms and is_unusual:
            streak.report_retry(self._renewer, self.id, settle_op.delay_ms / 1000)

    async def _settle(self, leased: LeasedKey, settle_op: Settle) -> None:
        if not (result := await self._end(leased, settle_op)):
            leased.lose()
            leased.check()
        self.on_settled(settle_op, result)

    async def finish(self, ending: Ending) -> None:
        leased = self._detach()
        await self._settle(leased, self._settle_op(leased, ending))

    async def fail(self, cause: object) -> None:
        await self._fail(self._detach(), cause)

    async def _fail(self, leased: LeasedKey, cause: object) -> None:
        await self._settle(leased, self._failure(leased, Failure.of(cause)))

    async def reject(self, reason: str, rejections_max: int) -> None:
        """Fails the message. Its rejection number `rejections_max` makes it a dead letter."""
        leased = self._detach()
        count = self.attempt_history.rejections + 1
        self.attempt_history = replace(self.attempt_history, rejections=count)
        reason = f"rejection {count} of {rejections_max}: {reason}"
        failure = Failure(reason, is_final=count >= rejections_max)
        await self._settle(leased, self._failure(leased, failure))

    async def end_block(self, leased: LeasedKey | None, error: BaseException | None) -> None:
        # Nothing to do if the block has already settled the message, or in a forked child.
        if (leased := self._own(leased)) is None:
            return
        if error is None:
            try:
                await self._settle(leased, self._settle_op(leased, Ending.DONE))
            except (Unavailable, OutcomeUnknown, LeaseLost) as problem:
                # The work is done, so an exception would only end the loop of the worker.
                text = (
                    "cannot confirm that a message is done, so it may be processed again: "
                    "queue=%r id=%s error=%s"
                )
                LOG.warning(text, self.queue, self.id, problem)
            return
        with suppress(OperationalError, ClientClosed):  # do not mask the block's exception
            await self._fail(leased, error)

    def __del__(self) -> None:
        leased = self._own(self._leased)
        if leased is None or leased not in leased.lease.leased_keys or sys.is_finalizing():
            return
        leased.release_later()
        text = f"{self._kind} {self.id} was garbage collected while held, and was released"
        LOG.warning("%s", text)
        warnings.warn(
            f"{text}; keep a reference to it, or use `with`", ResourceWarning, stacklevel=2
        )

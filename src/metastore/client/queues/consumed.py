"""The argument that a consumer's function receives."""

from collections.abc import Awaitable, Callable
from typing import Any

from metastore.base.values import HasValue
from metastore.client.leases.background import Signal
from metastore.client.queues.claimed import ClaimedMessage
from metastore.client.runs.calls import AwaitableSignal, Call


class BaseConsumedMessage[Stop](HasValue):
    """The common base of the arguments for regular and coroutine functions."""

    def __init__(self, message: ClaimedMessage, call: Call, stop: Stop) -> None:
        self._call = call
        self._check, self._outcome = call.check, call.outcome
        # Like `check`, but does not raise just because the consumer is stopping.
        self._verify_claim = call.leased.verify
        self._interrupt = call.interrupt  # unlike `stop.set`, this costs the message no attempt
        self._note_handled_failure = call.note_handled_failure
        self.id = message.id
        """The message ID, as returned by `put`."""
        self.group = message.group
        """The group that was passed to `put`, as a string, or None."""
        self.value = message.value
        """The content of the message."""
        self.headers = message.headers
        """The headers that were passed to `put`, or that a hook has added."""
        self.attempts = message.attempts
        """The number of attempts so far, including this one."""
        self.postponements = message.attempt_history.postponements
        """How often RetryAfter has postponed the message. These calls do not count as attempts."""
        self.failures = message.attempt_history.failures
        """The last 50 failures of earlier attempts, oldest first."""
        self.fencing_token = message.fencing_token
        """A number greater than the token of every earlier attempt at this message or its group."""
        self.stop = stop
        """An event that is set when the consumer is stopped, loses its lease or exceeds its
        `time_limit_s`, and when the message is cancelled. `stop.wait(seconds)` returns whether it
        is set. A function that finds it set and then returns has given up, as with `check`. Unless
        it was cancelled, the message then returns to the queue, or becomes a dead letter with
        `max_attempts=1`."""

    @property
    def is_cancelled(self) -> bool:
        """Whether `stop` is set because of `cancel(running=True)`, so that no retry follows."""
        return self._call.is_cancelled

    def check(self) -> None:
        """Raises an exception if the work should stop.

        Raises:
            LeaseLost: `stop` is set, or the lease has been lost. Unless it was cancelled, the
                message is then not removed, even if the function catches the error and returns. If
                the consumer was stopped, the attempt does not count, except that `max_attempts=1`
                makes a dead letter. If only the function has set `stop`, the exception is an
                ordinary failure.
        """
        self._check()

    def __repr__(self) -> str:
        return f"<ConsumedMessage {self.id} attempts={self.attempts}>"


class ConsumedMessage(BaseConsumedMessage[Signal]):
    """The argument passed to a consumer's function.

    Its attributes are `id`, `group`, `value`, `headers`, `attempts` (1 for the first attempt),
    `postponements`, `failures`, `fencing_token`, `is_cancelled` and the event `stop`.

    A coroutine function receives an `aio.ConsumedMessage` instead, whose `stop.wait` must be
    awaited.
    """


class AsyncConsumedMessage(BaseConsumedMessage[AwaitableSignal]):
    """The argument of a coroutine function of `consume`; see ConsumedMessage."""


type ConsumerFunction = (
    Callable[[ConsumedMessage], object] | Callable[[AsyncConsumedMessage], Awaitable[object]]
)


def make_argument(message: ClaimedMessage, call: Call, stop: Any) -> BaseConsumedMessage[Any]:
    return (ConsumedMessage if stop is call.stop else AsyncConsumedMessage)(message, call, stop)

"""The exceptions with which an application decides when a failed message is retried, if at all."""

from datetime import timedelta
from typing import Any, NamedTuple

from metastore.base.exception_groups import leaves_of
from metastore.client.arguments import to_delay_s, to_seconds
from metastore.client.errors import reduce_error
from metastore.client.runs.tracebacks import reason_of, traceback_of

# A year. A longer delay is probably a timestamp, and would hide the message for decades.
RETRY_AFTER_S_MAX = 366 * 86400


class RetryAfter(Exception):
    """Postpones a message by the given delay, as for HTTP 429.

    Raise it in a consumer's function or in the `with` block of a taken message, or pass it to the
    message's `fail`. A consumer's function can also return it.

    A postponement counts towards neither `max_attempts` nor the backoff. To give up, check
    `message.postponements` and raise DoNotRetry.

    Args:
        delay_s: The delay in seconds or as a timedelta, at most 366 days. A negative delay
            means now.
        reason: A description, which is stored with the message.

    Raises:
        InvalidRequest: `delay_s` is not such a delay, for example because it is the text of a
            header. In a consumer's function, this is an ordinary failure with the queue's backoff.
    """

    _delay_s: float | None = None  # default for subclasses that do not call __init__
    __reduce__ = reduce_error

    def __init__(self, delay_s: float | timedelta, reason: str = "") -> None:
        if isinstance(seconds := to_seconds(delay_s), int | float) and seconds < 0:
            delay_s = 0
        self._delay_s = to_delay_s("delay_s of RetryAfter", delay_s, maximum=RETRY_AFTER_S_MAX)
        delay = f"{self._delay_s:.10g} s"
        super().__init__(f"{delay}: {reason}" if reason else delay)

    @property
    def delay_s(self) -> float | None:
        """The delay in seconds."""
        return self._delay_s


class DoNotRetry(Exception):
    """Makes a message a dead letter at once, because no retry can succeed, as for HTTP 400.

    Raise it in a consumer's function or in the `with` block of a taken message, or pass it to the
    message's `fail`. A consumer's function can also return it.

    Its text, and the cause given with `raise ... from`, become the reason of the dead letter.
    """

    __reduce__ = reduce_error


class MalformedMessage(DoNotRetry):
    """An integration cannot decode a message."""


def raise_if_failure(result: Any) -> None:
    """Raises a RetryAfter or DoNotRetry that a consumer's function has returned, as is usual in
    other queues. Otherwise, its message would be deleted as a success."""
    kind = result if isinstance(result, type) else type(result)
    if issubclass(kind, (RetryAfter, DoNotRetry)):
        raise result


class Failure(NamedTuple):
    """The reason for a failed attempt, and whether and when its message is retried."""

    reason: str
    traceback: str = ""
    is_final: bool = False
    delay_s: float | None = None  # None selects the queue's backoff
    is_expected: bool = False  # True if every exception raised was a RetryAfter or DoNotRetry

    @property
    def is_postponement(self) -> bool:
        return self.is_expected and self.delay_s is not None

    @classmethod
    def of(cls, cause: object) -> Failure:
        """In an exception group, DoNotRetry takes precedence, and then the longest RetryAfter.
        Causes decide nothing, because the application has replaced them with another exception."""
        # Like `raise`, accept the class as well as an instance.
        if isinstance(cause, type) and issubclass(cause, DoNotRetry):
            return cls(cause.__name__, is_final=True, is_expected=True)
        if not isinstance(cause, BaseException):
            return cls(str(cause))
        errors = list(leaves_of(cause))
        finals = [error for error in errors if isinstance(error, DoNotRetry)]
        retries = [error for error in errors if isinstance(error, RetryAfter)]
        is_expected = all(isinstance(error, DoNotRetry | RetryAfter) for error in errors)
        if finals:
            return cls(_reason(finals[0]), traceback_of(cause), True, None, is_expected)
        if not retries:
            return cls(reason_of(cause), traceback_of(cause))
        longest = max(retries, key=lambda retry: retry._delay_s or 0)
        if is_expected:
            return cls(_reason(longest), delay_s=longest._delay_s, is_expected=True)
        other = next(error for error in errors if not isinstance(error, RetryAfter))
        return cls(reason_of(other), traceback_of(cause), delay_s=longest._delay_s)


def _reason(error: BaseException) -> str:
    reason = reason_of(error).removeprefix(f"{type(error).__module__}.")
    return reason if error.__cause__ is None else f"{reason} ({reason_of(error.__cause__)})"

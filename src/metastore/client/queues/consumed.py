"""The argument of the function of a consumer."""

from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeAlias, TypeVar

from metastore.client.jobs.calls import AwaitableSignal, Call
from metastore.client.leases.background import Signal
from metastore.client.queues.message import BaseMessage
from metastore.client.results import HasValue

Stop = TypeVar("Stop")


class BaseConsumedMessage(HasValue, Generic[Stop]):
    """The part that the arguments of plain functions and of coroutine functions share."""

    def __init__(self, message: BaseMessage, call: Call, stop: Stop) -> None:
        self._check = call.check
        self.id = message.id
        """The id that `put` has returned."""
        self.value = message.value
        """The content of the message."""
        self.attempts = message.attempts
        """How often the message has been tried, this time included."""
        self.failures = message.failures
        """The last 50 failures of earlier attempts, oldest first."""
        self.fencing_token = message.fencing_token
        """A number greater than the token of every earlier attempt at this message."""
        self.stop = stop
        """Set when the consumer is stopped, its lease is lost, or its `time_limit_s` has passed. The
        function should then end soon. `stop.wait(seconds)` returns whether it is set."""

    def check(self) -> None:
        """Checks that the work may continue.

        Raises:
            LeaseLost: `stop` is set, or the lease has ended. If the function of a stopped consumer
                ends with this error, the message returns to the queue, and loses no attempt.
        """
        self._check()

    def __repr__(self) -> str:
        return f"<ConsumedMessage {self.id} attempts={self.attempts}>"


class ConsumedMessage(BaseConsumedMessage[Signal]):
    """The argument of a plain function of `consume`. A coroutine function gets an
    `aio.ConsumedMessage`, which differs in one point: it must await `stop.wait`."""


class AsyncConsumedMessage(BaseConsumedMessage[AwaitableSignal]):
    """The argument of a coroutine function of `consume`; see ConsumedMessage."""


ConsumerFunction: TypeAlias = (
    Callable[[ConsumedMessage], object] | Callable[[AsyncConsumedMessage], Awaitable[object]]
)
GivenConsumer = TypeVar("GivenConsumer", bound=ConsumerFunction)


def make_argument(message: BaseMessage, call: Call, stop: Any) -> BaseConsumedMessage[Any]:
    return (ConsumedMessage if stop is call.stop else AsyncConsumedMessage)(message, call, stop)

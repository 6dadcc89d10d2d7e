"""The argument of the function of a job."""

from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any, Generic, TypeAlias, TypeVar

from metastore.client.jobs.calls import AwaitableSignal, Call
from metastore.client.leases.background import Signal

Stop = TypeVar("Stop")


class BaseTick(Generic[Stop]):
    """The part that the arguments of plain functions and of coroutine functions share."""

    def __init__(
        self, time: datetime, fencing_token: int, attempt: int, call: Call, stop: Stop
    ) -> None:
        self._check = call.check
        self.time = time
        """When the tick was due, in the time zone of the job. A repeated run has the same time."""
        self.fencing_token = fencing_token
        """A number greater than the token of every earlier run of this job."""
        self.attempt = attempt
        """1, or more if earlier runs of this tick were interrupted. For `once`, failed runs count,
        too."""
        self.stop = stop
        """Set when the job is stopped, its lease is lost, or its `time_limit_s` has passed. The
        function should then end soon. `stop.wait(seconds)` returns whether it is set."""

    def check(self) -> None:
        """Checks that the run may continue.

        Raises:
            LeaseLost: `stop` is set, or the lease has ended. If the function ends with this error
                within its `time_limit_s`, the run counts as interrupted, and is repeated.
        """
        self._check()

    def __repr__(self) -> str:
        return f"<Tick {self.time.isoformat()} token={self.fencing_token} attempt={self.attempt}>"


class Tick(BaseTick[Signal]):
    """The argument of a plain function of `every` or `once`. A coroutine function gets an
    `aio.Tick`, which differs in one point: it must await `stop.wait`."""


class AsyncTick(BaseTick[AwaitableSignal]):
    """The argument of a coroutine function of `every` or `once`; see Tick."""


JobFunction: TypeAlias = (
    Callable[[], object] | Callable[[Tick], object] | Callable[[AsyncTick], Awaitable[object]]
)
GivenFunction = TypeVar("GivenFunction", bound=JobFunction)


def make_tick(time: datetime, token: int, attempt: int, call: Call, stop: Any) -> BaseTick[Any]:
    return (Tick if stop is call.stop else AsyncTick)(time, token, attempt, call, stop)

"""The argument that a job's function receives."""

from collections.abc import Awaitable, Callable, Iterator
from datetime import datetime
from typing import Any

from metastore.client.leases.background import Signal
from metastore.client.runs.calls import AwaitableSignal, Call

type Times = Callable[[], Iterator[datetime]]


class BaseTick[Stop]:
    """The common base of the arguments for regular and coroutine functions."""

    def __init__(
        self, time: datetime, times: Times, fencing_token: int, attempt: int, call: Call, stop: Stop
    ) -> None:
        self._check, self._times = call.check, times
        self.time = time
        """The scheduled time, in the job's time zone. A repeated run has the same time."""
        self.fencing_token = fencing_token
        """A number greater than the token of every earlier run of this job."""
        self.attempt = attempt
        """The attempt number, starting at 1. It increases when a run of this tick is interrupted
        and, for `once`, also when a run fails."""
        self.stop = stop
        """An event that is set when the job is stopped, loses its lease or exceeds its
        `time_limit_s`. `stop.wait(seconds)` returns whether it is set. A function that finds it set
        and then returns has given up, as with `check`, so its run is repeated."""

    def due_times(self) -> Iterator[datetime]:
        """Yields each scheduled time since the job's last successful run, up to `time`.

        That is usually only `time`. After missed, failed or paused ticks, their times come first.
        For a run that `run_now` has requested, there may be none. For `once`, it is only `time`.

        A run that returns has covered all these times, even those that it has not read. After an
        exception, the next run gets them again. The times are in the job's time zone.
        """
        return self._times()

    def check(self) -> None:
        """Raises an exception if the run should stop.

        Raises:
            LeaseLost: `stop` is set, the lease has been lost, or the run has ended. Within its
                `time_limit_s`, the run then counts as interrupted and is repeated, even if the
                function catches the error and returns. If only the function has set `stop`, the
                exception is an ordinary failure.
        """
        self._check()

    def __repr__(self) -> str:
        return f"<Tick {self.time.isoformat()} token={self.fencing_token} attempt={self.attempt}>"


class Tick(BaseTick[Signal]):
    """The argument passed to the function of an `every` or `once` job.

    Its attributes are `time`, `attempt` (1 for the first attempt), `fencing_token` and the event
    `stop`. `due_times()` also yields the times of missed and failed ticks.

    A coroutine function receives an `aio.Tick` instead, whose `stop.wait` must be awaited.
    """


class AsyncTick(BaseTick[AwaitableSignal]):
    """The argument of a coroutine function of `every` or `once`; see Tick."""


type JobFunction = (
    Callable[[], object] | Callable[[Tick], object] | Callable[[AsyncTick], Awaitable[object]]
)


def make_tick(
    time: datetime, times: Times, token: int, attempt: int, call: Call, stop: Any
) -> BaseTick[Any]:
    return (Tick if stop is call.stop else AsyncTick)(time, times, token, attempt, call, stop)

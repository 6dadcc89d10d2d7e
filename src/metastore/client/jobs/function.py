"""The function of a job: its name, its argument, and one call of it.

A coroutine is cancelled when its lease is lost, but not when its job is stopped: a run that can
finish does not have to be repeated.
"""

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent import futures
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Generic, Protocol, TypeAlias, TypeVar

from metastore.client.errors import InvalidRequest
from metastore.client.leases.background import AsyncSignal, Signal
from metastore.client.recipes.leader import BaseLeadership

Stop = TypeVar("Stop")
AnySignal = TypeVar("AnySignal")

Failure: TypeAlias = BaseException | None
T = TypeVar("T")


class BaseTick(Generic[Stop]):
    """The part that the arguments of plain functions and of coroutine functions share."""

    def __init__(self, call: "JobCall", stop: Stop) -> None:
        self._check = call.check
        self.time = call.time
        """When the tick was due, in the time zone of the job. A repeated run has the same time."""
        self.fencing_token = call.fencing_token
        """A number greater than the token of every earlier run of this job."""
        self.attempt = call.attempt
        """1, or more if earlier runs of this tick were interrupted. For `once`, failed runs count,
        too."""
        self.stop = stop
        """Set when the job is stopped or its lease is lost. The function should then end soon.
        `stop.wait(seconds)` returns whether it is set."""

    def check(self) -> None:
        """Checks that the run may continue.

        Raises:
            LeaseLost: `stop` is set, or the lease has ended. If the function ends with this error,
                the run counts as interrupted, and another process repeats it.
        """
        self._check()

    def __repr__(self) -> str:
        return f"<Tick {self.time.isoformat()} token={self.fencing_token} attempt={self.attempt}>"


class Tick(BaseTick[Signal]):
    """The argument of a plain function of `every` or `once`. A coroutine function gets an
    `aio.Tick`, which differs in one point: it must await `stop.wait`."""


class AwaitableSignal(Protocol):
    def is_set(self) -> bool: ...
    async def wait(self, timeout: float | None = None) -> bool: ...


class AsyncTick(BaseTick[AwaitableSignal]):
    """The argument of a coroutine function of `every` or `once`; see Tick."""


JobFunction: TypeAlias = (
    Callable[[], object] | Callable[[Tick], object] | Callable[[AsyncTick], Awaitable[object]]
)


class Function:
    """A function of the program. Raises InvalidRequest if a job cannot call it."""

    def __init__(self, function: Callable[..., object]) -> None:
        if not callable(function):
            text = f"function must be a function, not {function!r:.60}"
            raise InvalidRequest(f"{text}; pass it without calling it")
        self.given = self._inner = function
        while isinstance(self._inner, partial):
            self._inner = self._inner.func
        forms = (function, type(self._inner).__call__)
        if any(
            inspect.isgeneratorfunction(one) or inspect.isasyncgenfunction(one) for one in forms
        ):
            raise InvalidRequest(f"{function!r:.60} is a generator; a call would not run its code")
        self.is_coroutine = any(map(inspect.iscoroutinefunction, forms))
        self._takes_tick = _takes_tick(function)

    def __call__(self, tick: object) -> object:
        return self.given(tick) if self._takes_tick else self.given()

    def default_name(self) -> str:
        """Returns `function` or `Class.method`. The module is left out, because one file can be
        `__main__`, `__mp_main__` and `app` in the processes of one program."""
        name = str(getattr(self._inner, "__qualname__", "")).rpartition("<locals>.")[2]
        if not name or "<lambda>" in name:
            raise InvalidRequest(f'{self.given!r:.60} has no name; give the job one with name="…"')
        return name

    @property
    def source(self) -> object:
        """The place of the definition, which is the same if a file is imported twice."""
        code = getattr(inspect.unwrap(self._inner), "__code__", None)
        return code and (code.co_filename, code.co_firstlineno)

    def is_same(self, other: "Function") -> bool:
        """Returns whether both do the same. Closures, methods and partials can differ in their
        data, although they share their code."""
        if self.given == other.given:
            return True
        is_plain = all(_is_top_level(one.given) for one in (self, other))
        return is_plain and self.source == other.source


def _is_top_level(function: object) -> bool:
    return inspect.isfunction(function) and "<" not in function.__qualname__


def _takes_tick(function: Callable[..., object]) -> bool:
    """An optional parameter keeps its default, as in `lambda i=i: ...`, unless it is `tick`."""
    try:
        signature = inspect.signature(function)
    except ValueError:  # some built-in functions have none
        return False
    is_named = next(iter(signature.parameters), "") == "tick"
    for arguments in ([None],) if is_named else ([], [None]):
        try:
            signature.bind(*arguments)
        except TypeError:
            continue
        return bool(arguments)
    raise InvalidRequest(
        f"the function of a job takes no argument or the tick, but this one takes {signature}; "
        "give the others with functools.partial"
    )


class JobCall:
    """One call of a function. `leadership` is the right of this process to run it."""

    def __init__(
        self,
        function: Function,
        leadership: BaseLeadership[AnySignal],
        time: datetime,
        fencing_token: int,
        attempt: int,
    ) -> None:
        self.function = function
        self.time = time
        self.fencing_token = fencing_token
        self.attempt = attempt
        self.check = leadership.check
        self.entry = leadership._entry
        self.stop = threading.Event()
        self.on_stop: Callable[[], object] = bool  # replaced while a coroutine runs
        self.cancellation: BaseException | None = None  # of the task that has waited for the call

    def interrupt(self) -> None:
        """Asks the function to end. Any thread can call this method."""
        self.stop.set()
        self.on_stop()

    def call_plain(self) -> tuple[Awaitable[object] | None, Failure]:
        """Calls a plain function. Returns its result if that must be awaited, and its exception."""
        try:
            result = self.function(Tick(self, self.stop))
        except BaseException as error:
            return None, error
        return result if inspect.isawaitable(result) else None, None


async def run_in_this_loop(call: JobCall) -> Failure:
    """Returns the exception of the function. A plain function runs in a thread."""
    if call.function.is_coroutine:
        return await _run_coroutine(call, None)
    # A thread of its own, because long jobs could occupy all threads of the default executor.
    executor = futures.ThreadPoolExecutor(1, "metastore-job")
    running = asyncio.wrap_future(executor.submit(contextvars.copy_context().run, call.call_plain))
    executor.shutdown(wait=False)
    await _wait_for_end(call, running)
    made, failure = running.result()
    return failure if made is None else await _run_coroutine(call, made)


def run_in_new_loop(call: JobCall, made: Awaitable[object] | None) -> Failure:
    """Runs a coroutine for the threaded client; `_run_coroutine` describes `made`."""

    def run() -> Failure:
        return asyncio.run(_run_coroutine(call, made))

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:  # a coroutine has called `once`, and a thread cannot run two loops
        with futures.ThreadPoolExecutor(1, "metastore-job") as executor:
            return executor.submit(run).result()
    failure = run()
    # asyncio.run turns Ctrl-C into a cancellation.
    cancellation, call.cancellation = call.cancellation, None
    return KeyboardInterrupt() if cancellation is not None and failure is not None else failure


async def _run_coroutine(call: JobCall, made: Awaitable[object] | None) -> Failure:
    """Awaits the coroutine function, or the awaitable that a plain function has `made`."""
    loop, stop = asyncio.get_running_loop(), AsyncSignal()

    async def run() -> Failure:
        try:
            await (made or call.function(AsyncTick(call, stop)))  # type: ignore[misc]
        except (Exception, SystemExit) as error:  # SystemExit would end the event loop
            return error
        return None

    def pass_on() -> None:
        if call.stop.is_set():
            stop.set()
        if call.entry.is_lost:
            running.cancel()

    def pass_on_soon() -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(pass_on)

    running = loop.create_task(run())
    call.on_stop = pass_on_soon
    pass_on_soon()
    await _wait_for_end(call, running)
    return asyncio.CancelledError() if running.cancelled() else running.result()


async def _wait_for_end(call: JobCall, running: "asyncio.Future[T]") -> None:
    """Waits even if this task is cancelled, because the next run must not begin before."""
    while not running.done():
        try:
            await asyncio.wait((running,))
        except asyncio.CancelledError as error:
            is_first, call.cancellation = call.cancellation is None, error
            call.interrupt()
            # A thread cannot be cancelled. At its end, asyncio.run has cancelled all tasks itself.
            if isinstance(running, asyncio.Task) and not (is_first and running.cancelling()):
                running.cancel()

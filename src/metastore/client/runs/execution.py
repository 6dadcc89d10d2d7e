"""Runs a Call in a thread or in an event loop.

function                            with the application's loop   without it
regular                             a thread                      a thread
coroutine                           a task                        a new loop in a thread
regular, but returns an awaitable   a thread, and then a task     a new loop in the same thread
"""

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from concurrent import futures
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    suppress,
)
from functools import partial
from typing import Any, Protocol

from metastore.client.leases.background import AsyncSignal
from metastore.client.leases.cancellation import CALLING, RunState
from metastore.client.leases.lease_state import LeaseInDoubt
from metastore.client.process.callbacks import noop
from metastore.client.recipes.leader import start_task
from metastore.client.runs.attempts import finish_hooks, start_hooks
from metastore.client.runs.calls import AsyncStop, Call
from metastore.client.runs.frameworks import run_contexts
from metastore.client.runs.threads import Threads


class RunContext(Protocol):
    """Surrounds each call: a regular function in its thread, and a coroutine in its task."""

    def around_function(self) -> AbstractContextManager[object]: ...
    def around_coroutine(self) -> AbstractAsyncContextManager[object]: ...


# Added by metastore.testing, and entered after the frameworks' contexts.
RUN_CONTEXTS: list[RunContext] = []

# The part of a call that needs an event loop. It returns the function's exception.
type _AsyncPart = Callable[[], Coroutine[Any, Any, BaseException | None]]


def start_call(
    call: Call,
    threads: Threads,
    loop: asyncio.AbstractEventLoop | None,
    context: contextvars.Context,
    on_end: Callable[[], object],
) -> None:
    """Begins the call in the background. Without `loop`, a coroutine gets a new one. Any thread
    can call `on_end`. Raises RuntimeError if the loop is closed, or no thread can start."""
    call.context = context
    if loop is not None and call.function.is_coroutine:
        part = partial(_run_in_task, call)
        if _running_loop_or_none() is loop:  # the end of one task starts the next
            context.run(_start_task, call, part, on_end)
        else:
            loop.call_soon_threadsafe(_start_task, call, part, on_end, context=context)
    else:
        threads.run(partial(context.run, _run_in_thread, call, loop, on_end), on_end)


def run_here(call: Call) -> None:
    """Makes the call in this thread."""
    outer = CALLING.get()
    try:
        _run_in_thread(call, None, noop, is_in_caller=True)
    finally:
        CALLING.set(outer)


def _run_in_thread(
    call: Call,
    loop: asyncio.AbstractEventLoop | None,
    on_task_end: Callable[[], object],
    *,
    is_in_caller: bool = False,
) -> None:
    call.location.enter_thread()
    try:
        if call.leased.is_valid() and call.begin():
            with ExitStack() as contexts:
                for context in (*run_contexts(is_in_caller=is_in_caller), *RUN_CONTEXTS):
                    contexts.enter_context(context.around_function())
                try:
                    # Inside the contexts, so that a hook uses the function's database connections.
                    for token in start_hooks(call):
                        if is_in_caller:
                            contexts.callback(token.var.reset, token)
                    if (rest := _run_sync_part(call)) is not None:
                        if loop is not None:
                            loop.call_soon_threadsafe(_start_task, call, rest, on_task_end)
                            return  # the task ends the call
                        _raise_failure_of(rest)
                except BaseException as error:
                    finish_hooks(call, error)
                    raise
                finish_hooks(call, None)
    except BaseException as error:
        call.end(error)
    else:
        call.end(None)


def _raise_failure_of(part: _AsyncPart) -> None:
    if (failure := _run_in_new_loop(part)) is not None:
        try:
            raise failure
        finally:
            del failure  # its traceback has this frame, which would be a cycle


def _run_sync_part(call: Call) -> _AsyncPart | None:
    """Calls the function if it is a regular one. Returns what remains to be awaited."""
    if call.function.is_coroutine:
        return partial(_await_function, call)
    result = _invoke(call, call.stop)
    if inspect.isawaitable(result):
        return partial(_await_result, call, result)
    call.function.check_result(result)
    return None


def _invoke(call: Call, stop: object) -> Any:
    return call.function(call.make_argument(call, stop))


def _start_task(call: Call, part: _AsyncPart, on_end: Callable[[], object]) -> None:
    def end(task: asyncio.Task[Any]) -> None:
        is_cancelled = task.cancelled()
        failure = asyncio.CancelledError() if is_cancelled else task.exception() or task.result()
        try:
            finish_hooks(call, failure)
        finally:
            call.end(failure)
            on_end()

    start_task(part()).add_done_callback(end)


async def _run_in_task(call: Call) -> BaseException | None:
    with suppress(LeaseInDoubt):
        await call.leased.outlast_doubt(asyncio.sleep)
    # Begin only now, because other tasks of this turn of the loop may have blocked it.
    if not call.begin():
        return None
    start_hooks(call)
    return await _await_function(call)


async def _await_function(call: Call) -> BaseException | None:
    stop = AsyncStop(call)
    return await _supervise(call, stop, partial(_invoke, call, stop))


async def _await_result(call: Call, result: Awaitable[object]) -> BaseException | None:
    stop = AsyncStop(call)
    call.stop.make_awaitable_here(stop)
    return await _supervise(call, stop, lambda: result)


async def _supervise(
    call: Call, stop: AsyncSignal, make: Callable[[], Awaitable[object]]
) -> BaseException | None:
    """Awaits the result of `make`, and passes interruptions on to it. Returns its exception."""
    loop = asyncio.get_running_loop()
    call.task = asyncio.current_task()
    call.context = None if call.task is None else call.task.get_context()

    def pass_on() -> None:
        stop.set()
        if call.task is not None and call.state is not RunState.ACTIVE:
            call.advance(RunState.CANCELLED)
            call.task.cancel()
            call.task = None  # cancel only once, so that the function can clean up

    def pass_on_soon() -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(pass_on)

    call.location.enter_loop()
    call.forward_interrupts(pass_on_soon)
    try:
        async with AsyncExitStack() as contexts:
            for context in (*run_contexts(), *RUN_CONTEXTS):
                await contexts.enter_async_context(context.around_coroutine())
            awaitable = make()
            call.location.set_coroutine(awaitable)
            call.function.check_result(await awaitable)
            await call.stop.check_awaited()
    except (Exception, SystemExit) as error:  # SystemExit would end the event loop
        call.note_failure()
        return error
    finally:
        if _is_loop_ending(call):
            call.advance(RunState.CANCELLED)
        call.task = None
    return None


def _is_loop_ending(call: Call) -> bool:
    """Returns whether all tasks were cancelled, as at the end of `asyncio.run`. One task cannot
    show that, because a function can cancel its own task for a timeout, or only the others."""
    return all(task is not None and task.cancelling() for task in (call.sentinel, call.task))


def _running_loop_or_none() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _run_in_new_loop(part: _AsyncPart) -> BaseException | None:
    def run() -> BaseException | None:
        return asyncio.run(part())

    if _running_loop_or_none() is not None:
        # A coroutine has called the threaded client's `once`. This thread already runs a loop, so
        # the new loop needs another thread.
        with futures.ThreadPoolExecutor(1, "metastore-run") as executor:
            return executor.submit(contextvars.copy_context().run, run).result()
    return run()

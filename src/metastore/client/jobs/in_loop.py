"""Calls the function of a job with an event loop: for the asyncio client, and for coroutines.

A coroutine is cancelled when its lease is lost, but not when its job is stopped: a run that can
finish does not have to be repeated.
"""

import asyncio
import contextvars
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TypeVar

from metastore.client.jobs.function import AsyncTick, Call, Failure
from metastore.client.leases.async_signal import AsyncSignal

T = TypeVar("T")


async def run_in_this_loop(call: Call) -> Failure:
    """Returns the exception of the function. A plain function runs in a thread."""
    if call.function.is_coroutine:
        return await _run_coroutine(call, None)
    # A thread of its own, because long jobs could occupy all threads of the default executor.
    executor = ThreadPoolExecutor(1, "metastore-job")
    running = asyncio.wrap_future(executor.submit(contextvars.copy_context().run, call.call_plain))
    executor.shutdown(wait=False)
    await _wait_for_end(call, running)
    made, failure = running.result()
    return failure if made is None else await _run_coroutine(call, made)


def run_in_new_loop(call: Call, made: Awaitable[object] | None) -> Failure:
    """Runs a coroutine for the threaded client; `_run_coroutine` describes `made`."""

    def run() -> Failure:
        return asyncio.run(_run_coroutine(call, made))

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:  # a coroutine has called `once`, and a thread cannot run two loops
        with ThreadPoolExecutor(1, "metastore-job") as executor:
            return executor.submit(run).result()
    failure = run()
    # asyncio.run turns Ctrl-C into a cancellation.
    cancellation, call.cancellation = call.cancellation, None
    return KeyboardInterrupt() if cancellation is not None and failure is not None else failure


async def _run_coroutine(call: Call, made: Awaitable[object] | None) -> Failure:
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


async def _wait_for_end(call: Call, running: "asyncio.Future[T]") -> None:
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

"""An event loop of asyncio whose callbacks are events of the simulation.

Tasks, futures, locks and time limits are those of asyncio, so the recipes of the asyncio client run
unchanged.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any

from metastore.testing.simulator.simulation import Simulation


class SimulatedLoop(asyncio.AbstractEventLoop):
    """Runs whenever the simulation runs. Has no sockets and no threads."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._error: BaseException | None = None

    def start(self, coroutine: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        """Starts a task, whose exception ends the run."""

        def on_done(task: "asyncio.Task[None]") -> None:
            if not task.cancelled():
                task.result()

        task = self.create_task(coroutine)
        task.add_done_callback(on_done)
        return task

    def time(self) -> float:
        return self._simulation.now

    def call_soon(self, *args: Any, **options: Any) -> Any:  # type: ignore[override]
        return self.call_later(0.0, *args, **options)

    def call_at(self, when: float, *args: Any, **options: Any) -> Any:  # type: ignore[override]
        return self.call_later(when - self.time(), *args, **options)

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> Any:
        handle = asyncio.Handle(callback, args, self, context)
        self._simulation.after(delay, partial(self._run, handle), "task of a client")
        return handle

    def _run(self, handle: asyncio.Handle) -> None:
        if handle.cancelled():
            return
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            handle._run()
        finally:
            asyncio._set_running_loop(outer)
        error, self._error = self._error, None
        if error is not None:
            raise error

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "handle" in context:  # the other reports depend on the garbage collector
            self._error = context["exception"]

    def create_future(self) -> "asyncio.Future[Any]":
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> "asyncio.Task[Any]":
        return asyncio.Task(coro, loop=self, **options)

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

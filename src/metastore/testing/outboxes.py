"""The outboxes that a test's Clock flushes between the runs of jobs and consumers."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, Protocol, Self

from metastore import Client, ClientMisused, aio
from metastore.testing.application import POLL_INTERVAL_S, run_in, running_loop_or_none


class Outbox(Protocol):
    """The part of `integrations.sqlalchemy.Outbox` that the clock uses. SQLAlchemy is optional."""

    def flush(self, store: Any, engine: Any) -> Any: ...


class Outboxes:
    """Also a RunContext, which delays each run until the end of a flush. A test's database often
    has a single connection, on which the flush would commit or roll back the run's transaction."""

    def __init__(self) -> None:
        self._flushes: list[Callable[[], object]] = []
        self._runs_may_begin = threading.Event()
        self._runs_may_begin.set()

    def __bool__(self) -> bool:
        return bool(self._flushes)

    def add(self, outbox: Outbox, store: Client | aio.Client, engine: object) -> None:
        if isinstance(store, Client):
            self._flushes.append(lambda: outbox.flush(store, engine))
            return
        callers_loop = running_loop_or_none()

        def flush_in_loop() -> None:
            if running_loop_or_none() is not None:
                raise ClientMisused(
                    "advance() would block the event loop that the outbox needs; use `await "
                    "asyncio.to_thread(clock.advance, …)`"
                )
            # The engine's connections belong to the loop of the application, as the client does.
            loop = (store._origin or store)._bridge._loop or callers_loop
            run_in(loop, outbox.flush(store, engine))

        self._flushes.append(flush_in_loop)

    def flush(self) -> None:
        self._runs_may_begin.clear()
        try:
            for flush in self._flushes:
                flush()
        finally:
            self._runs_may_begin.set()

    # Not generators, whose wrappers in contextlib fail on the exception of a frozen dataclass.

    def around_function(self) -> nullcontext[None]:
        self._runs_may_begin.wait()
        return nullcontext()

    def around_coroutine(self) -> Self:
        return self

    async def __aenter__(self) -> None:
        while not self._runs_may_begin.is_set():  # the flush may need this loop
            await asyncio.sleep(POLL_INTERVAL_S)

    async def __aexit__(self, *_: object) -> None:
        pass

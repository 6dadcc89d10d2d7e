"""The backend of the recipes (client/recipes/backend.py) and an event loop for their tasks."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from contextvars import Context
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from integration.simulator.clients.environment import DriverRunner
from integration.simulator.simulation import Simulation
from metastore.client.connections.driver import FOREVER_S, Predicate
from metastore.client.connections.request import results_of
from metastore.client.connections.watch_state import EventBatch, QueueWait, WatchState
from metastore.client.core.base_client import TIMEOUT_S, make_request
from metastore.client.errors import Unavailable
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.recipes.backend import Backend
from metastore.client.requests.namespace import WHOLE_STORE
from metastore.client.results import BatchResult
from metastore.client.watch import BaseWatch, Event, Feed, make_watch_state
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import Hit, Operation


class SimulatedBackend(Backend):
    """The backend of one client. `on_request` is called in the task that has just sent a
    request."""

    def __init__(
        self, turning: DriverRunner, renewer: LeaseRenewer, on_request: Callable[[], None]
    ) -> None:
        self.turning = turning
        self.renewer = renewer
        self.namespace = WHOLE_STORE
        # By caller: when its last Hit was sent and answered, in simulated time.
        self.last_hits: WeakKeyDictionary[object, tuple[float, float]] = WeakKeyDictionary()
        self._on_request = on_request
        self._waiting: dict[asyncio.Event, Predicate] = {}
        turning.on_turn = self._wake

    def _make_backend(self) -> SimulatedBackend:
        return self

    async def until(self, is_done: Predicate, deadline: float) -> bool:
        """Waits for a turn of the driver after which `is_done`. Returns False at the deadline."""
        if not is_done() and self.now() < deadline:
            event = asyncio.Event()
            self._waiting[event] = is_done
            # The clock of the client has an offset, so a very short pause could be rounded away.
            limit_s = min(deadline - self.now(), FOREVER_S) + 1e-6
            timer = asyncio.get_running_loop().call_later(limit_s, event.set)
            try:
                await event.wait()
            finally:
                timer.cancel()
                del self._waiting[event]
        return is_done() or self.now() < deadline

    def _wake(self) -> None:
        for event, is_done in self._waiting.items():
            if is_done():
                event.set()

    async def perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        deadline = self.now() + (TIMEOUT_S if timeout_s is None else timeout_s)
        request = make_request(operations, deadline, level, use_sessions=True)
        ended = asyncio.Event()
        loop = asyncio.get_running_loop()
        sent_at = loop.time()
        self.turning.perform(request, lambda _: ended.set())
        self._on_request()
        await ended.wait()
        if any(isinstance(operation, Hit) for operation in operations):
            self.last_hits[self.caller()] = (sent_at, loop.time())
        return results_of(request)

    def caller(self) -> object:
        return asyncio.current_task()

    def callback(self, function: Callable[[], object]) -> Callable[[], None]:
        return partial(asyncio.get_running_loop().call_soon, function)  # type: ignore[return-value]

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def receive(self) -> None:
        """Does nothing, because each message causes a turn when it arrives."""

    @asynccontextmanager
    async def watch(
        self, key: bytes, range_end: bytes, start_revision: int
    ) -> AsyncIterator[SimulatedWatch]:
        watch = await self._open(make_watch_state(key, range_end, start_revision=start_revision))
        try:
            yield watch
        finally:
            watch._close()

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        watch_state = make_watch_state(key, range_end, start_revision=start_revision)
        return Feed(await self._open(watch_state))

    async def open_wait(self, wait: QueueWait) -> Feed:
        return Feed(await self._open(wait))

    async def _open(self, watch_state: WatchState) -> SimulatedWatch:
        watch_state.known_revision = self.turning.driver.known_revision
        self.turning.driver.open_watch(watch_state)
        self.turning.watches.add(watch_state)
        self.turning.turn()
        watch = SimulatedWatch(self, watch_state)
        try:
            await self.until(watch_state.is_ready, self.now() + TIMEOUT_S)
            if not watch_state.is_created:
                raise watch_state.error or Unavailable(
                    f"no node is serving the watch; {watch_state.stale_reason}"
                )
        except BaseException:
            watch._close()
            raise
        return watch


class SimulatedWatch(BaseWatch):
    def __init__(self, backend: SimulatedBackend, watch_state: WatchState) -> None:
        super().__init__(watch_state, backend.now)
        self._backend = backend
        self._driver = backend.turning.driver

    async def get(self, timeout_s: float | None = None) -> Event | None:
        return await self._next_event_or_none(timeout_s)

    def _take_batch(self) -> EventBatch | None:
        if self._watch_state.is_closed or not self._watch_state.has_batch():
            return None
        return self._driver.take_batch(self._watch_state)

    async def _wait(self, deadline: float, is_woken: Predicate = lambda: False) -> bool:
        watch_state = self._watch_state

        def has_unread() -> bool:
            return watch_state.has_batch() or bool(self._unread) or is_woken()

        has_updates = await self._backend.until(
            lambda: watch_state.has_updates() or has_unread(), deadline
        )
        if watch_state.error is not None and not (has_unread() or watch_state.is_closed):
            raise watch_state.error.with_traceback(None)
        return has_updates and not watch_state.is_closed

    def _ask_progress(self) -> None:
        self._driver.ask_progress(self._watch_state)

    def _close(self) -> None:
        self._backend.turning.watches.discard(self._watch_state)
        self._driver.close_watch(self._watch_state)


class SimulatedLoop(asyncio.AbstractEventLoop):
    """Runs whenever the simulation runs. Has no sockets and no threads."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._error: BaseException | None = None

    def start(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task, whose exception ends the run."""

        def on_done(task: asyncio.Task[None]) -> None:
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

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, **options: Any) -> asyncio.Task[Any]:
        return asyncio.Task(coro, loop=self, **options)

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

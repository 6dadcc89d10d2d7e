"""The runner: one thread for all of a client's jobs and consumers.

Each job or consumer is a coroutine in this thread (see dispatcher.py). The application's functions
run elsewhere, so the runner can notice when they hang or block their event loop. Leases are renewed
in a separate thread, because the runner calls logging handlers, which can be slow.
"""

import os
from collections.abc import Callable, Sequence
from functools import partial

from metastore.client.connections.request import PendingRequest, results_of
from metastore.client.connections.watch_state import QueueWait, WatchState
from metastore.client.errors import ClientClosed
from metastore.client.leases.background import Background, Work, pause
from metastore.client.leases.renewer import LeaseRenewer
from metastore.client.recipes.backend import Backend
from metastore.client.requests.namespace import WHOLE_STORE, Namespace
from metastore.client.results import BatchResult
from metastore.client.runs.threads import Threads
from metastore.client.watch import Event, Feed, Watch, make_watch_state
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import Operation

# (process ID, the client's renewer) -> its runner
_RUNNERS: dict[tuple[int, LeaseRenewer], Runner] = {}


class Runner:
    """Exists from the start of the first coroutine to the end of the last one."""

    def __init__(self, renewer: LeaseRenewer) -> None:
        self.renewer = renewer
        self.background = Background(renewer.driver, renewer.environment, "metastore-jobs")
        self.threads = Threads()
        self._count = 0

    @classmethod
    def join(cls, renewer: LeaseRenewer) -> Runner:
        """Returns the runner of a client. The caller must start a coroutine, which calls `leave` at
        its end."""
        with renewer.lock:
            if (runner := _RUNNERS.get((os.getpid(), renewer))) is None:
                runner = _RUNNERS[os.getpid(), renewer] = cls(renewer)
            runner._count += 1
            return runner

    def start(self, work: Work) -> None:
        with self.renewer.lock:
            self.background.start(work)

    def leave(self) -> None:
        with self.renewer.lock:
            self._count -= 1
            if not self._count:
                self.background.is_stopped = True
                del _RUNNERS[os.getpid(), self.renewer]


class RunnerBackend(Backend):
    """The backend for the coroutines of a runner. A call suspends only its own coroutine."""

    def __init__(self, runner: Runner, namespace: Namespace) -> None:
        self.renewer = runner.renewer
        self.namespace = namespace
        self._background = runner.background

    def _make_backend(self) -> RunnerBackend:
        return self

    async def perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        deadline = self.now() + (self.renewer.timeout_s if timeout_s is None else timeout_s)
        request = PendingRequest(operations, level, deadline, use_sessions=True)
        await self._background.complete([request], deadline)
        return results_of(request)

    async def sleep(self, seconds: float) -> None:
        deadline = self.now() + seconds
        while self.now() < deadline:
            await pause(deadline)

    def watch(self, key: bytes, range_end: bytes, start_revision: int) -> RunnerWatch:
        watch_state = make_watch_state(key, range_end, start_revision=start_revision)
        return RunnerWatch(self._background, watch_state)

    def caller(self) -> object:
        return self

    def callback(self, function: Callable[[], object]) -> Callable[[], None]:
        raise NotImplementedError("a coroutine of the runner is woken, and needs no callback")

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        raise NotImplementedError("the runner has no mirrors")

    async def open_wait(self, wait: QueueWait) -> Feed:
        """The feed's own `wait` would block the thread, so the coroutine must pause instead."""
        return Feed(_WakingWatch(self._background, wait))

    async def receive(self) -> None:
        """Does nothing, because the thread of the runner receives events all the time."""


class _WakingWatch(Watch):
    """An open watch whose events wake the coroutine that has made it."""

    def __init__(self, background: Background, watch_state: WatchState) -> None:
        super().__init__(background.driver, watch_state, WHOLE_STORE)
        self._background = background
        watch_state.on_update = partial(background.wake_in_driver, background.running)
        self._driver.open_watch(watch_state)
        background.requests_count += 1

    def _close(self) -> None:
        self._background.requests_count -= 1
        super()._close()

    def drop(self) -> None:
        """Like `close`, but leaves the work to the driver's next turn."""
        self._background.requests_count -= 1
        self._driver.drop_watch(self._watch_state)


class RunnerWatch:
    """A watch for a coroutine of the runner. It waits through any outage."""

    def __init__(self, background: Background, watch_state: WatchState) -> None:
        self._background = background
        self._driver = background.driver
        self._watch_state = watch_state

    async def __aenter__(self) -> RunnerWatch:
        self._reader = _WakingWatch(self._background, self._watch_state)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._reader.drop()

    def end_on_reconnect(self) -> None:
        """Makes the watch raise Reconnected instead of resuming on a new connection."""
        self._watch_state.ends_on_reconnect = True

    def take(self) -> Event | None:
        """Returns the next event that has arrived. Raises the error that has ended the watch."""
        # Read the error before the events, so that all earlier events are delivered first.
        error = self._watch_state.error
        if (event := self._reader._take_event()) is None:
            if self._driver.is_closed:
                raise ClientClosed("the client is closed; create a new one")
            if error is not None:
                raise error.with_traceback(None)
        return event

    async def get(self, timeout_s: float | None = None) -> Event | None:
        """Also returns None early if the coroutine is woken."""
        if (event := self.take()) is not None:
            return event
        await pause(float("inf") if timeout_s is None else self._driver.now() + timeout_s)
        return self.take()

"""Connects the event loop to the thread that drives the sockets. This code runs in the loop.

The loop never waits for the thread, not even for a lock. The thread wakes the loop once for all
results of a turn. When a coroutine is cancelled, both the loop and the thread drop its request.
"""

import asyncio
import os
import sys
import warnings
import weakref
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from metastore.base import clock
from metastore.client.aio.driver_thread import Callback, Drained, DriverThread, Wait
from metastore.client.connections.driver import Driver, Predicate
from metastore.client.connections.request import PendingRequest, unknown_write
from metastore.client.connections.sessions import UNANSWERED_MAX
from metastore.client.connections.watch_state import EventBatch, WatchState
from metastore.client.errors import ClientClosed, ClientMisused, MetastoreError, Unavailable
from metastore.client.process.process_bound import ForkAware, leak

TICK_S = 0.1  # how often the writes that wait for a slot are checked for a timeout
BLOCKED_S = 0.1  # a timer that is this late means that the application blocked the event loop
STATUS_REQUESTS_MAX = 8  # maximum number of concurrent status requests to one node

type Waiting = asyncio.Future[None]
type Subscriber = Callable[[Sequence[EventBatch], MetastoreError | None], None]


class _QueuedWrite(NamedTuple):
    slot: Waiting
    limit_s: float
    queued_at: float  # on the window's clock


class WriteWindow:
    """Limits the writes in flight of one event loop, and admits them in the order of the calls.

    A session can have UNANSWERED_MAX writes without a reply, so later writes wait for a slot. An
    application can therefore pass any number of writes to `asyncio.gather`. All waiting writes
    share one timer, because the loop would otherwise be busy with nothing but their timers.
    """

    def __init__(self) -> None:
        self._free_count = UNANSWERED_MAX
        # The writes that wait for a slot. One that has failed or was cancelled is skipped later.
        self._waiting: deque[_QueuedWrite] = deque()
        self._served_count = 0  # the number of writes that have completed without an error
        self._has_timer = False
        # The window's clock advances only while writes wait, and hardly while the application
        # blocks the loop, which can neither send requests nor see replies then.
        self._clock_s = 0.0
        self._served_at = 0.0  # on that clock

    async def acquire(self, request: PendingRequest) -> None:
        """Waits until the request can be sent.

        If the cluster serves other writes during the wait, the timeout of the request starts when
        it gets its slot. Raises Unavailable if the cluster serves no write for the length of the
        limit.
        """
        if self._free_count:
            self._free_count -= 1
            return
        limit_s = request.deadline - clock.now()
        slot = asyncio.get_running_loop().create_future()
        self._waiting.append(_QueuedWrite(slot, limit_s, self._clock_s))
        if not self._has_timer:
            self._set_timer()
        served_before = self._served_count
        try:
            await slot
        except BaseException:
            slot.cancel()
            if not slot.cancelled() and slot.exception() is None:
                self._pass_on()  # the slot was granted just before the cancellation
            raise
        if self._served_count != served_before:
            request.deadline = clock.now() + limit_s

    def _set_timer(self) -> None:
        self._has_timer = True
        asyncio.get_running_loop().call_later(TICK_S, self._tick, clock.now(), self._served_count)

    def _tick(self, set_at: float, served_before: int) -> None:
        # Before the clock advances, so that the tasks had a whole tick to see their replies.
        if self._served_count == served_before:
            self._fail_overdue()
        self._clock_s += min(clock.now() - set_at, TICK_S + BLOCKED_S)
        if self._served_count != served_before:
            self._served_at = self._clock_s
        self._has_timer = False
        if self._waiting:
            self._set_timer()

    def _fail_overdue(self) -> None:
        silent_s = self._clock_s - self._served_at
        for slot, limit_s, queued_at in self._waiting:
            if limit_s < silent_s and queued_at + limit_s < self._clock_s and not slot.done():
                text = (
                    f"request not sent: this client has {UNANSWERED_MAX} writes in flight, and "
                    f"the cluster has served none of them for {limit_s:.3g} s"
                )
                slot.set_exception(Unavailable(text))
        self._waiting = deque(write for write in self._waiting if not write.slot.done())

    def release(self, request: PendingRequest) -> None:
        """Frees the slot of the request, so that the next write can be sent."""
        if request.is_done and request.error is None:
            self._served_count += 1
        self._pass_on()

    def _pass_on(self) -> None:
        while self._waiting:
            slot = self._waiting.popleft().slot
            if not slot.done():
                slot.set_result(None)
                return
        self._free_count += 1


class Bridge(ForkAware):
    """Serves one event loop at a time. After this loop is closed, another loop can use the
    bridge. So can the loop of a forked process."""

    def __init__(self, driver: Driver) -> None:
        super().__init__()
        self._driver = driver
        self._is_closed = False
        self._start()

    def _start(self) -> None:
        self._driving: DriverThread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        # The futures that the loop waits for, each with its request if it has one.
        self._pending: dict[Waiting, PendingRequest | None] = {}
        # Each with the time of the call, in seconds of the driver's `now()`.
        self._unsent: list[tuple[PendingRequest, Waiting, float]] = []
        self._window = WriteWindow()
        # By address. Each status request has its own sockets, which a burst would exhaust.
        self.status_slots: dict[str, asyncio.Semaphore] = defaultdict(
            partial(asyncio.Semaphore, STATUS_REQUESTS_MAX)
        )
        self._subscribers: dict[WatchState, Subscriber] = {}
        # Numbers the watches that a node must accept before later requests are sent.
        self._watches_count = 0
        self._ended: Waiting | None = None
        self._failure = ""  # why the driver thread failed; empty if it has not
        # Filled by the thread.
        self._callbacks: deque[Callback] = deque()
        self._is_wake_up_due = False

    def _restart(self) -> None:
        # The futures refer to tasks of the parent, whose `finally` blocks must not run here.
        leak(self._driving, self._loop, self._pending, self._window, self._subscribers)
        self._start()

    async def perform(self, request: PendingRequest) -> PendingRequest:
        """Sends the request and returns it when it has ended. If the caller is cancelled before the
        request was sent, the request is not sent."""
        if not request.wants_session:
            return await self._perform(request)
        self._thread()
        window = self._window
        await window.acquire(request)
        try:
            if self._is_over:
                raise self._end_error(None)
            return await self._perform(request)
        finally:
            window.release(request)

    async def _perform(self, request: PendingRequest) -> PendingRequest:
        waiting = self.send(request)
        try:
            await waiting
        finally:
            if not request.is_done:
                request.deadline = 0.0  # makes the driver expire the abandoned request
        return request

    def send(self, request: PendingRequest) -> Waiting:
        """Sends a request, together with all other requests of this turn of the loop. Returns a
        future that is done when the request has ended."""
        self._thread()
        # Calls wait until earlier watches have started, except idempotent writes such as
        # keep-alives, which must never be delayed.
        if request.is_read or not request.is_idempotent:
            request.after_watch = self._watches_count
        waiting = self._expect(request)
        if not self._unsent:
            waiting.get_loop().call_soon(self._submit)
        self._unsent.append((request, waiting, self._driver.now()))
        return waiting

    async def wait(
        self,
        is_done: Predicate,
        timeout_s: float | None,
        *,
        probe_nodes: bool = False,
    ) -> bool:
        """Waits until `is_done` returns True; see driver_thread.Wait. Returns False after
        `timeout_s` seconds."""
        thread = self._thread()
        waiting = self._expect(None)
        wait = Wait(is_done, partial(_complete, waiting), probe_nodes=probe_nodes)
        thread.begin_wait(wait)
        try:
            async with asyncio.timeout(timeout_s):
                await waiting
        except TimeoutError:
            # If the application has blocked the loop, the condition may have been true for a long
            # time.
            return is_done()
        finally:
            if waiting.cancelled() and not self._is_over:
                thread.end_wait(wait)
        return True

    def check_usable(self) -> None:
        """Raises the error that a new call would raise: ClientMisused or Unavailable."""
        self._thread()

    def open_watch(self, watch: WatchState, subscriber: Subscriber) -> None:
        """Works like `follow`, but calls that are made after this one are sent when a node has
        accepted the watch, so that the watch delivers their changes."""
        self.check_usable()
        watch.known_revision = self._driver.known_revision
        # Only a watch without a start revision could miss a later write.
        if not watch.next_revision:
            self._watches_count += 1
            watch.number = self._watches_count
        self.follow(watch, subscriber)

    def follow(self, watch: WatchState, subscriber: Subscriber) -> None:
        """Opens the watch and passes everything that arrives to the subscriber, and finally the
        error.

        The subscriber must not raise. The subscriber must also call `acknowledge` for processed
        batches, otherwise the node stops sending events. The subscriber is also called without
        batches when a node has accepted the watch.
        """
        self._thread().follow(watch)
        self._subscribers[watch] = subscriber

    def acknowledge(self, *counts: tuple[WatchState, int]) -> None:
        """Reports how many batches with events of each watch were processed."""
        if self._driving is not None and not self._is_over:
            self._driving.acknowledge(counts)

    def close_watch(self, *watches: WatchState) -> None:
        self._follow_fork()
        for watch in watches:
            self._subscribers.pop(watch, None)
        if self._driving is not None and not self._is_over:
            self._driving.close_watch(*watches)

    def drop_watch(self, watch: WatchState) -> None:
        """Closes the watch a little later. The garbage collector can call this method."""
        self._subscribers.pop(watch, None)
        if self._driving is not None:
            self._driving.drop_watch(watch)

    def ask_progress(self, *watches: WatchState) -> None:
        self._thread().ask_progress(*watches)

    async def close(self) -> None:
        """Ends all running requests with an error. Returns when the sockets are closed."""
        self._follow_fork()
        if self._is_over:
            return
        if self._driving is None:
            self._is_closed = True
            self._driver.close()
            return
        self._bind()
        self._is_closed = True
        self._ended = asyncio.get_running_loop().create_future()
        self._driving.stop()
        await self._ended

    def __del__(self) -> None:
        """Ends the thread of a client that the application dropped without close()."""
        if os.getpid() != self._process_id:
            return
        if self._driving is None or self._is_over or sys.is_finalizing():
            return  # the driver closes its connections in its own __del__
        # Reject calls from a lock that is garbage collected together with the client.
        self._is_closed = True
        # Clean up first, because a filter can turn the warning into an exception.
        self._driving.drop()
        text = "an asyncio client was garbage collected without close()"
        warnings.warn(text, ResourceWarning, source=self, stacklevel=2)

    @property
    def _is_over(self) -> bool:
        return self._is_closed or bool(self._failure)

    def _thread(self) -> DriverThread:
        """Returns the thread, and starts it if necessary. Raises ClientMisused if the client is
        closed or belongs to another loop. Raises Unavailable if the thread has failed."""
        self._follow_fork()
        if self._is_closed:
            raise ClientClosed("the client is closed; create a new one")
        if self._failure:
            raise Unavailable(self._failure)
        self._bind()
        if self._driving is None:
            self._driving = DriverThread(
                self._driver, _weak(self.post), _weak(self._deliver), _weak(self._on_end)
            )
        return self._driving

    def _bind(self) -> None:
        loop = asyncio.get_running_loop()
        if self._loop is loop:
            return
        if self._loop is not None and not self._loop.is_closed():
            raise ClientMisused(
                "the client belongs to another event loop; create one for each loop"
            )
        # Drop the requests of the closed loop. No coroutine waits for them any more.
        for request in self._pending.values():
            if request is not None:
                request.deadline = 0.0
        self._pending.clear()
        self._unsent.clear()
        self._subscribers.clear()
        self._callbacks.clear()
        self.status_slots.clear()
        self._window = WriteWindow()
        # Set the loop before the flag, because the thread wakes the loop that it finds here.
        self._loop = loop
        self._is_wake_up_due = False

    def _expect(self, request: PendingRequest | None) -> Waiting:
        waiting: Waiting = asyncio.get_running_loop().create_future()
        self._pending[waiting] = request
        waiting.add_done_callback(self._forget)
        return waiting

    def _forget(self, waiting: Waiting) -> None:
        self._pending.pop(waiting, None)
        if not waiting.cancelled():
            waiting.exception()  # marks the error as retrieved, otherwise asyncio would log it

    def _submit(self) -> None:
        requests, self._unsent = self._unsent, []
        # The application may have blocked the loop. Time limits begin when requests can be sent.
        now = self._driver.now()
        for request, _, called_at in requests:
            request.deadline += now - called_at
        if self._driving is not None and not self._is_over:
            # Skip requests whose callers were cancelled meanwhile.
            active = [(request, waiting) for request, waiting, _ in requests if not waiting.done()]
            self._driving.submit(
                [(request, partial(_complete, waiting)) for request, waiting in active]
            )

    # Called by the thread

    def post(self, callback: Callback) -> None:
        self._callbacks.append(callback)
        if not self._is_wake_up_due:
            self._is_wake_up_due = True
            self._call_in_loop(self._run_callbacks)

    def _on_end(self, failure: str) -> None:
        self._call_in_loop(partial(self._end, failure))

    def _call_in_loop(self, callback: Callback) -> None:
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed, so no coroutine waits there
                self._loop.call_soon_threadsafe(callback)

    # Called by the loop

    def _run_callbacks(self) -> None:
        # Reset the flag first, because results that are added from now on must wake the loop again.
        self._is_wake_up_due = False
        while self._callbacks:
            self._callbacks.popleft()()

    def _deliver(self, drained: Drained) -> None:
        for watch, batches, error in drained:
            subscriber = self._subscribers.get(watch)
            if subscriber is not None:
                subscriber(batches, error)

    def _end(self, failure: str) -> None:
        self._run_callbacks()
        self._failure = failure
        for subscriber in list(self._subscribers.values()):
            subscriber((), Unavailable(failure or "the client was closed"))
        self._subscribers.clear()
        for waiting, request in list(self._pending.items()):
            if not waiting.done():
                waiting.set_exception(self._end_error(request))
        if failure:
            with suppress(Exception):  # the failure may have left the driver inconsistent
                self._driver.close()
        if self._ended is not None and not self._ended.done():
            self._ended.set_result(None)

    def _end_error(self, request: PendingRequest | None) -> MetastoreError:
        text = self._failure or "the client was closed"
        if request is not None and request.may_have_happened():
            return unknown_write(text)
        return Unavailable(text)


def _weak[Value](method: Callable[[Value], None]) -> Callable[[Value], None]:
    """Returns a function that calls the method, but does not keep its object in memory."""
    reference = weakref.WeakMethod(method)

    def call(value: Value) -> None:
        if (found := reference()) is not None:
            found(value)

    return call


def _complete(waiting: Waiting) -> None:
    if not waiting.done() and not waiting.get_loop().is_closed():
        waiting.set_result(None)

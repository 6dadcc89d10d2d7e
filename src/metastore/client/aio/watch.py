"""Watches for asyncio: `async for event in client.watch("jobs/", prefix=True): ...`.

A watch starts as soon as it is created. Its first use, or `async with`, waits until a node has
accepted it.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from datetime import timedelta
from enum import Enum, auto

from metastore.base import clock
from metastore.client.aio.bridge import Bridge
from metastore.client.connections.driver import FOREVER_S, Predicate
from metastore.client.connections.watch_state import CREDIT_FRAMES, EventBatch, WatchState
from metastore.client.errors import ClientMisused, MetastoreError, Unavailable
from metastore.client.process.process_bound import AsyncOnly, leak
from metastore.client.requests.namespace import Namespace
from metastore.client.watch import BaseWatch, Event, Revision


class _State(Enum):
    NEW = auto()  # the next use sends the watch to a node
    OPENING = auto()  # the next use waits until a node has accepted the watch
    OPEN = auto()
    CLOSED = auto()


class _Inbox:
    """Everything that the event loop has received for one WatchState.

    The bridge refers to the inbox instead of the watch, so that an abandoned watch is garbage
    collected.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.loop = loop  # None until the WatchState is opened
        self.batches: deque[EventBatch] = deque()
        self.error: MetastoreError | None = None  # follows the batches
        self.read_count = 0  # batches that were read, and whose credit has not been returned yet
        self.changed = asyncio.Event()

    def receive(self, batches: Sequence[EventBatch], error: MetastoreError | None) -> None:
        for batch in batches:
            # Backpressure does not limit progress notifications, so keep only the last of a series.
            if not batch.events and self.batches and not self.batches[-1].events:
                self.batches.pop()
            self.batches.append(batch)
        self.error = self.error or error
        self.changed.set()

    def wake_readers(self) -> None:
        """Any thread can call this method."""
        if self.loop is not None:
            with suppress(RuntimeError):  # the loop is closed, so no coroutine waits there
                self.loop.call_soon_threadsafe(self.changed.set)


class Watch(BaseWatch, AsyncOnly):
    """An asynchronous iterator over events. Iteration stops when the watch is closed.

    Leaving an `async with` block closes the watch. Errors, attributes and behaviour after a fork
    are the same as for `metastore.Watch`. If several coroutines read a watch, each event goes to
    only one of them. Cancelling a reader does not lose an event.
    """

    def __init__(
        self, bridge: Bridge, watch_state: WatchState, timeout_s: float, namespace: Namespace
    ) -> None:
        """`timeout_s` is the time in seconds in which a node must accept the watch. After this
        time, the first use of the watch raises Unavailable."""
        super().__init__(watch_state, clock.now, namespace)
        self._bridge = bridge
        self._timeout_s = timeout_s
        self._inbox = _Inbox()
        self._state = _State.NEW
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return  # without a running loop, the watch starts on first use
        self._begin()

    async def get(self, timeout_s: float | timedelta | None = None) -> Event | None:
        """Returns the next event, or None if the wait times out or the watch is closed.

        See `metastore.Watch.get` for details.
        """
        await self._open()
        return await self._next_event_or_none(timeout_s)

    async def revisions(self) -> AsyncGenerator[Revision]:
        """Yields the changes grouped by revision, so that a transaction is seen as a whole.

        See `metastore.Watch.revisions` for details.
        """
        await self._open()
        async for revision in self._next_revisions():
            yield revision
            await self._open()  # reopen the watch if the application has forked

    async def ask_progress(self) -> None:
        """Requests a progress notification.

        See `metastore.Watch.ask_progress` for details.
        """
        await self._open()
        self._ask_progress()

    async def close(self) -> None:
        """Closes the watch and discards unread events. Closing it again has no effect."""
        self._close()

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Event:
        event = await self.get()
        if event is None:
            raise StopAsyncIteration
        return event

    async def __aenter__(self) -> Watch:
        try:
            await self._open()
        except asyncio.CancelledError:
            self._close()  # `__aexit__` will not run
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __del__(self) -> None:
        # After `async for ... break`, no code closes the watch.
        if getattr(self, "_state", None) in (_State.OPENING, _State.OPEN):
            self._bridge.drop_watch(self._watch_state)

    def _begin(self) -> None:
        self._inbox = _Inbox(asyncio.get_running_loop())
        self._bridge.open_watch(self._watch_state, self._inbox.receive)
        self._state = _State.OPENING

    async def _open(self) -> None:
        """Waits until a node has accepted the watch. If this wait is cancelled, the watch
        continues."""
        self._follow_fork()
        if self._state is _State.NEW:
            self._begin()
        if self._state is not _State.OPENING:
            return
        watch_state, inbox = self._watch_state, self._inbox

        def is_decided() -> bool:
            return watch_state.is_created or inbox.error is not None or self._was_closed()

        await self._wait_until(is_decided, clock.now() + self._timeout_s)
        if self._was_closed():
            return
        is_replaced = watch_state is not self._watch_state  # by another coroutine that has given up
        if watch_state.is_created and not is_replaced:
            self.revision = max(self.revision, watch_state.first_revision - 1)
            self._state = _State.OPEN
            return
        error = inbox.error or Unavailable(
            f"no node is serving the watch; {watch_state.stale_reason}"
        )
        if not is_replaced:
            self._replace_watch_state(error)
        raise error.with_traceback(None)

    def _replace_watch_state(self, error: MetastoreError) -> None:
        """Fails all readers of a WatchState that no node has accepted. The next use tries again."""
        self._bridge.close_watch(self._watch_state)
        self._inbox.receive((), error)
        self._watch_state = self._watch_state.anew()
        self._state = _State.NEW

    def _ask_progress(self) -> None:
        self._bridge.ask_progress(self._watch_state)

    def _close(self) -> None:
        self._follow_fork()
        self._state = _State.CLOSED
        self._bridge.close_watch(self._watch_state)
        self._inbox.wake_readers()

    def _restart(self) -> None:
        super()._restart()
        leak(self._inbox)  # it refers to the waiting tasks of the parent
        self._inbox = _Inbox()
        if self._state in (_State.OPENING, _State.OPEN):
            # No thread uses the WatchState now, and the loop must not see its old state.
            self._watch_state.rewind(self._untaken_revision)
            self._state = _State.NEW

    def _was_closed(self) -> bool:
        return self._state is _State.CLOSED  # the driver's thread closes the WatchState later

    def _has_unread(self) -> bool:
        return bool(self._unread or self._inbox.batches)

    def _has_updates(self) -> bool:
        return self._has_unread() or self._inbox.error is not None or self._was_closed()

    def _take_batch(self) -> EventBatch | None:
        inbox = self._inbox
        if not inbox.batches:
            return None
        batch = inbox.batches.popleft()
        inbox.read_count += bool(batch.events)
        if inbox.read_count * 2 >= CREDIT_FRAMES:
            self._bridge.acknowledge((self._watch_state, inbox.read_count))
            inbox.read_count = 0
        return batch

    async def _wait(self, deadline: float, is_woken: Predicate = lambda: False) -> bool:
        def can_read() -> bool:
            return self._has_unread() or is_woken()

        if not (self._was_closed() or can_read()):
            await self._wait_until(lambda: self._has_updates() or is_woken(), deadline)
        if self._was_closed():
            return False
        if can_read():
            return True
        if self._inbox.error is not None:
            raise self._inbox.error.with_traceback(None)
        return False

    async def _wait_until(self, is_done: Predicate, deadline: float) -> None:
        """Waits until `is_done` or the deadline. Even after the deadline, the loop runs once, so
        that a reader that only polls receives what has arrived."""
        inbox = self._inbox
        self._bridge.check_usable()
        if inbox.loop is not asyncio.get_running_loop():
            raise ClientMisused("the watch belongs to another event loop; create a new one")
        while not is_done():
            inbox.changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(min(deadline - clock.now(), FOREVER_S)):
                    await inbox.changed.wait()
            if clock.now() >= deadline:
                return

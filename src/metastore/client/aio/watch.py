"""Watches for asyncio: `async for event in client.watch("jobs/", prefix=True): ...`.

A watch starts as soon as it is created. Its first use, or `async with`, waits until a node has
accepted it.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from datetime import timedelta

from metastore.base import clock
from metastore.client.aio.bridge import Bridge, Waiting
from metastore.client.connections.driver import FOREVER_S, Predicate
from metastore.client.connections.watch_state import EventBatch, WatchState
from metastore.client.errors import ClientMisused, Unavailable
from metastore.client.namespace import Namespace
from metastore.client.process_bound import AsyncOnly
from metastore.client.watch import BaseWatch, Event, Revision

HANDOVER_S = 1.0  # time allowed for the driver thread to deliver a batch that has already arrived


class Watch(BaseWatch, AsyncOnly):
    """An asynchronous iterator over events. Iteration stops when the watch is closed.

    Leaving an `async with` block closes the watch. Errors, attributes and behaviour after a fork
    are the same as for `metastore.Watch`. If several coroutines read a watch, each event goes to
    only one of them. Cancelling a reader does not lose an event.
    """

    def __init__(
        self, bridge: Bridge, stream: WatchState, timeout_s: float, namespace: Namespace
    ) -> None:
        """`timeout_s` is the time in seconds in which a node must accept the watch. After this
        time, the first use of the watch raises Unavailable."""
        super().__init__(stream, clock.now, namespace)
        self._bridge = bridge
        self._timeout_s = timeout_s
        self._batches: deque[EventBatch] = deque()
        self._update: Waiting | None = None
        self._is_begun = self._is_open = self._is_closed = False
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

    async def revisions(self) -> AsyncGenerator[Revision, None]:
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

    def __aiter__(self) -> "Watch":
        return self

    async def __anext__(self) -> Event:
        event = await self.get()
        if event is None:
            raise StopAsyncIteration
        return event

    async def __aenter__(self) -> "Watch":
        await self._open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __del__(self) -> None:
        # After `async for ... break`, no code closes the watch.
        if getattr(self, "_is_begun", False) and not self._is_closed:
            self._bridge.drop_stream(self._stream)

    def _begin(self) -> None:
        self._bridge.open_stream(self._stream)
        self._is_begun = True

    async def _open(self) -> None:
        """Waits until a node has accepted the watch. If this wait is cancelled, the watch
        continues."""
        self._follow_fork()
        if self._is_open or self._is_closed:
            return
        if not self._is_begun:
            self._begin()
        stream = self._stream
        is_ready = await self._bridge.wait(stream.is_ready, self._timeout_s)
        if not is_ready or (stream.error is not None and not stream.is_created):
            if stream is self._stream:  # another coroutine may have replaced the stream already
                self._bridge.close_stream(stream)
                # Replace the failed stream, so that the next use of the watch opens it again.
                self._stream, self._is_begun = stream.anew(), False
            text = f"no node is serving the watch; {stream.stale_reason}"
            raise (stream.error or Unavailable(text)).with_traceback(None)
        self.revision = max(self.revision, stream.first_revision - 1)
        self._is_open = True
        self._listen()

    def _ask_progress(self) -> None:
        self._bridge.ask_progress(self._stream)

    def _close(self) -> None:
        self._is_closed = True
        self._bridge.close_stream(self._stream)

    def _restart(self) -> None:
        super()._restart()
        self._batches, self._update = deque(), None
        if self._is_begun and not self._is_closed:
            # No thread uses the stream now, and the loop must not see its old state.
            self._stream.rewind(self._untaken_revision)
            self._is_begun = self._is_open = False  # the next read reopens the watch

    def _was_closed(self) -> bool:
        return self._is_closed  # the driver's thread closes the stream later

    def _has_updates(self) -> bool:
        return bool(self._batches) or super()._has_updates()

    def _take_batch(self) -> EventBatch | None:
        return self._batches.popleft() if self._batches and not self._is_closed else None

    async def _wait(self, deadline: float, is_woken: Predicate = lambda: False) -> bool:
        while not self._is_closed:
            if self._batches or self._unread or is_woken():
                return True
            update = self._listen()
            if update.get_loop() is not asyncio.get_running_loop():
                # The future belongs to the other loop, so it would never wake this one.
                raise ClientMisused("the watch belongs to another event loop; create a new one")
            remaining_s = min(deadline - clock.now(), FOREVER_S)
            # Has arrived in time, but is still in the driver's thread.
            if self._stream.has_updates():
                remaining_s = max(remaining_s, HANDOVER_S)
            # Unlike wait_for, this does not cancel `update` at the time-out. The next call waits
            # for the same future.
            await asyncio.wait([update], timeout=max(0.0, remaining_s))
            if not update.done():
                if clock.now() < deadline:
                    continue
                return False
            update.result()
            # Another coroutine may have taken this batch while more of them wait in the stream.
            error = self._stream.error
            is_on_its_way = self._stream.has_batch() or self._update is not update
            if error is not None and not (self._batches or self._unread or is_on_its_way):
                raise error.with_traceback(None)
        return False

    def _listen(self) -> Waiting:
        """Returns the future for the next batch. The first call requests the first batch in
        advance, so that `get` with a time-out of 0 can return an event."""
        # A completed future is stale, because its batch has already been consumed.
        if self._update is None or self._update.done():
            self._update = self._bridge.listen(self._stream, self._batches)
        return self._update

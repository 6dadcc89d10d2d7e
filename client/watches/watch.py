"""Watches: deliver every change of a key or a range once and in order, from any node.

If the node of a watch fails or loses its leader, the watch continues on another node. The reader
only notices a pause, during which `is_current` is False.
A watch has no thread of its own. The client receives events while any thread waits on the client.
The node pauses while too many events are unread.
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from metastore.client.arguments import check_number, check_timeout
from metastore.client.connections.driver import Driver
from metastore.client.errors import ClientClosed, InvalidRequest, Unavailable
from metastore.client.keys import key_range
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run, run_each
from metastore.client.results import KeyValue
from metastore.client.watches.watch_state import Batch, WatchState
from metastore.transport.protocol.watch_frames import WatchEvent, WatchFlag

FILTERS = {"put": WatchFlag.NO_PUT, "delete": WatchFlag.NO_DELETE}


@dataclass(frozen=True, slots=True)
class Event:
    """A key was put or deleted. After a deletion, `item` contains only the key and the revision,
    and its version is 0. `previous` is the key before the change. `previous` is None if it was not
    requested, did not exist or was compacted."""

    kind: Literal["put", "delete"]
    item: KeyValue
    previous: KeyValue | None


@dataclass(frozen=True, slots=True)
class Revision:
    """All changes of one revision that match the watch. A Revision without events is a progress
    notification: the watch has delivered all changes up to `revision`."""

    revision: int
    events: tuple[Event, ...]


class Reader(ProcessBound, ABC):
    """The part that the watches of the threaded and the asyncio client share: converts batches into
    events and revisions."""

    def __init__(self, stream: WatchState, now: Callable[[], float]) -> None:
        """`now` is the clock of all deadlines, in seconds."""
        self._now = now
        # The program has read all changes up to this revision.
        self.revision = max(0, stream.first_revision - 1)
        self._stream = stream
        self._unread: deque[Event] = deque()
        self._batch_revision = 0  # the revision of the batch that contains `_unread`

    @property
    def trouble(self) -> str:
        """The reason why no node serves the watch at the moment, or "" if a node serves it."""
        return "" if self._stream.is_answered else self._stream.trouble

    @property
    def is_current(self) -> bool:
        """True while a node that follows the cluster serves the watch. Becomes False a few election
        timeouts after the node has lost its leader, until another node has sent the missed changes.
        Also False after the end of the watch."""
        return self._stream.is_current

    @abstractmethod
    async def _next_batch_or_none(self, deadline: float) -> Batch | None:
        """Returns None at the deadline (of `now()`), or when the watch is closed."""

    async def _next_event_or_none(self, timeout_s: float | None) -> Event | None:
        check_timeout(timeout_s)
        deadline = math.inf if timeout_s is None else self._now() + timeout_s
        while not self._unread:
            batch = await self._next_batch_or_none(deadline)
            if batch is None:
                return None
            self._take_in(batch)
        event = self._unread.popleft()
        self.revision = event.item.mod_revision - 1 if self._unread else self._batch_revision
        return event

    async def _next_revisions(self) -> AsyncGenerator[Revision, None]:
        while True:
            while self._unread:
                yield self._take_revision()
            if self._batch_revision > self.revision:
                self.revision = self._batch_revision
            batch = await self._next_batch_or_none(math.inf)
            if batch is None:
                return
            self._take_in(batch)
            if not batch.events:
                yield Revision(batch.revision, ())

    def _take_revision(self) -> Revision:
        """Returns the first revision of `_unread` with all its events. Later revisions stay in
        `_unread`, because the program may stop reading after this one."""
        unread = self._unread
        revision = self.revision = unread[0].item.mod_revision
        events = []
        while unread and unread[0].item.mod_revision == revision:
            events.append(unread.popleft())
        return Revision(revision, tuple(events))

    def _take_in(self, batch: Batch) -> None:
        self._unread.extend(map(_to_event, batch.events))
        self._batch_revision = batch.revision
        if not batch.events:
            self.revision = batch.revision


class Watch(Reader):
    """An iterator over events. Closing the watch ends the iteration, and the end of a `with` block
    closes the watch.

    Reading raises Compacted if changes were compacted before the watch delivered them. Reading
    raises InvalidRequest or PermissionDenied if the node refuses the watch. If the client is
    closed, a waiting reader gets Unavailable, and later calls raise ClientClosed. Only one thread
    can read a watch, but any thread can close it.
    """

    def __init__(self, driver: Driver, stream: WatchState) -> None:
        super().__init__(stream, driver.now)
        self._driver = driver

    @property
    def is_current(self) -> bool:
        with suppress(ClientClosed):
            self._driver.pump()  # no thread may have received the news of the node yet
        return super().is_current

    def get(self, timeout_s: float | None = None) -> Event | None:
        """Returns the next event. Returns None if there is no event within `timeout_s` seconds or
        the watch is closed. If `timeout_s` is None, there is no limit."""
        return run(self._next_event_or_none(timeout_s))

    def revisions(self) -> Iterator[Revision]:
        """Yields the changes of each revision together. Also yields progress notifications, if the
        program requested them."""
        return run_each(self._next_revisions())

    def ask_progress(self) -> None:
        """Requests a progress notification. `revisions` yields it after all events that the node
        has sent before."""
        self._driver.ask_progress(self._stream)

    def close(self) -> None:
        """Ends the watch. Unread events are lost. Closing a watch again has no effect."""
        self._driver.close_stream(self._stream)

    def __del__(self) -> None:
        if not self._stream.is_closed:  # after `for event in client.watch(...): break`
            self._driver.drop_stream(self._stream)

    def __iter__(self) -> "Watch":
        return self

    def __next__(self) -> Event:
        event = self.get()
        if event is None:
            raise StopIteration
        return event

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def _next_batch_or_none(self, deadline: float) -> Batch | None:
        stream = self._stream
        # Closed before this call: raise ClientClosed, because Unavailable would suggest to try
        # again.
        was_closed = self._driver.is_closed
        while not stream.is_closed:
            # Read this before the batch. Another thread may receive events and the error now, and
            # the events come first.
            error = stream.error
            batch = self._driver.take_batch(stream)
            if batch is not None:
                return batch
            if was_closed:
                self._driver.check_open()
            if error is not None:
                raise error.with_traceback(None)
            if not self._driver.wait(stream.has_news, deadline):
                return None
        return None


def open_watch(driver: Driver, stream: WatchState, timeout_s: float) -> Watch:
    """Returns the watch when a node has accepted it. Raises Unavailable if no node accepts it
    within `timeout_s` seconds, or the error of the node if it refuses the watch."""
    stream.known_revision = driver.known_revision
    driver.open_stream(stream)
    is_open = False
    try:
        if not driver.wait(stream.is_ready, driver.now() + timeout_s):
            raise Unavailable(f"no node serves the watch; {stream.trouble}")
        if stream.error is not None and not stream.is_created:
            raise stream.error.with_traceback(None)
        is_open = True
    finally:
        if not is_open:
            driver.close_stream(stream)
    return Watch(driver, stream)


def make_stream(
    key: str | bytes,
    range_end: str | bytes,
    *,
    prefix: bool,
    start_revision: int,
    prev_kv: bool,
    filters: str | Sequence[str],
    progress: bool,
) -> WatchState:
    """Returns the state of a new watch. Raises InvalidRequest if no node would accept the
    arguments."""
    start, end = key_range(key, range_end, prefix=prefix)
    check_number("start_revision", start_revision)
    if not start:
        raise InvalidRequest("key must not be empty; prefix=True watches all keys")
    if end and end != b"\0" and end <= start:
        raise InvalidRequest("range_end must be greater than key, or the range is empty")
    flags = bool(prev_kv) * WatchFlag.PREV_KV | bool(progress) * WatchFlag.PROGRESS
    flags |= WatchFlag.CURRENT
    for name in [filters] if isinstance(filters, str) else filters:
        if name not in FILTERS:
            raise InvalidRequest(f"filters must be of {', '.join(FILTERS)}, not {name!r}")
        flags |= FILTERS[name]
    return WatchState(start, end, start_revision, flags)


def _to_event(event: WatchEvent) -> Event:
    item = KeyValue(*event[0])
    previous = None if event[1] is None else KeyValue(*event[1])
    return Event("put" if item.version else "delete", item, previous)

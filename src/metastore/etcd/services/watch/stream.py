"""One stream of the Watch service: owns its watchers, and orders their responses.

Read this after watcher.py. If the client reads slowly, events are buffered in the watchers.
That uses up the watches' credit on the node, which provides backpressure, and BufferedBytes limits
the memory of all watchers together. Requests get their responses in order. A watch's events come
after its `created` response and never after its `canceled` response. A watch needs no task or timer
of its own.

Three collections can hold a watcher:

* `_queued` holds it from its creation until its `created` response or refusal, even if it is
  canceled meanwhile. While it waits for a node, it delays later responses, but no events.
* `_ready` holds it only while it is ANNOUNCED and has a batch or an error to send. A watcher is
  therefore never in both `_queued` and `_ready`.
* `_suspensions` holds it from the closing of its watch on the node until the end of its turn to
  resume. It can also be in `_queued`, or in `_ready` with the first batch of a turn. It is reopened
  only when it has nothing left to send.

`_end` removes a watcher from `_ready` and `_suspensions`.

A progress request starts when it leaves `_queued`, so it covers all watches requested before it. It
is answered once the announced watchers, including suspended ones, have reached its revision
(progress.py). `_pop_from` adds a batch to `_pieces` before it reports the watcher's new position,
and the progress response joins the same queue, so it never overtakes the events that it covers.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Container, Iterable

from metastore.etcd.calls import ApiError
from metastore.etcd.failures import WatchCompacted
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.watch.messages import (
    DUPLICATE_ID,
    EMPTY_RANGE,
    INVALID_WATCH_ID,
    as_reason,
    error_response,
)
from metastore.etcd.services.watch.progress import ProgressRequests, StreamProgress
from metastore.etcd.services.watch.watcher import (
    BufferedBytes,
    Phase,
    Piece,
    Watcher,
    WatchResources,
    WatchSpec,
)

RESPONSES_MAX = 1024  # a stream accepts no requests while this many responses are queued
# Each stream may hold this much, even while all streams together hold too much.
HELD_BYTES_FREE = 256 << 10

# A response, a watcher whose creation must be reported, or a request for progress.
type _Queued = rpc.WatchResponse | Watcher | StreamProgress


class _Suspensions:
    """The watchers whose watch on the node was closed to save memory.

    They resume in turns, because the events that they have missed need memory again. A turn ends
    when the reader takes the watcher's first batch, or when the watcher is suspended or ends.
    """

    def __init__(self) -> None:
        self.waiting: dict[Watcher, None] = {}  # in the order of their suspension
        self.resuming: Watcher | None = None

    def add(self, watcher: Watcher) -> None:
        self.end_turn(watcher)
        self.waiting[watcher] = None

    def discard(self, watcher: Watcher) -> None:
        self.end_turn(watcher)
        self.waiting.pop(watcher, None)

    def start_turn_or_none(self, ready: Container[Watcher]) -> Watcher | None:
        """Returns the watcher to open now. Skips watchers that still have something to send."""
        if self.resuming is not None:
            return None
        for watcher in self.waiting:
            if watcher not in ready and not watcher.has_updates:
                del self.waiting[watcher]
                self.resuming = watcher
                return watcher
        return None

    def end_turn(self, watcher: Watcher) -> None:
        if self.resuming is watcher:
            self.resuming = None


class WatchStream:
    """A stream for one event loop. The caller must always call `close`, which ends all watches on
    the node."""

    def __init__(self, node_client: NodeClient, shared: WatchResources) -> None:
        self._node_client = node_client
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        # Also contains ended watchers whose ids are still in use.
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0
        self._queued: deque[_Queued] = deque()
        self._pieces: deque[Piece] = deque()  # responses taken from a watcher, but not sent yet
        # Watchers with news, in the order of their turns.
        self._ready: dict[Watcher, None] = {}
        self._suspensions = _Suspensions()
        self._failure: Exception | None = None
        self._updated = asyncio.Event()
        self._capacity = asyncio.Event()
        self._is_reader_waiting = False
        self._held = BufferedBytes(shared.held)
        self._opening_timer: asyncio.TimerHandle | None = None
        self._notification_timer: asyncio.TimerHandle | None = None
        self._progress_requests = ProgressRequests(node_client)
        self._progress = StreamProgress(
            node_client, self._progress_requests, self._announced, self._respond_with_progress
        )

    # Requests

    async def wait_for_capacity(self) -> None:
        """Waits until the stream can accept another request."""
        while len(self._queued) >= RESPONSES_MAX:
            self._capacity.clear()
            await self._capacity.wait()

    def create(self, request: rpc.WatchCreateRequest, denial: str = "") -> None:
        """Handles a WatchCreateRequest. `denial` is the reason if the caller may not watch the
        range."""
        spec = WatchSpec.from_request(request)
        watch_id = request.watch_id or self._free_id()
        denial = denial or (EMPTY_RANGE if spec.is_empty else "")
        denial = denial or (DUPLICATE_ID if watch_id in self._watchers else "")
        if denial:
            self._respond(error_response(self._node_client, denial))
            return
        try:
            watcher = Watcher(self._node_client, watch_id, spec, self._held, self._on_update)
        except ApiError as error:
            self._respond(error_response(self._node_client, as_reason(error)))
            return
        if not request.watch_id:
            self._next_id = watch_id + 1
        self._watchers[watch_id] = watcher
        self._respond(watcher)
        if self._opening_timer is None:
            self._opening_timer = self._loop.call_later(self._shared.opening_s_max, self._give_up)
        if spec.progress_notify and self._notification_timer is None:
            self._notification_timer = self._loop.call_later(
                self._shared.progress_notify_s, self._request_notifications
            )

    def cancel(self, watch_id: int) -> None:
        """Ends a watch. An unknown id is ignored, as in etcd."""
        watcher = self._watchers.pop(watch_id, None)
        if watcher is not None:
            self._end([watcher])
            header = self._node_client.header(self._node_client.revision)
            self._respond(rpc.WatchResponse(header=header, watch_id=watch_id, canceled=True))

    def ask_progress(self) -> None:
        """Requests a progress response, which is sent after all earlier responses."""
        self._respond(self._progress)

    def fail(self, failure: Exception) -> None:
        """Ends the stream with this error, immediately."""
        self._failure = self._failure or failure
        self._updated.set()

    def _free_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        return self._next_id

    def _respond(self, queued: _Queued) -> None:
        self._queued.append(queued)
        self._updated.set()

    # Responses

    async def responses(self) -> AsyncIterator[rpc.WatchResponse]:
        """Yields responses until the stream fails, and then raises the error. An Unavailable error
        of one watch ends the whole stream."""
        while self._failure is None:
            self._updated.clear()
            response = self._next_or_none()
            if self._failure is not None:
                break
            if isinstance(response, rpc.WatchResponse):
                yield response
            elif response is not None:
                async for part in response:
                    yield part
            else:
                self._is_reader_waiting = True
                await self._updated.wait()
                self._is_reader_waiting = False
        raise self._failure

    def _next_or_none(self) -> Piece | None:
        """Returns the rest of the current batch, or else the response to the oldest request, or
        else the events of the next ready watcher."""
        while self._failure is None:
            if self._suspensions.waiting and self._held.bytes <= HELD_BYTES_FREE:
                self._resume()
            if self._pieces:
                return self._pieces.popleft()
            queued = self._next_queued_or_none()
            if queued is not None or not self._ready:
                return queued
            watcher = next(iter(self._ready))
            del self._ready[watcher]
            self._pop_from(watcher)
        return None

    def _next_queued_or_none(self) -> Piece | None:
        while self._queued:
            queued = self._queued[0]
            if isinstance(queued, Watcher) and queued.is_waiting_for_node:
                return None
            self._queued.popleft()
            self._capacity.set()
            if isinstance(queued, Watcher):
                return self._announcement(queued)
            if isinstance(queued, rpc.WatchResponse):
                return queued
            self._progress.ask()
        return self._pieces.popleft() if self._pieces else None

    def _announcement(self, watcher: Watcher) -> rpc.WatchResponse:
        error = watcher.error
        if error is not None and watcher.phase is Phase.OPENING:
            self._refuse(watcher, error)
        if watcher.phase is Phase.REFUSED:
            return error_response(self._node_client, watcher.creation_error)
        watcher.announce()
        if watcher.has_updates:
            self._ready[watcher] = None
        header = self._node_client.header(watcher.created_revision or self._node_client.revision)
        return rpc.WatchResponse(header=header, watch_id=watcher.watch_id, created=True)

    def _pop_from(self, watcher: Watcher) -> None:
        self._suspensions.end_turn(watcher)
        is_node_progress = watcher.is_node_progress_next
        self._pieces += watcher.pop(self._shared.encoder)
        if is_node_progress:
            self._progress_requests.on_node_progress(watcher)
        self._progress.on_moved(watcher, is_node_progress)
        if watcher.error is not None:
            self._end_with_error(watcher, watcher.error)
        elif watcher.has_updates:
            self._ready[watcher] = None  # requeue at the back, so that watchers take turns

    def _end_with_error(self, watcher: Watcher, error: ApiError) -> None:
        """Ends a watch with an error. Its id stays in use until the client cancels the watch, as in
        etcd."""
        last = rpc.WatchResponse(watch_id=watcher.watch_id, canceled=True)
        if isinstance(error, WatchCompacted):
            last.compact_revision = error.compact_revision
            self._node_client.fill_header(last.header, 0)
        else:
            last.cancel_reason = as_reason(error)
            self._node_client.fill_header(last.header, self._node_client.revision)
        self._pieces.append(last)
        self._end([watcher])

    def _respond_with_progress(self, revision: int, count: int) -> None:
        queued = rpc.WatchResponse(
            header=self._node_client.header(revision), watch_id=INVALID_WATCH_ID
        )
        self._pieces.extend([queued] * count)
        self._updated.set()

    # Watchers

    def _announced(self) -> Iterable[Watcher]:
        return (w for w in self._watchers.values() if w.phase is Phase.ANNOUNCED)

    def _on_update(self, watcher: Watcher) -> None:
        if watcher.phase is Phase.ANNOUNCED and watcher.has_updates:
            self._ready[watcher] = None
        elif watcher is self._suspensions.resuming:
            # A node has accepted the reopened watch. Perhaps the watch has missed no events. Then
            # only a progress report lets the next closed watcher continue.
            self._progress_requests.ask([watcher])
        is_slow = not self._is_reader_waiting and self._held.bytes > HELD_BYTES_FREE
        if is_slow and self._shared.held.bytes > self._shared.held_bytes_max:
            self._suspend(watcher)
        # Clear the flag now, so that updates that arrive before the reader wakes up see it as busy.
        self._is_reader_waiting = False
        self._updated.set()

    def _suspend(self, watcher: Watcher) -> None:
        """Closes the watch on the node to save memory. The watcher keeps its position. The watch is
        opened again when the reader has caught up."""
        if not watcher.held_bytes:
            return
        # After a watcher was opened again, its first batch is kept. Otherwise it might never make
        # progress.
        watch = watcher.release(keeps_first=watcher is self._suspensions.resuming)
        if watch is not None:
            self._node_client.close_watches([watch])
        self._progress_requests.on_node_progress(watcher)
        if not watcher.has_updates:
            self._ready.pop(watcher, None)
        self._suspensions.add(watcher)

    def _resume(self) -> None:
        watcher = self._suspensions.start_turn_or_none(self._ready)
        if watcher is None:
            return
        try:
            watcher.open()
        except ApiError as error:
            self.fail(error)
        self._progress.ask_again(watcher)

    def _end(self, watchers: Iterable[Watcher]) -> None:
        watches = []
        for watcher in watchers:
            watches.append(watcher.end())
            self._ready.pop(watcher, None)
            self._suspensions.discard(watcher)
            self._progress_requests.on_node_progress(watcher)
            self._progress.forget(watcher)
        self._node_client.close_watches(watch for watch in watches if watch is not None)

    def _give_up(self) -> None:
        """Refuses watches that no node has accepted in time."""
        self._opening_timer = None
        limit = self._loop.time() - self._shared.opening_s_max
        for watcher in [queued for queued in self._queued if isinstance(queued, Watcher)]:
            watch = watcher.node_watch
            if watch is None or not watcher.is_waiting_for_node:
                continue
            if watcher.asked_at > limit:
                self._opening_timer = self._loop.call_later(watcher.asked_at - limit, self._give_up)
                break
            try:
                self._refuse(watcher, watch.stale_reason)
            except ApiError as error:
                self.fail(error)
                break
        self._updated.set()

    def _refuse(self, watcher: Watcher, error: ApiError) -> None:
        watcher.refuse(as_reason(error))
        self._watchers.pop(watcher.watch_id, None)
        self._end([watcher])

    def _request_notifications(self) -> None:
        """Implements etcd's progress_notify: watches without events since the last check report
        their progress."""
        quiet = []
        for watcher in self._announced():
            if watcher.spec.progress_notify and watcher.end_notification_interval():
                quiet.append(watcher)
        self._progress_requests.ask(quiet)
        self._notification_timer = self._loop.call_later(
            self._shared.progress_notify_s, self._request_notifications
        )

    def close(self) -> None:
        for timer in filter(None, (self._opening_timer, self._notification_timer)):
            timer.cancel()
        self._progress_requests.close()
        self._progress.close()
        self._end(list(self._watchers.values()))
        self._watchers.clear()

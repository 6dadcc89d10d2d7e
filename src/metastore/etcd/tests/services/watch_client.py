"""A node client whose watches return what the test specifies, and a reader that reads on request.

`Reader` controls one stream of the Watch service. Nothing is read from the stream until the test
calls `next`. A slow reader is therefore a test that does not call `next`.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any

from metastore.client.connections.watch_state import EventBatch
from metastore.etcd.calls import ApiError, Caller, Status
from metastore.etcd.failures import TIMED_OUT
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.services.watch.service import WatchStreamService
from metastore.etcd.services.watch.stream import WatchStream
from metastore.etcd.services.watch.watcher import WatchResources
from metastore.transport.protocol.envelope import ReadLevel

TURNS = 50  # of the event loop; enough to process everything that needs no new input


class FakeWatch:
    """Replaces FollowedWatch."""

    def __init__(
        self, key: bytes, range_end: bytes, start: int, flags: int, on_update: Callable[[], None]
    ) -> None:
        self.key, self.range_end, self.start, self.flags = key, range_end, start, flags
        self.waiting: deque[EventBatch] = deque()
        self.is_accepted = self.is_closed = False
        self.accepted_revision = 0
        self.stale_reason: ApiError | None = None
        self._on_update = on_update
        self._error: ApiError | None = None

    @property
    def error(self) -> ApiError | None:
        return None if self.waiting else self._error

    def pop(self) -> EventBatch:
        return self.waiting.popleft()

    # Actions of the node

    def accept(self, revision: int = 10) -> None:
        self.is_accepted, self.accepted_revision = True, revision
        self._notify()

    def put(self, *revisions: int, value: bytes = b"v") -> None:
        """Sends one batch with an event for each revision."""
        events = [((self.key, value, r, r, 1, 0), None) for r in revisions]
        self.send_events(revisions[-1], *events)

    def send_events(self, revision: int, *events: Any) -> None:
        """Sends a batch. Without events, it reports progress."""
        self.waiting.append(EventBatch(revision, events))
        self._notify()

    def fail(self, error: ApiError) -> None:
        self._error = error
        self._notify()

    def _notify(self) -> None:
        if not self.is_closed:
            self._on_update()


class WatchNodeClient:
    """Replaces NodeClient for streams of watches."""

    def __init__(self) -> None:
        self.revision = 10
        self.compact_revision = 0
        self.newest = 10  # the node's revision
        self.access: object | None = None  # any object enables the checks of callers
        self.denials: dict[bytes, ApiError] = {}  # by key
        self.check_gate: asyncio.Event | None = None
        self.watches: list[FakeWatch] = []  # all watches ever opened
        self.closings: list[int] = []  # number of watches closed by each call
        self.reports_asked: list[list[FakeWatch]] = []
        self.checks_count = 0
        self.follow_error: ApiError | None = None
        self.stale_reason = ApiError(Status.UNAVAILABLE, TIMED_OUT)  # if no node accepts a watch

    def header(self, revision: int = 0) -> Any:
        return rpc.ResponseHeader(member_id=7, revision=revision)

    def fill_header(self, header: Any, revision: int) -> None:
        header.CopyFrom(self.header(revision))

    def follow_watch(self, *arguments: Any) -> FakeWatch:
        if self.follow_error is not None:
            raise self.follow_error
        self.watches.append(FakeWatch(*arguments))
        self.watches[-1].stale_reason = self.stale_reason
        return self.watches[-1]

    def ask_progress(self, watches: Iterable[FakeWatch]) -> None:
        self.reports_asked.append(list(watches))

    def close_watches(self, watches: Iterable[FakeWatch]) -> None:
        closed = list(watches)
        for watch in closed:
            watch.is_closed = True
        self.closings.append(len(closed))

    async def check(
        self, _caller: Caller, _need: int, key: bytes, _range_end: bytes, *, level: ReadLevel
    ) -> None:
        assert level == ReadLevel.LOCAL, "the permission check must work without a leader"
        self.checks_count += 1
        if self.check_gate is not None:
            await self.check_gate.wait()
        if key in self.denials:
            raise self.denials[key]

    async def read_own_revision(self) -> None:
        self.revision = max(self.revision, self.newest)


class Reader(AbstractAsyncContextManager):
    """One stream. `node_client` contains its watches."""

    def __init__(self, node_client: WatchNodeClient, resources: WatchResources) -> None:
        self.node_client, self.resources = node_client, resources
        self._requests: asyncio.Queue[Any] = asyncio.Queue()
        self.responses = WatchStreamService(node_client, resources).watch(self._sent(), Caller())
        self._next: asyncio.Task[Any] | None = None

    @property
    def stream(self) -> WatchStream:
        """The stream, after it has begun."""
        return self.responses.ag_frame.f_locals["stream"]

    async def _sent(self) -> AsyncIterator[Any]:
        while (request := await self._requests.get()) is not None:
            if isinstance(request, Exception):
                raise request
            yield request

    def send(self, *requests: Any) -> None:
        for request in requests:
            self._requests.put_nowait(request)

    def create(self, key: bytes = b"k", **options: Any) -> None:
        create = rpc.WatchCreateRequest(key=key, **options)
        self.send(rpc.WatchRequest(create_request=create))

    def cancel(self, watch_id: int) -> None:
        self.send(rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=watch_id)))

    def ask_progress(self, count: int = 1) -> None:
        for _ in range(count):
            request = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())
            self.send(request)

    async def created(self, key: bytes = b"k", **options: Any) -> FakeWatch:
        """Creates a watch. Returns it after the node has accepted it and the client has received
        the confirmation.
        """
        self.create(key, **options)
        await self.quiet()
        self.node_client.watches[-1].accept()
        assert (await self.next()).created
        return self.node_client.watches[-1]

    async def next(self) -> Any:
        """Returns the next response, or raises the error that ended the stream."""
        pending, self._next = self._next or self._ask(), None
        return await pending

    async def quiet(self) -> None:
        """Checks that no response arrives without new input."""
        if self._next is None:
            self._next = self._ask()
        await turns()
        assert not self._next.done(), self._next.result()

    def _ask(self) -> asyncio.Task[Any]:
        async def ask() -> Any:
            return await anext(self.responses)

        return asyncio.ensure_future(ask())

    async def __aexit__(self, *_: object) -> None:
        await self.close()
        assert all(watch.is_closed for watch in self.node_client.watches)

    async def close(self) -> None:
        if self._next is not None:
            self._next.cancel()
            await asyncio.gather(self._next, return_exceptions=True)
        await self.responses.aclose()


async def turns() -> None:
    for _ in range(TURNS):
        await asyncio.sleep(0)

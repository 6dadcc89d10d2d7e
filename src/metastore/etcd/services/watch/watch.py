"""etcd's Watch service: one stream carries many watches.

Read after watch_stream.py, which does most of the work. This module receives the requests of the
stream, and checks the permissions of the caller. Any error ends the whole stream.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.node_client import NodeClient
from metastore.etcd.services.watch.subscription import Shared
from metastore.etcd.services.watch.watch_messages import as_reason
from metastore.etcd.services.watch.watch_stream import WatchStream
from metastore.transport.protocol.auth_ops import Need
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import range_

REQUESTS_MAX = 64  # requests of one stream whose permissions are checked at the same time
# A read of one key, which normally does not exist; the result has the revision.
_NOTHING = range_(b"\0")


class Watch:
    """Implements `etcdserverpb.Watch`, for one event loop. `shared` contains what all streams
    share, with the limits that tests change."""

    def __init__(self, link: NodeClient, *, shared: Shared | None = None) -> None:
        self._link = link
        self._shared = shared or Shared()
        self._streams: set[WatchStream] = set()

    @property
    def streams_count(self) -> int:
        return len(self._streams)

    @property
    def watches_count(self) -> int:
        """The number of watches on all streams, for metrics."""
        return sum(stream.watches_count for stream in self._streams)

    async def watch(self, requests: AsyncIterator[Any], caller: Caller) -> AsyncIterator[Any]:
        """Receives WatchRequests and yields WatchResponses until the caller ends the call. As in
        etcd, the end of the requests does not end the stream. Raises ApiError. Streams that require
        a leader are ended by the server."""
        stream = WatchStream(self._link, self._shared)
        requested: asyncio.Queue[_Request] = asyncio.Queue(REQUESTS_MAX)
        begin = asyncio.get_running_loop().create_task
        tasks = [
            begin(self._take_in(requests, caller, requested, stream)),
            begin(self._carry_out(requested, stream)),
        ]
        self._streams.add(stream)
        try:
            async for response in stream.responses():
                yield response
        finally:
            self._streams.discard(stream)
            stream.close()
            for task in tasks:
                task.cancel()
            while not requested.empty():
                requested.get_nowait().cancel()

    async def _take_in(
        self,
        requests: AsyncIterator[Any],
        caller: Caller,
        requested: "asyncio.Queue[_Request]",
        stream: WatchStream,
    ) -> None:
        try:
            async for message in requests:
                request = _Request(message)
                if request.kind == "create_request" and self._link.access is not None:
                    request.check(self._link, caller)
                try:
                    await requested.put(request)
                except asyncio.CancelledError:
                    request.cancel()
                    raise
        except Exception as error:  # the stream raises every error
            stream.fail(error)

    async def _carry_out(self, requested: "asyncio.Queue[_Request]", stream: WatchStream) -> None:
        """Carries out the requests in the order of their arrival."""
        try:
            while True:
                request = await requested.get()
                await stream.has_room()
                if request.kind == "create_request":
                    stream.create(request.body, await request.denial())
                elif request.kind == "cancel_request":
                    stream.cancel(request.body.watch_id)
                elif request.kind == "progress_request":
                    await self._look_at_revision()
                    stream.ask_progress()
                # Other requests are ignored, as in etcd.
        except Exception as error:
            stream.fail(error)

    async def _look_at_revision(self) -> None:
        """Reads the current revision of the own node. The progress response is then as new as this
        node, also for writes of other clients."""
        with suppress(ApiError):
            await self._link.ask_as_gateway(_NOTHING, level=ReadLevel.LOCAL)


class _Request:
    """A WatchRequest until it has been carried out."""

    def __init__(self, message: Any) -> None:
        self.kind: str | None = message.WhichOneof("request_union")
        self.body: Any = getattr(message, self.kind) if self.kind else None
        self._check: asyncio.Future[None] | None = None

    def check(self, link: NodeClient, caller: Caller) -> None:
        """Starts to check whether the caller may read the range. As in etcd, the own node decides.
        So a watch can start without a leader, and continues when there is one."""
        body = self.body
        key = body.key or b"\0"
        check = link.check(caller, Need.READ, key, body.range_end, level=ReadLevel.LOCAL)
        self._check = asyncio.ensure_future(check)

    async def denial(self) -> str:
        """Returns the reason why the caller may not watch the range, or "" if it may. Raises
        ApiError if no node can check the permission."""
        if self._check is not None:
            try:
                await self._check
            except ApiError as error:
                return as_reason(error)
        return ""

    def cancel(self) -> None:
        if self._check is not None:
            self._check.cancel()

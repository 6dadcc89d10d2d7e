"""A call with a stream of messages, in one direction or in both."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc import heads
from metastore.etcd.grpc.call import NO_MESSAGE, Call
from metastore.etcd.grpc.decoding import decoded
from metastore.etcd.grpc.framing import MessageReader, framed
from metastore.etcd.http2.frames import WINDOW_DEFAULT

MESSAGES_AT_ONCE = 32  # of one stream, before other calls run


class StreamCall(Call):
    __slots__ = ("_arrived", "_flushed", "_is_complete", "_messages", "_method", "_reader")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._method = self._head.method
        self._reader = MessageReader(self._head.encoding)
        self._messages: deque[bytes] = deque()  # not read by the service yet
        self._is_complete = False  # the request
        self._arrived: asyncio.Future[None] | None = None  # done when a message has arrived
        self._flushed: asyncio.Future[None] | None = None  # done when all data has been sent
        if self._method.takes_stream:
            self._start_task(self._serve, self._requests())

    # From the connection

    def receive(self, data: bytes, is_complete: bool) -> None:
        if self._is_over:
            return
        self._is_complete = is_complete
        try:
            messages = self._reader.take(data) if data else ()
            for message in messages:
                self._metrics.received(len(message))
            if self._method.takes_stream:
                self._messages.extend(messages)
                self._wake_reader()
            elif messages and self._task is None:
                self._running.hold(self, len(messages[0]))
                self._start_task(self._serve, decoded(self._method, messages[0]))
            elif is_complete and self._task is None:
                raise ApiError(Status.UNKNOWN, NO_MESSAGE)
            if not self._method.takes_stream and (missing := self._reader.missing_bytes):
                self._running.hold(self, self._reader.expected_bytes)
                self._connection.make_room(self._id, missing)
            elif not self._messages:
                self._make_room_for_next()
        except ApiError as fault:
            self.fail(fault)

    def lacks_request(self) -> bool:
        return self._task is None

    def on_flushed(self) -> None:
        if self._flushed is not None and not self._flushed.done():
            self._flushed.set_result(None)

    # Serving

    async def _serve(self, request: Any) -> None:
        # The generator is closed with the call, so a watch ends as soon as its client disconnects.
        async with aclosing(self._method.handler(request, self._head.caller)) as replies:
            count = 0
            async for reply in replies:
                await self._write(reply.SerializeToString())
                count += 1
                if count % MESSAGES_AT_ONCE == 0:
                    await asyncio.sleep(0)  # one stream must not stop all others
        headers = b"" if self._has_headers else heads.HEADERS
        self._connection.send(self._id, headers=headers, trailers=heads.OK)
        self._end(Status.OK)

    async def _write(self, data: bytes) -> None:
        """Sends one message. Returns when the next message can be sent."""
        self._metrics.sent(len(data))
        headers = b"" if self._has_headers else heads.HEADERS
        self._has_headers = True
        if not self._connection.send(self._id, headers=headers, data=framed(data)):
            self._flushed = asyncio.get_running_loop().create_future()
            await self._flushed
        await self._connection.until_writable()

    async def _requests(self) -> AsyncIterator[Any]:
        """Yields the messages of the client. An invalid message ends the call, even if the service
        reads in another task and ignores the error."""
        count = 0
        while True:
            while self._messages:
                count += 1
                if count % MESSAGES_AT_ONCE == 0:
                    await asyncio.sleep(0)  # one stream must not stop all others
                try:
                    request = decoded(self._method, self._messages.popleft())
                except ApiError as fault:
                    self.fail(fault)
                    raise
                yield request
            if self._is_complete:
                return
            self._make_room_for_next()
            self._arrived = asyncio.get_running_loop().create_future()
            await self._arrived

    def _make_room_for_next(self) -> None:
        """Lets the client send more of a stream. While the service has unread messages, the client
        must wait."""
        if self._method.takes_stream and not self._is_complete:
            size = max(self._reader.missing_bytes, WINDOW_DEFAULT // 2)
            self._connection.make_room(self._id, size)

    def _wake_reader(self) -> None:
        if self._arrived is not None and not self._arrived.done():
            self._arrived.set_result(None)

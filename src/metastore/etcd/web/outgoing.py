"""The response to a call in the format of etcd's JSON gateway: a message, or a stream of lines."""

import asyncio
from typing import Any

from aiohttp import HttpVersion11, WSMsgType, web

from metastore.etcd.calls import ApiError
from metastore.etcd.limits import BODY_FACTOR
from metastore.etcd.metrics import Metrics
from metastore.etcd.web.http_server import (
    HEADERS,
    JSON,
    error_line,
    error_response,
    json_bytes,
    json_response,
    last_line_of,
)
from metastore.etcd.web.json_messages import to_json


class Outgoing:
    """The response to one request."""

    def __init__(self, request: web.BaseRequest, metrics: Metrics, *, is_stream: bool) -> None:
        self._request = request
        self._metrics = metrics
        self._is_stream = is_stream
        self._stream: web.StreamResponse | None = None

    @property
    def is_cut(self) -> bool:
        """Whether the client has closed the connection."""
        transport = self._request.transport
        return transport is None or transport.is_closing()

    def reply(self, message: Any) -> web.StreamResponse:
        """Returns the only message of a call as a response."""
        self._metrics.sent_bytes += message.ByteSize()
        return json_response(to_json(message))

    async def send(self, message: Any) -> None:
        """Sends one message of a stream immediately, because the client may wait for the first one
        before it continues. Waits while the client does not read."""
        self._metrics.sent_bytes += message.ByteSize()
        await self._send_line(json_bytes({"result": to_json(message)}) + b"\n")
        await asyncio.sleep(0)  # yield, so that a busy stream cannot starve the others

    async def finish(self) -> web.StreamResponse:
        """Ends a stream, even if it had no messages."""
        stream = await self._opened_stream()
        await stream.write_eof()
        return stream

    async def refuse(self, error: ApiError, *, is_before_stream: bool) -> web.StreamResponse:
        """Returns the response for a failed call. `is_before_stream` is true if the request was
        rejected before its stream started."""
        if self._stream is not None:
            await self._stream.write(last_line_of(error))
            return await self.finish()
        return error_response(error, of_stream=self._is_stream and not is_before_stream)

    async def _send_line(self, line: bytes) -> None:
        await (await self._opened_stream()).write(line)

    async def _opened_stream(self) -> web.StreamResponse:
        if self._stream is None:
            self._stream = web.StreamResponse(headers={**HEADERS, "Content-Type": JSON})
            # Older versions mark the end by closing the connection.
            if self._request.version >= HttpVersion11:
                self._stream.enable_chunked_encoding()
            await self._stream.prepare(self._request)
        return self._stream


class WebSocket(Outgoing):
    """A stream over a WebSocket, as in etcd. Each message of the client is a part of the body. Each
    line of the response is one message of the server."""

    def __init__(self, request: web.BaseRequest, metrics: Metrics, bytes_max: int) -> None:
        super().__init__(request, metrics, is_stream=True)
        self._socket = web.WebSocketResponse(max_msg_size=BODY_FACTOR * bytes_max, compress=False)

    @property
    def is_valid(self) -> bool:
        """Whether the request opens a WebSocket."""
        return self._request.method == "GET" and self._socket.can_prepare(self._request).ok

    async def read(self) -> bytes:
        """Returns the next message of the client, or b"" after the last one."""
        await self._open()
        message = await self._socket.receive()
        if message.type not in (WSMsgType.TEXT, WSMsgType.BINARY):
            return b""
        data: bytes = message.data.encode() if isinstance(message.data, str) else message.data
        return data + b"\n"

    async def finish(self) -> web.StreamResponse:
        await self._socket.close()
        return self._socket

    async def refuse(self, error: ApiError, *, is_before_stream: bool) -> web.StreamResponse:
        await self._open()
        await self._send_line(error_line(error) if is_before_stream else last_line_of(error))
        return await self.finish()

    @property
    def is_cut(self) -> bool:
        return self._socket.closed or super().is_cut

    async def _open(self) -> None:
        if not self._socket.prepared:
            await self._socket.prepare(self._request)

    async def _send_line(self, line: bytes) -> None:
        await self._socket.send_str(line.decode().removesuffix("\n"))

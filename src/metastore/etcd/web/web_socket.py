"""Serves a stream of requests, such as a watch, over a WebSocket, as etcd does.

Used by calls.py. Each message of the client is a part of the body. Each line of the response is one
message of the server.
"""

import asyncio
from typing import Any

from aiohttp import WSMsgType, web

from metastore.etcd.calls import ApiError
from metastore.etcd.metrics import Metrics
from metastore.etcd.web.answers import last_line_of, line_of, refusal_line
from metastore.etcd.web.json_messages import to_json
from metastore.etcd.web.limits import BODY_BYTES_MAX
from metastore.etcd.web.outgoing import Outgoing


class WebSocket(Outgoing):
    """The responses of one call, and the source of its requests."""

    def __init__(self, request: web.BaseRequest, metrics: Metrics) -> None:
        super().__init__(request, metrics, is_stream=True)
        self._socket = web.WebSocketResponse(max_msg_size=BODY_BYTES_MAX, compress=False)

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

    async def send(self, message: Any) -> None:
        self._metrics.sent(message.ByteSize())
        await self._send_line(line_of(to_json(message)))
        await asyncio.sleep(0)  # a service with many messages at hand must not stop all others

    async def finish(self) -> web.StreamResponse:
        await self._socket.close()
        return self._socket

    async def refuse(self, error: ApiError, *, is_answered_once: bool) -> web.StreamResponse:
        await self._open()
        await self._send_line(refusal_line(error) if is_answered_once else last_line_of(error))
        return await self.finish()

    @property
    def is_cut(self) -> bool:
        return self._socket.closed or super().is_cut

    async def _open(self) -> None:
        if not self._socket.prepared:
            await self._socket.prepare(self._request)

    async def _send_line(self, line: bytes) -> None:
        await self._socket.send_str(line.decode().removesuffix("\n"))

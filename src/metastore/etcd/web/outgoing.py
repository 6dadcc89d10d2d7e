"""Sends the response of one call: a single message, or a stream of lines.

Used by calls.py.
"""

import asyncio
from typing import Any

from aiohttp import HttpVersion11, web

from metastore.etcd.calls import ApiError
from metastore.etcd.metrics import Metrics
from metastore.etcd.web.answers import (
    HEADERS,
    JSON,
    answer,
    last_line_of,
    line_of,
    refusal,
    refusal_of_stream,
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
        self._metrics.sent(message.ByteSize())
        return answer(to_json(message))

    async def send(self, message: Any) -> None:
        """Sends one message of a stream immediately, because the client may wait for the first one
        before it continues. Waits while the client does not read."""
        self._metrics.sent(message.ByteSize())
        stream = await self._opened_stream()
        await stream.write(line_of(to_json(message)))
        await asyncio.sleep(0)  # a service with many messages at hand must not stop all others

    async def finish(self) -> web.StreamResponse:
        """Ends a stream, even if it had no messages."""
        stream = await self._opened_stream()
        await stream.write_eof()
        return stream

    async def refuse(self, error: ApiError, *, is_answered_once: bool) -> web.StreamResponse:
        """Returns the response for a call that failed. `is_answered_once` is true if the request
        was refused before its stream could begin."""
        if self._stream is not None:
            await self._stream.write(last_line_of(error))
            return await self.finish()
        if self._is_stream and not is_answered_once:
            return refusal_of_stream(error)
        return refusal(error)

    async def _opened_stream(self) -> web.StreamResponse:
        if self._stream is None:
            self._stream = web.StreamResponse(headers={**HEADERS, "Content-Type": JSON})
            # Older versions mark the end by closing the connection.
            if self._request.version >= HttpVersion11:
                self._stream.enable_chunked_encoding()
            await self._stream.prepare(self._request)
        return self._stream

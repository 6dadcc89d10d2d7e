"""Reads the timeout and the messages of a request, consuming no more of the body than necessary."""

import asyncio
import codecs
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any

from aiohttp import web
from aiohttp.web_protocol import RequestPayloadError

from metastore.etcd import limits
from metastore.etcd.calls import ApiError, Method, Status
from metastore.etcd.grpc.call import UNFINISHED
from metastore.etcd.grpc.framing import too_large
from metastore.etcd.grpc.heads import timeout_of
from metastore.etcd.metrics import Metrics
from metastore.etcd.web.json_messages import (
    JsonInvalid,
    JsonStream,
    first_value,
    to_message,
)

_NO_MORE = object()

_log = logging.getLogger("metastore.etcd.web")


class BadRequest(ApiError):
    """Raised for an invalid request, before its call starts."""


class Incoming:
    """The messages of one request."""

    def __init__(
        self,
        method: Method,
        request: web.BaseRequest,
        metrics: Metrics,
        reserve: Callable[[int], None],
        bytes_max: int,
        read: Callable[[], Awaitable[bytes]] | None = None,
    ) -> None:
        """`reserve` is called with the size of the body that is in memory. `reserve` raises
        ApiError if this is too much. `bytes_max` limits a decoded message. With `read`, a stream of
        messages comes from there, not from the body."""
        self._bytes_max = bytes_max
        self._read = read
        self._method = method
        self._reserve = reserve
        self._request = request
        self._metrics = metrics

    async def message(self) -> Any:
        """Returns the only message of the body. Raises BadRequest."""
        try:
            return self._decoded(await _read_json(self._request, self._reserve, self._bytes_max))
        except JsonInvalid as error:
            raise BadRequest(Status.INVALID_ARGUMENT, str(error)) from None

    async def messages(self) -> AsyncIterator[Any]:
        """Waits for the first message of the body, and returns an iterator of all messages. The
        client may keep the body open as long as it likes. Raises BadRequest."""
        values = self._values()
        try:
            first = await anext(values, _NO_MORE)
            first_messages = [] if first is _NO_MORE else [self._decoded(first)]
        except (JsonInvalid, RequestPayloadError) as error:
            # etcd gives this error no code of its own.
            raise BadRequest(Status.UNKNOWN, str(error)) from None
        return self._all(first_messages, values)

    async def _all(self, first: list[Any], values: AsyncIterator[Any]) -> AsyncIterator[Any]:
        for message in first:
            yield message
        try:
            async for value in values:
                yield self._decoded(value)
        except (JsonInvalid, RequestPayloadError) as error:
            # As in etcd, the call continues as if the client had sent its last message.
            _log.debug("request stream closed early", extra={"reason": str(error)})

    async def _values(self) -> AsyncIterator[Any]:
        stream = JsonStream()
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        deadline = None  # set only while a message is partly received
        while piece := await _next_piece(self._request, deadline, self._read):
            for value in stream.add(decoder.decode(piece)):
                deadline = None
                yield value
            if stream.size and deadline is None:
                deadline = _deadline()
            if stream.size > limits.BODY_FACTOR * self._bytes_max:
                raise _too_large(stream.size, self._bytes_max)
            self._reserve(stream.size)
        stream.finish()

    def _decoded(self, value: Any) -> Any:
        message = to_message(self._method.request_class, value)
        size = message.ByteSize()
        if size > self._bytes_max:
            raise _too_large(size, self._bytes_max)
        self._metrics.received_bytes += size
        return message


async def _read_json(
    request: web.BaseRequest, reserve: Callable[[int], None], bytes_max: int
) -> Any:
    """Returns the first JSON value of the body, or None if the body is empty. `reserve` and
    `bytes_max` are described in Incoming. Raises BadRequest."""
    if (request.content_length or 0) > limits.BODY_FACTOR * bytes_max:
        raise _too_large(request.content_length or 0, bytes_max)
    pieces, size, deadline = [], 0, _deadline()
    try:
        while piece := await _next_piece(request, deadline):
            size += len(piece)
            if size > limits.BODY_FACTOR * bytes_max:
                raise _too_large(size, bytes_max)
            reserve(size)
            pieces.append(piece)
        # Replace invalid UTF-8, as Go's JSON decoder does.
        return first_value(b"".join(pieces).decode(errors="replace"))
    except (JsonInvalid, RequestPayloadError) as error:
        raise BadRequest(Status.INVALID_ARGUMENT, str(error)) from None


def _deadline() -> float:
    return asyncio.get_running_loop().time() + limits.MESSAGE_S


async def _next_piece(
    request: web.BaseRequest,
    deadline: float | None,
    read: Callable[[], Awaitable[bytes]] | None = None,
) -> bytes:
    """Returns more of the body, or b"" at its end. Raises BadRequest at `deadline`."""
    # The whole body has arrived, so the read cannot block and needs no timer.
    if read is None and request.content.is_eof():
        return await request.content.readany()
    try:
        async with asyncio.timeout_at(deadline):
            return await (read or request.content.readany)()
    except TimeoutError:
        raise BadRequest(Status.DEADLINE_EXCEEDED, UNFINISHED) from None


def _too_large(size: int, bytes_max: int) -> BadRequest:
    """Returns the error for a message that is too large. `size` is the size of the message, or of
    the body if the body was not read to the end of a message."""
    return BadRequest(Status.RESOURCE_EXHAUSTED, too_large(size, bytes_max).message)


def timeout_s_of(headers: Mapping[str, str]) -> float | None:
    """Returns the time limit in seconds, or None if there is no limit. Raises ApiError if the
    header is not a valid time."""
    text = headers.get("Grpc-Timeout", "")
    try:
        return (timeout_of(text.encode(errors="replace")) or None) if text else None
    except ApiError:
        raise ApiError(Status.INVALID_ARGUMENT, f"invalid grpc-timeout: {text}") from None

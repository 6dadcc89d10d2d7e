"""Assembles a request's header fields from its frames, and validates them (RFC 9113, 8)."""

import re
from collections.abc import Callable, Sequence
from typing import Generic, NamedTuple, TypeVar

from metastore.etcd.http2.fields import Field, FieldsInvalid, HpackDecoder
from metastore.etcd.http2.frames import ConnectionFailed, Http2Error

_PSEUDO = (b":method", b":scheme", b":path", b":authority")
_REQUIRED = _PSEUDO[:3]
_NAME = re.compile(rb"[a-z0-9!#$%&'*+.^_`|~-]+")
# Fields that control a connection of HTTP/1.1. HTTP/2 forbids them.
FORBIDDEN_FIELDS = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)

REQUESTS_KEPT = 64
KEPT_BLOCK_BYTES_MAX = 1024

T = TypeVar("T")


class RequestMalformed(ValueError):
    """The request is malformed. Its stream is reset, and the connection stays open."""


class RequestHead(NamedTuple):
    """`fields` are the fields whose names do not begin with a colon, in their order."""

    method: bytes
    path: bytes
    fields: Sequence[Field]
    authority: bytes = b""


def read_request(fields: Sequence[Field]) -> RequestHead:
    """Separates the pseudo-header fields from the others. Raises RequestMalformed."""
    pseudo: dict[bytes, bytes] = {}
    others: list[Field] = []
    for name, value in fields:
        if b"\0" in value or b"\n" in value or b"\r" in value:
            raise RequestMalformed(f"the value of {name!r} contains a line break or a null byte")
        if name[:1] == b":":
            if others or name in pseudo or name not in _PSEUDO:
                raise RequestMalformed(f"the field {name!r} is unknown, repeated or out of order")
            pseudo[name] = value
            continue
        if not _NAME.fullmatch(name):
            raise RequestMalformed(f"{name!r} is not a valid field name")
        if name in FORBIDDEN_FIELDS or (name == b"te" and value != b"trailers"):
            raise RequestMalformed(f"the field {name!r} is not allowed in HTTP/2")
        others.append((name, value))
    if missing := [name for name in _REQUIRED if not pseudo.get(name)]:
        raise RequestMalformed(f"the field {missing[0]!r} is missing")
    return RequestHead(
        pseudo[b":method"], pseudo[b":path"], tuple(others), pseudo.get(b":authority", b"")
    )


class Blocks(Generic[T]):
    """The header blocks of one connection. Clients repeat the same few blocks, so decoded requests
    are cached. See ServerConnection for the parameters."""

    def __init__(self, read_request: Callable[[Sequence[Field]], T], fields_bytes_max: int) -> None:
        self._read_request = read_request
        self._fields_bytes_max = fields_bytes_max
        self._decoder = HpackDecoder()
        self._requests: dict[bytes, T] = {}
        self._requests_as_of = 0  # changes of the decoder's table
        self._parts: list[bytes] = []
        self._bytes = 0
        self._flags = 0
        self.open_stream = 0  # the stream of an incomplete block, or 0

    def begin(self, stream_id: int, flags: int, part: bytes) -> None:
        """Starts a block that continues in other frames."""
        self.open_stream, self._flags = stream_id, flags
        self._parts, self._bytes = [part], len(part)

    def go_on(self, part: bytes) -> None:
        """Adds the next part of the block. Raises ConnectionFailed if the block is too large."""
        self._parts.append(part)
        self._bytes += len(part)
        if self._bytes > 2 * self._fields_bytes_max:
            raise ConnectionFailed(Http2Error.ENHANCE_YOUR_CALM, "header fields are too large")

    def complete(self) -> tuple[int, bytes]:
        """Returns the flags of the first frame and the whole block."""
        block, self._parts, self.open_stream = b"".join(self._parts), [], 0
        return self._flags, block

    def request_or_none(self, block: bytes) -> T | None:
        """Returns None if the fields are too large. Raises RequestMalformed, ConnectionFailed."""
        decoder = self._decoder
        if self._requests_as_of == decoder.changes_count:
            request = self._requests.get(block)
            if request is not None:
                return request
        changes_count = decoder.changes_count
        fields = self.read(block)
        if fields is None:
            return None
        request = self._read_request(fields)
        if changes_count == decoder.changes_count and len(block) <= KEPT_BLOCK_BYTES_MAX:
            if self._requests_as_of != changes_count or len(self._requests) >= REQUESTS_KEPT:
                self._requests.clear()
                self._requests_as_of = changes_count
            self._requests[block] = request
        return request

    def read(self, block: bytes) -> Sequence[Field] | None:
        """Decodes a block. Every block must be decoded, because later blocks can refer to it.
        Returns None if the fields are too large. Raises ConnectionFailed."""
        try:
            return self._decoder.read(block, self._fields_bytes_max)
        except FieldsInvalid as error:
            raise ConnectionFailed(Http2Error.COMPRESSION_ERROR, str(error)) from None

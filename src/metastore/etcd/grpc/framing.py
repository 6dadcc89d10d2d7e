"""gRPC message framing: a compression flag, the length, and the message.

Messages are never decompressed beyond the size limit. A malformed message gets the same status code
as in etcd.
"""

import struct
import zlib
from collections.abc import Sequence
from typing import Any

from google.protobuf.message import DecodeError

from metastore.etcd.calls import ApiError, Method, Status

IDENTITY = b"identity"
# The window bits for zlib. "deflate" of gRPC is the zlib format, with a header.
_FORMATS = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
ENCODINGS = (IDENTITY, *_FORMATS)
# The messages of a client's stream are decompressed on arrival, and no shared limit counts them. By
# this factor, a full window of 64 KiB grows to the size of one large message.
STREAM_EXPANSION_MAX = 32

_PREFIX = struct.Struct(">BI")
_PREFIX_BYTES = _PREFIX.size

INVALID = "proto: cannot parse invalid wire-format data"
# etcd uses different texts for unary calls and for streams.
OF_UNARY = "grpc: error unmarshalling request: "
OF_STREAM = "grpc: failed to unmarshal the received message "


def framed(message: bytes) -> bytes:
    return _PREFIX.pack(0, len(message)) + message


def whole_message_or_none(data: bytes) -> bytes | None:
    """Returns the message if `data` is exactly one uncompressed message. This is the usual case."""
    if len(data) < _PREFIX_BYTES:
        return None
    flag, size = _PREFIX.unpack_from(data)
    is_whole = flag == 0 and size == len(data) - _PREFIX_BYTES
    return data[_PREFIX_BYTES:] if is_whole else None


class MessageReader:
    """Reads the messages of one request. `encoding` is the format of compressed messages."""

    __slots__ = ("_bytes_max", "_encoding", "_is_stream", "_needed", "_parts", "_size")

    def __init__(self, encoding: bytes, bytes_max: int, *, is_stream: bool = False) -> None:
        self._bytes_max = bytes_max
        self._is_stream = is_stream
        self._encoding = encoding
        self._parts: list[bytes] = []  # the chunks of a partly received message
        self._size = 0
        self._needed = 0

    @property
    def buffered_bytes(self) -> int:
        """The bytes that have arrived of the incomplete message, or 0 if there is none."""
        return self._size if self._parts else 0

    @property
    def missing_bytes(self) -> int:
        return self._needed - self._size if self._parts else 0

    def feed(self, data: bytes) -> Sequence[bytes]:
        """Adds bytes and returns the messages that are complete now. Raises ApiError."""
        if self._parts:
            self._parts.append(data)
            self._size += len(data)
            if self._size < self._needed:
                return ()
            data = b"".join(self._parts)
            self._parts = []
        messages = []
        offset, end, needed = 0, len(data), _PREFIX_BYTES
        while end - offset >= _PREFIX_BYTES:
            flag, size = _PREFIX.unpack_from(data, offset)
            if size > self._bytes_max:
                raise too_large(size, self._bytes_max)
            needed = _PREFIX_BYTES + size
            if offset + needed > end:
                break
            message = data[offset + _PREFIX_BYTES : offset + needed]
            messages.append(self._unpacked(message) if flag else message)
            offset += needed
            needed = _PREFIX_BYTES
        if offset < end:
            self._parts, self._size, self._needed = [data[offset:]], end - offset, needed
        return messages

    def _unpacked(self, message: bytes) -> bytes:
        bits = _FORMATS.get(self._encoding)
        if bits is None:
            text = "grpc: compressed flag set with identity or empty encoding"
            raise ApiError(Status.INTERNAL, text)
        bytes_max = self._bytes_max
        if self._is_stream:
            bytes_max = min(bytes_max, STREAM_EXPANSION_MAX * len(message))
        unpacking = zlib.decompressobj(bits)
        try:
            found = unpacking.decompress(message, bytes_max + 1)
        except zlib.error as error:
            text = f"grpc: failed to decompress the received message: {error}"
            raise ApiError(Status.INTERNAL, text) from None
        if len(found) > bytes_max:
            raise too_large(len(found), bytes_max, "after decompression ")
        return found


def too_large(size: int, bytes_max: int, stage: str = "") -> ApiError:
    text = f"grpc: received message {stage}larger than max ({size} vs. {bytes_max})"
    return ApiError(Status.RESOURCE_EXHAUSTED, text)


def decoded(method: Method, data: bytes, bytes_max: int) -> Any:
    """Returns the decoded request. Raises ApiError with RESOURCE_EXHAUSTED if the message is too
    large, and with INTERNAL if the message is malformed."""
    if len(data) > bytes_max:
        raise too_large(len(data), bytes_max)
    try:
        return method.request_class.FromString(data)
    except DecodeError:
        prefix = OF_STREAM if method.is_stream else OF_UNARY
        raise ApiError(Status.INTERNAL, prefix + INVALID) from None

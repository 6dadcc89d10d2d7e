"""Length-prefixed messages of gRPC: a flag for compression, the length, and the message.

Decompresses messages, but never beyond the size limit of a message.
"""

import struct
import zlib
from collections.abc import Sequence

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.grpc.limits import MESSAGE_BYTES_MAX

IDENTITY = b"identity"
# The window bits for zlib. "deflate" of gRPC is the zlib format, with a header.
_FORMATS = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
ENCODINGS = (IDENTITY, *_FORMATS)

_PREFIX = struct.Struct(">BI")
_PREFIX_BYTES = _PREFIX.size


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

    __slots__ = ("_encoding", "_needed", "_parts", "_size")

    def __init__(self, encoding: bytes) -> None:
        self._encoding = encoding
        self._parts: list[bytes] = []  # of an incomplete message
        self._size = 0
        self._needed = 0

    @property
    def expected_bytes(self) -> int:
        """The size of the incomplete message with its prefix, or 0 if there is none."""
        return self._needed if self._parts else 0

    @property
    def missing_bytes(self) -> int:
        return self._needed - self._size if self._parts else 0

    def take(self, data: bytes) -> Sequence[bytes]:
        """Adds bytes and returns the messages that are complete now. Raises ApiError."""
        if self._parts:
            self._parts.append(data)
            self._size += len(data)
            if self._size < self._needed:
                return ()
            data = b"".join(self._parts)
            self._parts = []
        messages = []
        place, end, needed = 0, len(data), _PREFIX_BYTES
        while end - place >= _PREFIX_BYTES:
            flag, size = _PREFIX.unpack_from(data, place)
            if size > MESSAGE_BYTES_MAX:
                raise _too_large("", size)
            needed = _PREFIX_BYTES + size
            if place + needed > end:
                break
            message = data[place + _PREFIX_BYTES : place + needed]
            messages.append(self._unpacked(message) if flag else message)
            place += needed
            needed = _PREFIX_BYTES
        if place < end:
            self._parts, self._size, self._needed = [data[place:]], end - place, needed
        return messages

    def _unpacked(self, message: bytes) -> bytes:
        bits = _FORMATS.get(self._encoding)
        if bits is None:
            text = "grpc: compressed flag set with identity or empty encoding"
            raise ApiError(Status.INTERNAL, text)
        unpacking = zlib.decompressobj(bits)
        try:
            found = unpacking.decompress(message, MESSAGE_BYTES_MAX + 1)
        except zlib.error as error:
            text = f"grpc: failed to decompress the received message: {error}"
            raise ApiError(Status.INTERNAL, text) from None
        if len(found) > MESSAGE_BYTES_MAX:
            raise _too_large("after decompression ", len(found))
        return found


def _too_large(stage: str, size: int) -> ApiError:
    text = f"grpc: received message {stage}larger than max ({size} vs. {MESSAGE_BYTES_MAX})"
    return ApiError(Status.RESOURCE_EXHAUSTED, text)

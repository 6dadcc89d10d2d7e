"""Decodes requests, and describes malformed ones with the error texts of etcd.

The texts are those of etcd's generated decoders, as far as clients can distinguish errors by them.
"""

from typing import Any

from google.protobuf.message import DecodeError

from metastore.etcd.calls import ApiError, Method, Status
from metastore.etcd.grpc.limits import MESSAGE_BYTES_MAX

TRUNCATED = "unexpected EOF"
INVALID = "proto: cannot parse invalid wire-format data"
# etcd uses different texts for unary calls and for streams.
OF_UNARY = "grpc: error unmarshalling request: "
OF_STREAM = "grpc: failed to unmarshal the received message "

_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_FIXED_BYTES = {_FIXED64: 8, _FIXED32: 4}
_VARINT_BYTES_MAX = 10


def decoded(method: Method, data: bytes) -> Any:
    """Returns the decoded request. Raises ApiError with RESOURCE_EXHAUSTED if the message is too
    large, and with INTERNAL if the message is malformed."""
    if len(data) > MESSAGE_BYTES_MAX:
        raise ApiError(
            Status.RESOURCE_EXHAUSTED,
            f"grpc: received message larger than max ({len(data)} vs. {MESSAGE_BYTES_MAX})",
        )
    try:
        return method.request_class.FromString(data)
    except DecodeError:
        prefix = OF_STREAM if method.is_stream else OF_UNARY
        reason = _reason(data, method.request_class.DESCRIPTOR.name)
        raise ApiError(Status.INTERNAL, prefix + reason) from None


class _Malformed(Exception):
    pass


def _reason(data: bytes, name: str) -> str:
    """Returns the error in the outermost message, or INVALID if the error is in an inner
    message."""
    position = 0
    try:
        while position < len(data):
            tag, position = _varint(data, position)
            field, wire_type = tag >> 3, tag & 7
            if field == 0:
                return f"proto: {name}: illegal tag 0 (wire type {wire_type})"
            if wire_type == _VARINT:
                _, position = _varint(data, position)
            elif wire_type == _BYTES:
                length, position = _varint(data, position)
                position += length
            elif wire_type in _FIXED_BYTES:
                position += _FIXED_BYTES[wire_type]
            else:
                return f"proto: illegal wireType {wire_type}"
    except _Malformed as error:
        return str(error)
    return TRUNCATED if position > len(data) else INVALID


def _varint(data: bytes, position: int) -> tuple[int, int]:
    """Returns (value, position of the next byte). Raises _Malformed."""
    value = 0
    for count in range(_VARINT_BYTES_MAX):
        if position + count >= len(data):
            raise _Malformed(TRUNCATED)
        byte = data[position + count]
        value |= (byte & 0x7F) << (7 * count)
        if byte < 0x80:
            return value, position + count + 1
    raise _Malformed("proto: integer overflow")

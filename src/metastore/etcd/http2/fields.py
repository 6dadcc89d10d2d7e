"""HPACK (RFC 7541): decodes header fields with the dynamic table, and encodes them without it.

The library `hpack` is not used, because it needs 46 to 58 microseconds for the fields of a gRPC
call. This module needs 8 to 12.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from metastore.etcd.http2.huffman import HuffmanInvalid
from metastore.etcd.http2.huffman import decode as decode_huffman

Field: TypeAlias = tuple[bytes, bytes]
"""(name, value)"""

TABLE_BYTES_DEFAULT = 4096
EMPTY_TABLE = b"\x20"  # begins a block whose encoder sets the size of the table to 0
FIELD_OVERHEAD_BYTES = 32  # of each field, in the sizes of tables and of lists
_INTEGER_MAX = (1 << 31) - 1

_STATIC: Sequence[Field] = (
    (b":authority", b""),
    (b":method", b"GET"),
    (b":method", b"POST"),
    (b":path", b"/"),
    (b":path", b"/index.html"),
    (b":scheme", b"http"),
    (b":scheme", b"https"),
    *((b":status", status) for status in b"200 204 206 304 400 404 500".split()),
    (b"accept-charset", b""),
    (b"accept-encoding", b"gzip, deflate"),
    *(
        (name, b"")
        for name in (
            b"accept-language accept-ranges accept access-control-allow-origin age allow "
            b"authorization cache-control content-disposition content-encoding content-language "
            b"content-length content-location content-range content-type cookie date etag expect "
            b"expires from host if-match if-modified-since if-none-match if-range "
            b"if-unmodified-since last-modified link location max-forwards proxy-authenticate "
            b"proxy-authorization range referer refresh retry-after server set-cookie "
            b"strict-transport-security transfer-encoding user-agent vary via www-authenticate"
        ).split()
    ),
)
_STATIC_COUNT = len(_STATIC)


class FieldsInvalid(ValueError):
    """A header block cannot be decoded, so the two sides' dynamic tables may be out of sync."""


class HpackDecoder:
    """Decodes the blocks of one connection, in the order in which they were sent."""

    __slots__ = ("_table", "_table_bytes", "_table_bytes_max", "changes_count")

    def __init__(self) -> None:
        self._table: deque[Field] = deque()  # the newest first
        self._table_bytes = 0
        self._table_bytes_max = TABLE_BYTES_DEFAULT
        # Changes of the table. Equal blocks contain the same fields while the count is the same.
        self.changes_count = 0

    def read(self, block: bytes, fields_bytes_max: int) -> list[Field] | None:
        """Returns the fields, or None if they are larger than `fields_bytes_max`. Updates the
        dynamic table in both cases. Raises FieldsInvalid."""
        fields: list[Field] = []
        offset, left, end = 0, fields_bytes_max, len(block)
        while offset < end:
            first = block[offset]
            if first & 0x80:
                index, offset = _integer(block, offset, 0x7F)
                field = self._at(index)
            elif first & 0xE0 == 0x20:
                if fields:
                    raise FieldsInvalid("dynamic table size update after a header field")
                size, offset = _integer(block, offset, 0x1F)
                self._resize(size)
                continue
            else:
                is_kept = first & 0x40
                index, offset = _integer(block, offset, 0x3F if is_kept else 0x0F)
                if index:
                    name = self._at(index)[0]
                else:
                    name, offset = _string(block, offset)
                value, offset = _string(block, offset)
                field = (name, value)
                if is_kept:
                    self._keep(field)
            left -= len(field[0]) + len(field[1]) + FIELD_OVERHEAD_BYTES
            fields.append(field)
        return fields if left >= 0 else None

    def _at(self, index: int) -> Field:
        if 0 < index <= _STATIC_COUNT:
            return _STATIC[index - 1]
        if _STATIC_COUNT < index <= _STATIC_COUNT + len(self._table):
            return self._table[index - _STATIC_COUNT - 1]
        raise FieldsInvalid(f"invalid table index {index}")

    def _keep(self, field: Field) -> None:
        self.changes_count += 1
        self._table.appendleft(field)
        self._table_bytes += len(field[0]) + len(field[1]) + FIELD_OVERHEAD_BYTES
        self._evict()

    def _resize(self, size: int) -> None:
        if size > TABLE_BYTES_DEFAULT:
            raise FieldsInvalid(f"table size {size} exceeds the limit")
        self.changes_count += 1
        self._table_bytes_max = size
        self._evict()

    def _evict(self) -> None:
        while self._table_bytes > self._table_bytes_max:
            name, value = self._table.pop()
            self._table_bytes -= len(name) + len(value) + FIELD_OVERHEAD_BYTES


def _integer(block: bytes, offset: int, mask: int) -> tuple[int, int]:
    """Returns the integer and the offset after it. `mask` selects its bits in the first byte."""
    value = block[offset] & mask
    offset += 1
    if value < mask:
        return value, offset
    shift = 0
    while offset < len(block) and value <= _INTEGER_MAX:
        byte = block[offset]
        offset += 1
        value += (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, offset
    raise FieldsInvalid("integer is truncated or too large")


def _string(block: bytes, offset: int) -> tuple[bytes, int]:
    if offset >= len(block):
        raise FieldsInvalid("missing string")
    is_huffman = block[offset] & 0x80
    size, offset = _integer(block, offset, 0x7F)
    end = offset + size
    if end > len(block):
        raise FieldsInvalid("truncated string")
    if not is_huffman:
        return block[offset:end], end
    try:
        return decode_huffman(block[offset:end]), end
    except HuffmanInvalid as error:
        raise FieldsInvalid(str(error)) from None


# Encoded fields never enter the dynamic table of the client. So a block is the same on every
# connection and can be encoded once.


def write_fields(fields: Iterable[Field]) -> bytes:
    """Encodes the fields into a block that can be sent on any connection."""
    parts = []
    for field in fields:
        if field in _STATIC_INDEXES:
            parts.append(bytes((0x80 | _STATIC_INDEXES[field],)))
        else:
            name, value = field
            parts += (b"\0", _write_size(len(name)), name, _write_size(len(value)), value)
    return b"".join(parts)


_STATIC_INDEXES = {field: index for index, field in enumerate(_STATIC, 1) if field[1]}


def _write_size(size: int) -> bytes:
    if size < 0x7F:
        return bytes((size,))
    written = bytearray((0x7F,))
    size -= 0x7F
    while size >= 0x80:
        written.append(size & 0x7F | 0x80)
        size >>= 7
    written.append(size)
    return bytes(written)

"""Detects damage that makes RocksDB's write-ahead log seem to end too early.

RocksDB's recovery treats two kinds of damage as the end of the log: a record length beyond the end
of the file, and a header of zeros. Recovery then silently discards the rest of the log. Nothing
follows a true end. A valid record after an apparent end therefore means that an earlier record was
damaged. Up to an apparent end, this module reads only the headers of records. The contents are
checked only after such an end.
"""

import struct
from collections.abc import Iterator
from pathlib import Path

BLOCK_BYTES = 32 << 10  # RocksDB's WAL block size; records are split at block boundaries

_HEADER = struct.Struct("<IHB")  # (masked CRC32C of kind and payload, length, kind)
_FRAGMENT_KINDS = range(1, 5)  # RocksDB's record types: full, first, middle, last
_POLYNOMIAL = 0x82F63B78
_CRC_MASK = 0xA282EAD8


def find_lost_record_or_none(path: Path) -> tuple[int, int] | None:
    """Returns (apparent end of the log, start of the valid record after it), in bytes from the
    start of the file. Returns None if the log has a true end. Raises OSError if the file cannot be
    read."""
    end: int | None = None
    for start, block in _blocks(path):
        if end is None:
            position = _end_of_records(block)
            if position is None:
                continue
            end = start + position
            found = _find_record_or_none(block, range(position + 1, len(block)))
        else:
            found = _find_record_or_none(block, range(1))
        if found is not None:
            return end, start + found
    return None


def _blocks(path: Path) -> Iterator[tuple[int, bytes]]:
    with path.open("rb") as file:
        start = 0
        while block := file.read(BLOCK_BYTES):
            yield start, block
            start += len(block)


def _end_of_records(block: bytes) -> int | None:
    """Returns the position in the block at which the sequence of records ends. Returns None if the
    records continue to the end of the block."""
    position, size = 0, len(block)
    unpack = _HEADER.unpack_from
    while position + _HEADER.size <= size:
        _, length, kind = unpack(block, position)
        after = position + _HEADER.size + length
        if after > size or kind == 0:
            return position
        position = after
    # The remaining bytes are too few for a header. Such bytes are padding in a full block, and can
    # be a torn header in a short block.
    return None


def _find_record_or_none(block: bytes, positions: range) -> int | None:
    for position in positions:
        if position + _HEADER.size > len(block):
            return None
        crc, length, kind = _HEADER.unpack_from(block, position)
        payload_start = position + _HEADER.size
        if kind not in _FRAGMENT_KINDS or payload_start + length > len(block):
            continue
        if crc == _masked_crc32c(block[payload_start - 1 : payload_start + length]):
            return position
    return None


def _crc_table() -> tuple[int, ...]:
    table = []
    for value in range(256):
        for _ in range(8):
            value = value >> 1 ^ (_POLYNOMIAL if value & 1 else 0)
        table.append(value)
    return tuple(table)


_TABLE = _crc_table()


def _masked_crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    crc ^= 0xFFFFFFFF
    return ((crc >> 15 | crc << 17) + _CRC_MASK) & 0xFFFFFFFF

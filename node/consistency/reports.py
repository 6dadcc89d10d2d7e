"""Encodes the payloads that nodes send to the leader: a digest, or a request for a comparison.

These payloads use the sockets of the peers, but are no Raft messages. No msgpack message begins
with their first byte, so the two cannot be confused. All payloads have the same length. A node of
an earlier release counts them as malformed and continues. If any bytes are invalid, decoding raises
MalformedMessage and no other exception.

    [ MARK 4 ][ version 1 ][ kind 1 ][ format 2 ][ index 8 ][ term 8 ][ digest 16 ]   big-endian
"""

import struct

from metastore.base.quick_dataclass import quick_dataclass
from metastore.engines.snapshots.digests import DIGEST_BYTES
from metastore.node.codec import MalformedMessage

MARK = b"\xc1chk"
VERSION = 1
_REPORT, _WISH = 1, 2
_LAYOUT = struct.Struct(f">4sBBHQQ{DIGEST_BYTES}s")
_INTEGER_MAX = (1 << 63) - 1


@quick_dataclass(frozen=True, slots=True)
class Report:
    """The digest of the sender's state as of the CHECK at (`index`, `term`)."""

    format: int
    index: int
    term: int
    value: bytes


@quick_dataclass(frozen=True, slots=True)
class Wish:
    """The sender has just started and requests a comparison."""


def is_report(payload: bytes) -> bool:
    """Returns whether this module can decode the payload, which is a Report or a Wish."""
    return payload.startswith(MARK)


def encode(message: Report | Wish) -> bytes:
    if isinstance(message, Wish):
        return _LAYOUT.pack(MARK, VERSION, _WISH, 0, 0, 0, b"")
    fields = (message.format, message.index, message.term, message.value)
    return _LAYOUT.pack(MARK, VERSION, _REPORT, *fields)


def decode(payload: bytes) -> Report | Wish:
    if len(payload) != _LAYOUT.size:
        raise MalformedMessage(f"a report of {len(payload)} bytes, not {_LAYOUT.size}")
    mark, version, kind, format_, index, term, value = _LAYOUT.unpack(payload)
    if mark != MARK or version != VERSION:
        raise MalformedMessage(f"a report of version {version}")
    if kind == _WISH:
        if format_ or index or term or any(value):
            raise MalformedMessage("a wish with fields")
        return Wish()
    if kind != _REPORT:
        raise MalformedMessage(f"a report of kind {kind}")
    if not 0 < index <= _INTEGER_MAX or not 0 < term <= _INTEGER_MAX:
        raise MalformedMessage(f"a report about entry {index} of term {term}")
    return Report(format_, index, term, value)

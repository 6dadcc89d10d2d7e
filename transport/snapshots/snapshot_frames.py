"""The frames of a snapshot transfer: [header, body] or, for a chunk, [header, body, data].

A body is a msgpack array that starts with its kind. Decoding raises Malformed if the frames break
the protocol, and no other exception. Offsets and sizes are in bytes of the file.

    OFFER         sender    [1, transfer_id, size, sha256, meta]
    CHUNK         sender    [2, transfer_id, offset, crc32] + data
    ACKNOWLEDGED  receiver  [3, transfer_id, received, rewind]
    DECLINED      receiver  [4, transfer_id, reason]    ends the transfer without success
    COMPLETED     receiver  [5, transfer_id]            the file is complete, synced and prepared

An OFFER is acknowledged, too. With `rewind`, the sender must continue at the offset `received`.
"""

from enum import IntEnum
from typing import Any, NamedTuple

import msgpack

from metastore.base.decoding import decode, unpack
from metastore.transport.errors import Malformed
from metastore.transport.limits import SNAPSHOT_CHUNK_BYTES, SNAPSHOT_META_BYTES_MAX

DIGEST_BYTES = 32
_REASON_CHARACTERS_MAX = 500


class FrameKind(IntEnum):
    OFFER = 1
    CHUNK = 2
    ACKNOWLEDGED = 3
    DECLINED = 4
    COMPLETED = 5


class Offer(NamedTuple):
    transfer_id: int
    size: int
    digest: bytes
    meta: dict[str, Any]


class Chunk(NamedTuple):
    transfer_id: int
    offset: int
    crc32: int
    data: bytes


class Acknowledged(NamedTuple):
    transfer_id: int
    received: int
    rewind: bool


class Declined(NamedTuple):
    transfer_id: int
    reason: str


class Completed(NamedTuple):
    transfer_id: int


type SenderFrame = Offer | Chunk
type ReceiverFrame = Acknowledged | Declined | Completed

_SHAPES: dict[int, tuple[type, ...]] = {
    FrameKind.OFFER: (int, int, bytes, bytes),
    FrameKind.CHUNK: (int, int, int),
    FrameKind.ACKNOWLEDGED: (int, int, bool),
    FrameKind.DECLINED: (int, str),
    FrameKind.COMPLETED: (int,),
}


def encode_offer(transfer_id: int, size: int, digest: bytes, meta: dict[str, Any]) -> bytes:
    """Returns the body of an OFFER. `size` is in bytes, and `digest` is the SHA-256 of the file.

    Raises ValueError if the packed `meta` has more than SNAPSHOT_META_BYTES_MAX bytes."""
    packed = msgpack.packb(meta)
    if len(packed) > SNAPSHOT_META_BYTES_MAX:
        raise ValueError(f"snapshot metadata exceeds {SNAPSHOT_META_BYTES_MAX} bytes")
    return bytes(msgpack.packb((FrameKind.OFFER, transfer_id, size, digest, packed)))


def encode_body(kind: FrameKind, *fields: Any) -> bytes:
    return bytes(msgpack.packb((kind, *fields)))


def decode_sender_frame(parts: list[bytes]) -> SenderFrame:
    """Decodes the frames that follow the header of a sender's message.

    Raises Malformed if they break the protocol."""
    kind, fields = _decode_body(parts)
    if kind == FrameKind.OFFER and len(parts) == 1:
        transfer_id, size, digest, packed = fields
        if size < 0 or len(digest) != DIGEST_BYTES:
            raise Malformed("invalid OFFER: bad size or digest length")
        if len(packed) > SNAPSHOT_META_BYTES_MAX:
            raise Malformed(f"snapshot metadata exceeds {SNAPSHOT_META_BYTES_MAX} bytes")
        return Offer(transfer_id, size, digest, decode(dict[str, Any], packed, Malformed))
    if kind == FrameKind.CHUNK and len(parts) == 2:
        if not 0 < len(parts[1]) <= SNAPSHOT_CHUNK_BYTES:
            raise Malformed(f"invalid CHUNK: must have 1 to {SNAPSHOT_CHUNK_BYTES} bytes")
        transfer_id, offset, crc32 = fields
        return Chunk(transfer_id, offset, crc32, parts[1])
    raise Malformed(f"invalid sender message: kind {kind} with {len(parts)} frames")


def decode_receiver_frame(parts: list[bytes]) -> ReceiverFrame:
    """Decodes the frames that follow the header of a receiver's message.

    Raises Malformed if they break the protocol."""
    kind, fields = _decode_body(parts)
    if len(parts) == 1:
        if kind == FrameKind.ACKNOWLEDGED:
            return Acknowledged(*fields)
        if kind == FrameKind.DECLINED:
            return Declined(fields[0], fields[1][:_REASON_CHARACTERS_MAX])
        if kind == FrameKind.COMPLETED:
            return Completed(*fields)
    raise Malformed(f"invalid receiver message: kind {kind} with {len(parts)} frames")


def _decode_body(parts: list[bytes]) -> tuple[int, tuple[Any, ...]]:
    if not parts:
        raise Malformed("missing body")
    fields = unpack(parts[0], Malformed)
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        raise Malformed("the body must be an array that starts with its kind")
    shape = _SHAPES.get(fields[0])
    if shape is None or tuple(type(field) for field in fields[1:]) != shape:
        raise Malformed(f"unexpected fields for kind {fields[0]}")
    return fields[0], fields[1:]

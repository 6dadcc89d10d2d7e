"""The frames between clients and nodes: msgpack arrays [version, kind, request_id, ...].

A ZeroMQ message can carry many frames. Decoding is strict: if any bytes break the protocol, it
raises Malformed and no other exception.

    HELLO    client  [v, 1, id, cluster_id]                 cluster_id 0: any cluster
             client  [v, 1, id, cluster_id, other_than]     the node waits for another leader
    WELCOME  node    [v, 1, id, cluster_id, node_id, leader_id, [[node_id, client, status], ...]]
    REQUEST  client  [v, 2, id, read_level, request]
    RESULTS  node    [v, 2, id, term, index, results]       see Results
    ERROR    node    [v, 9, id, code, message, leader_id]
    FORWARD  client  [2, 10, id, request]                   a REQUEST that a follower may forward

watch_frames.py contains the frames of watches, and backup_frames.py those of backups. The decoders
here also return these frames, except a node's replies about backups. Only the backup client expects
those replies, and it decodes them with backup_frames.py.
"""

import struct
from collections.abc import Iterable
from enum import IntEnum
from typing import Any, NamedTuple, TypeAlias

from metastore.transport.errors import Malformed
from metastore.transport.limits import ANSWER_FRAME_BYTES_MAX, CLIENT_FRAME_BYTES_MAX
from metastore.transport.protocol.backup_frames import ClientBackupFrame, decode_client_backup_frame
from metastore.transport.protocol.framing import PROTOCOL_VERSION as PROTOCOL_VERSION
from metastore.transport.protocol.framing import REQUEST_ID_MAX as REQUEST_ID_MAX
from metastore.transport.protocol.framing import (
    SECOND_VERSION,
    Kind,
    check_shape,
    decode_array,
    pack,
)
from metastore.transport.protocol.framing import ErrorCode as ErrorCode
from metastore.transport.protocol.schema import REQUEST_BYTES_MAX
from metastore.transport.protocol.watch_frames import (
    ClientWatchFrame,
    NodeWatchFrame,
    decode_client_watch_frame,
    decode_node_watch_frame,
)


class ReadLevel(IntEnum):
    LINEARIZABLE = 0
    LEASE = 1
    LOCAL = 2


class Hello(NamedTuple):
    """With `other_than`, the node replies when it knows a leader with another id or term, or after
    two election timeouts. So a client learns of a new leader without polling."""

    request_id: int
    cluster_id: int
    other_than: int | None = None  # a node id, or 0 if any leader will do


class Request(NamedTuple):
    request_id: int
    read_level: int  # one of ReadLevel
    request: bytes  # from schema.encode_request; not decoded in this module
    may_be_forwarded: bool = False  # to the leader, because the client cannot reach the leader


class MemberAddresses(NamedTuple):
    node_id: int
    client: str
    status: str


class Welcome(NamedTuple):
    request_id: int
    cluster_id: int
    node_id: int
    leader_id: int  # 0 if no leader is known
    members: tuple[MemberAddresses, ...]


class Results(NamedTuple):
    request_id: int
    results: bytes  # from schema.encode_results
    term: int = 0  # the node's term when it replied
    # A node that has applied the log up to this index has all that the results show.
    log_index: int = 0


class Error(NamedTuple):
    request_id: int
    code: str
    message: str
    leader_id: int


ClientFrame: TypeAlias = Hello | Request | ClientWatchFrame | ClientBackupFrame
NodeFrame: TypeAlias = Welcome | Results | Error | NodeWatchFrame

# The two most frequent frames are packed with struct, because a msgpack packer would cost more than
# the rest of the reply. The bytes are valid msgpack: an array of fixed size, with the request id as
# uint 64 and the request or the results as bin 32.
_REQUEST = struct.Struct(">BBBBQBBI")
_RESULTS = struct.Struct(">BBBBQBQBQBI")
_ARRAY_5, _ARRAY_6, _UINT_64, _BIN_32 = 0x95, 0x96, 0xCF, 0xC6
_REQUEST_HEAD = bytes((_ARRAY_5, PROTOCOL_VERSION, Kind.REQUEST, _UINT_64))
_READ_LEVEL_MAX = int(ReadLevel.LOCAL)


def encode_request_frame(
    request_id: int, read_level: int, request: bytes, may_be_forwarded: bool = False
) -> bytes:
    """Encodes a request that schema.encode_request returned.

    If `may_be_forwarded` is set, a follower forwards the request to the leader, because the client
    cannot reach the leader. `read_level` is ignored then."""
    if may_be_forwarded:
        return pack((SECOND_VERSION, Kind.FORWARD, request_id, request))
    return (
        _REQUEST.pack(
            _ARRAY_5,
            PROTOCOL_VERSION,
            Kind.REQUEST,
            _UINT_64,
            request_id,
            read_level,
            _BIN_32,
            len(request),
        )
        + request
    )


def encode_results_frame(request_id: int, results: bytes, term: int = 0, index: int = 0) -> bytes:
    return (
        _RESULTS.pack(
            _ARRAY_6,
            PROTOCOL_VERSION,
            Kind.REQUEST,
            _UINT_64,
            request_id,
            _UINT_64,
            term,
            _UINT_64,
            index,
            _BIN_32,
            len(results),
        )
        + results
    )


def encode_hello(request_id: int, cluster_id: int = 0, other_than: int | None = None) -> bytes:
    fields = (PROTOCOL_VERSION, Kind.HELLO, request_id, cluster_id)
    return pack(fields if other_than is None else (*fields, other_than))


def encode_welcome(
    request_id: int,
    cluster_id: int,
    node_id: int,
    leader_id: int,
    members: Iterable[tuple[int, str, str]],
) -> bytes:
    """Encodes the reply to a HELLO. `members`: (node id, client address, status address) each."""
    fields = (request_id, cluster_id, node_id, leader_id, [tuple(m) for m in members])
    return pack((PROTOCOL_VERSION, Kind.HELLO, *fields))


def encode_error(request_id: int, code: str, message: str, leader_id: int = 0) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.ERROR, request_id, str(code), message, leader_id))


def decode_client_frame(data: bytes) -> ClientFrame:
    """Decodes a frame that a node received from a client.

    Raises Malformed, which contains the request id if it could be read."""
    # Fast path: decode the output of encode_request_frame without the msgpack decoder.
    if len(data) > _REQUEST.size and data[:4] == _REQUEST_HEAD:
        _, _, _, _, request_id, read_level, bin_32, size = _REQUEST.unpack_from(data)
        if (
            bin_32 == _BIN_32
            and size == len(data) - _REQUEST.size
            and size <= REQUEST_BYTES_MAX
            and read_level <= _READ_LEVEL_MAX
        ):
            return Request(request_id, read_level, data[_REQUEST.size :])
    fields = decode_array(data, CLIENT_FRAME_BYTES_MAX)
    kind, request_id = fields[1], fields[2]
    if kind == Kind.REQUEST:
        check_shape(fields, (int, bytes))
        if not 0 <= fields[3] <= ReadLevel.LOCAL:
            raise Malformed(f"unknown read level {fields[3]}", request_id)
        return Request(request_id, fields[3], _checked_request(fields[4], request_id))
    if kind == Kind.FORWARD:
        check_shape(fields, (bytes,))
        request = _checked_request(fields[3], request_id)
        return Request(request_id, ReadLevel.LINEARIZABLE, request, may_be_forwarded=True)
    if kind == Kind.HELLO:
        check_shape(fields, (int, int) if len(fields) > 4 else (int,))
        return Hello(*fields[2:])
    frame = decode_client_watch_frame(fields) or decode_client_backup_frame(fields)
    if frame is not None:
        return frame
    raise Malformed(f"unknown kind {kind}", request_id)


def _checked_request(request: bytes, request_id: int) -> bytes:
    if len(request) > REQUEST_BYTES_MAX:
        raise Malformed(f"request over {REQUEST_BYTES_MAX} bytes", request_id)
    return request


def decode_node_frame(data: bytes) -> NodeFrame:
    """Decodes a frame that a client received from a node. Raises Malformed if it is invalid."""
    fields = decode_array(data, ANSWER_FRAME_BYTES_MAX)
    kind, request_id = fields[1], fields[2]
    if kind == Kind.REQUEST:
        check_shape(fields, (int, int, bytes))
        if fields[3] < 0 or fields[4] < 0:
            raise Malformed("the term or the index is negative", request_id)
        return Results(request_id, fields[5], fields[3], fields[4])
    if kind == Kind.ERROR:
        check_shape(fields, (str, str, int))
        return Error(*fields[2:])
    if kind == Kind.HELLO:
        check_shape(fields, (int, int, int, tuple))
        members = tuple(_decode_member(member, request_id) for member in fields[6])
        return Welcome(request_id, fields[3], fields[4], fields[5], members)
    watch_frame = decode_node_watch_frame(fields)
    if watch_frame is not None:
        return watch_frame
    raise Malformed(f"unknown kind {kind}", request_id)


def _decode_member(member: Any, request_id: int) -> MemberAddresses:
    if type(member) is not tuple or [type(field) for field in member] != [int, str, str]:
        raise Malformed("a member is [node id, client address, status address]", request_id)
    return MemberAddresses(*member)

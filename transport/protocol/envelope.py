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
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum, IntFlag, StrEnum
from typing import Any, NamedTuple, TypeAlias

import msgpack

from metastore.transport.errors import Malformed
from metastore.transport.limits import (
    ANSWER_FRAME_BYTES_MAX,
    BACKUP_PIECE_BYTES_MAX,
    CLIENT_FRAME_BYTES_MAX,
)
from metastore.transport.protocol.schema import REQUEST_BYTES_MAX

PROTOCOL_VERSION = 1
# The version of the frame kinds that a later release added. A node of an earlier release refuses
# such a frame as `wrong_version`. This error shows the client that the node does not support it.
SECOND_VERSION = 2
REQUEST_ID_MAX = (1 << 64) - 1

INT_64_MAX = (1 << 63) - 1

# encode_events writes the msgpack bytes itself. Many watches share one encoded event list, and only
# the head before the list differs.
_EVENTS_HEAD = struct.Struct(">BBBBQBQBI")
_ARRAY_6, _UINT_64, _BIN_32 = 0x96, 0xCF, 0xC6
_FALSE, _TRUE = b"\xc2", b"\xc3"

_RECORD = (bytes, bytes, int, int, int, int)

SHA256_BYTES = 32
_INT_64_MAX = (1 << 63) - 1

# The two most frequent frames are packed with struct, because a msgpack packer would cost more than
# the rest of the reply. The bytes are valid msgpack: an array of fixed size, with the request id as
# uint 64 and the request or the results as bin 32.
_REQUEST = struct.Struct(">BBBBQBBI")
_RESULTS = struct.Struct(">BBBBQBQBQBI")
_ARRAY_5, _ARRAY_6, _UINT_64, _BIN_32 = 0x95, 0x96, 0xCF, 0xC6


class Kind(IntEnum):
    HELLO = 1  # from a node: WELCOME, the reply
    REQUEST = 2  # from a node: RESULTS, the reply
    WATCH = 3  # from a node: WATCHED, the reply
    CREDIT = 4  # from a node: EVENTS, which use up the credit
    CANCEL = 5  # from a node: CANCELED
    PROGRESS = 6
    BACKUP = 7
    FETCH = 8
    ERROR = 9
    FORWARD = 10  # like REQUEST, but with SECOND_VERSION


class ErrorCode(StrEnum):
    NOT_LEADER = "not_leader"
    UNAVAILABLE = "unavailable"
    OUTCOME_UNKNOWN = "outcome_unknown"
    INVALID = "invalid"
    TOO_LARGE = "too_large"  # the results do not fit a reply; a part of them may fit
    WRONG_CLUSTER = "wrong_cluster"
    WRONG_VERSION = "wrong_version"
    PERMISSION_DENIED = "permission_denied"  # not applied; the same request will fail again
    CORRUPT = "corrupt"  # not applied, because this node's data are unreliable; use another node


pack: Callable[[object], bytes] = msgpack.packb


def decode_array(data: bytes, bytes_max: int) -> tuple[Any, ...]:
    """Returns the fields of a frame. The first three are version, kind and request id.

    Raises Malformed if the frame has more than `bytes_max` bytes, if it is not an array, or if one
    of the first three fields is wrong."""
    if len(data) > bytes_max:
        raise Malformed(f"frame over {bytes_max} bytes")
    try:
        fields = msgpack.unpackb(data, use_list=False)
    except Exception as error:  # the decoder's exceptions have no common base class
        raise Malformed(f"not msgpack: {type(error).__name__}") from None
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        raise Malformed("a frame is an array that starts with the protocol version")
    request_id = fields[2] if len(fields) > 2 and type(fields[2]) is int else 0
    if not 0 <= request_id <= REQUEST_ID_MAX:
        raise Malformed("a request id is not negative")
    is_second = len(fields) > 1 and fields[1] == Kind.FORWARD
    if fields[0] != (SECOND_VERSION if is_second else PROTOCOL_VERSION):
        raise Malformed(
            f"protocol version {fields[0]}, this node speaks {PROTOCOL_VERSION}",
            request_id,
            ErrorCode.WRONG_VERSION,
        )
    if len(fields) < 3 or type(fields[1]) is not int or type(fields[2]) is not int:
        raise Malformed("a frame is an array [version, kind, request id, ...]", request_id)
    return fields


def check_shape(fields: tuple[Any, ...], shape: tuple[type, ...]) -> None:
    """Raises Malformed if the types of the fields after the request id differ from `shape`."""
    if len(fields) != 3 + len(shape):
        raise Malformed(f"kind {fields[1]} has {3 + len(shape)} fields", fields[2])
    for value, expected in zip(fields[3:], shape, strict=True):
        # Not isinstance, which would accept a bool as an int.
        if type(value) is not expected:
            found = type(value).__name__
            raise Malformed(f"{found} where {expected.__name__} belongs", fields[2])


KeyValue: TypeAlias = tuple[bytes, bytes, int, int, int, int]
WatchEvent: TypeAlias = tuple[KeyValue, KeyValue | None]
"""(kv, previous kv), as in schema.py. A kv with version 0 means that the key was deleted. The
previous kv is None if the key was new or if the watch does not have the flag PREV_KV."""


class WatchFlag(IntFlag):
    PREV_KV = 1
    NO_PUT = 2
    NO_DELETE = 4
    PROGRESS = 8  # the client passes progress reports on to its user
    CURRENT = 16  # a node that no longer gets the changes of its cluster ends or refuses the watch


ALL_FLAGS = sum(map(int, WatchFlag))


class WatchRequest(NamedTuple):
    request_id: int
    key: bytes
    range_end: bytes  # as in a RANGE operation
    start_revision: int  # 0 means only future changes
    flags: int  # WatchFlag values, or'ed
    credit: int


class Credit(NamedTuple):
    request_id: int
    credit: int  # number of additional EVENTS frames


class Cancel(NamedTuple):
    request_id: int


class ProgressRequest(NamedTuple):
    request_id: int


class Watched(NamedTuple):
    request_id: int
    revision: int


class Events(NamedTuple):
    request_id: int
    revision: int
    events: bytes  # still encoded, see decode_event_list; b"" if there are none
    is_fragment: bool


class Canceled(NamedTuple):
    request_id: int
    compact_revision: int  # 0 if a compaction was not the reason
    reason: str


ClientWatchFrame: TypeAlias = WatchRequest | Credit | Cancel | ProgressRequest
NodeWatchFrame: TypeAlias = Watched | Events | Canceled


def encode_watch(
    request_id: int,
    key: bytes,
    range_end: bytes = b"",
    start_revision: int = 0,
    flags: int = 0,
    credit: int = 0,
) -> bytes:
    fields = (request_id, key, range_end, start_revision, int(flags), credit)
    return pack((PROTOCOL_VERSION, Kind.WATCH, *fields))


def encode_credit(request_id: int, count: int) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.CREDIT, request_id, count))


def encode_cancel(request_id: int) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.CANCEL, request_id))


def encode_progress_request(request_id: int) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.PROGRESS, request_id))


def encode_watched(request_id: int, revision: int) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.WATCH, request_id, revision))


def encode_events(
    request_id: int, revision: int, events: bytes = b"", is_fragment: bool = False
) -> bytes:
    head = _EVENTS_HEAD.pack(
        _ARRAY_6,
        PROTOCOL_VERSION,
        Kind.CREDIT,
        _UINT_64,
        request_id,
        _UINT_64,
        revision,
        _BIN_32,
        len(events),
    )
    return b"".join((head, events, _TRUE if is_fragment else _FALSE))


def encode_canceled(request_id: int, compact_revision: int = 0, reason: str = "") -> bytes:
    return pack((PROTOCOL_VERSION, Kind.CANCEL, request_id, compact_revision, reason))


def encode_event_list(events: Sequence[WatchEvent]) -> bytes:
    return pack(events)


def decode_event_list(data: bytes) -> Sequence[WatchEvent]:
    """Returns the events of an EVENTS frame; b"" means no events. Raises Malformed if `data` is not
    a valid event list."""
    if not data:
        return ()
    try:
        events = msgpack.unpackb(data, use_list=False)
    except Exception as error:  # the decoder's own errors have no common base
        raise Malformed(f"events: not msgpack: {type(error).__name__}") from None
    if type(events) is not tuple:
        raise Malformed("events are an array")
    for event in events:
        if type(event) is not tuple or len(event) != 2:
            raise Malformed("an event is [kv, prev]")
        _check_record(event[0])
        if event[1] is not None:
            _check_record(event[1])
    return events


def _check_record(record: Any) -> None:
    if type(record) is not tuple or tuple(map(type, record)) != _RECORD:
        raise Malformed("a kv is [key, value, create, mod, version, lease]")


def decode_client_watch_frame(fields: tuple[Any, ...]) -> ClientWatchFrame | None:
    """Decodes the result of framing.decode_array for a frame from a client. Returns None if the
    frame does not belong to a watch. Raises Malformed if the fields are not valid."""
    kind, request_id = fields[1], fields[2]
    if kind == Kind.CREDIT:
        check_shape(fields, (int,))
        _check_number(fields[3], request_id)
        return Credit(request_id, fields[3])
    if kind == Kind.WATCH:
        check_shape(fields, (bytes, bytes, int, int, int))
        for number in fields[5:]:
            _check_number(number, request_id)
        if fields[6] > ALL_FLAGS:
            raise Malformed(f"unknown flags {fields[6]}", request_id)
        return WatchRequest(*fields[2:])
    if kind == Kind.CANCEL:
        check_shape(fields, ())
        return Cancel(request_id)
    if kind == Kind.PROGRESS:
        check_shape(fields, ())
        return ProgressRequest(request_id)
    return None


def decode_node_watch_frame(fields: tuple[Any, ...]) -> NodeWatchFrame | None:
    """Decodes the result of framing.decode_array for a frame from a node. Returns None if the frame
    does not belong to a watch. Raises Malformed if the fields are not valid."""
    kind, request_id = fields[1], fields[2]
    if kind == Kind.CREDIT:
        check_shape(fields, (int, bytes, bool))
        _check_number(fields[3], request_id)
        return Events(*fields[2:])
    if kind == Kind.WATCH:
        check_shape(fields, (int,))
        _check_number(fields[3], request_id)
        return Watched(request_id, fields[3])
    if kind == Kind.CANCEL:
        check_shape(fields, (int, str))
        _check_number(fields[3], request_id)
        return Canceled(*fields[2:])
    return None


def _check_number(number: int, request_id: int) -> None:
    if not 0 <= number <= INT_64_MAX:
        raise Malformed(f"{number} is negative or does not fit 64 bits", request_id)


class BackupRequest(NamedTuple):
    request_id: int


class Fetch(NamedTuple):
    request_id: int
    backup_id: int
    at: int  # offset in the backup, in bytes
    length: int


class BackupReady(NamedTuple):
    """The description of a backup that can be fetched.

    The backup contains the node's state after the entry `snapshot_index`. `revision` is the store's
    revision at that entry."""

    request_id: int
    size_bytes: int
    revision: int
    snapshot_index: int
    sha256: bytes


class Fetched(NamedTuple):
    request_id: int
    data: bytes


ClientBackupFrame: TypeAlias = BackupRequest | Fetch
NodeBackupFrame: TypeAlias = BackupReady | Fetched


def encode_backup_request(request_id: int) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.BACKUP, request_id))


def encode_fetch(request_id: int, backup_id: int, at: int, length: int) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.FETCH, request_id, backup_id, at, length))


def encode_backup_ready(
    request_id: int, size_bytes: int, revision: int, index: int, sha256: bytes
) -> bytes:
    fields = (request_id, size_bytes, revision, index, sha256)
    return pack((PROTOCOL_VERSION, Kind.BACKUP, *fields))


def encode_fetched(request_id: int, data: bytes) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.FETCH, request_id, data))


def decode_client_backup_frame(fields: tuple[Any, ...]) -> ClientBackupFrame | None:
    """Decodes a client's frame from the fields that framing.decode_array returned.

    Returns None if the frame is not about backups. Raises Malformed if its fields are wrong."""
    kind, request_id = fields[1], fields[2]
    if kind == Kind.BACKUP:
        check_shape(fields, ())
        return BackupRequest(request_id)
    if kind == Kind.FETCH:
        check_shape(fields, (int, int, int))
        fetch = Fetch(*fields[2:])
        if not 0 <= fetch.at <= _INT_64_MAX:
            raise Malformed(f"{fetch.at} is not a position in a backup", request_id)
        if not 0 < fetch.length <= BACKUP_PIECE_BYTES_MAX:
            raise Malformed(f"a piece has 1 to {BACKUP_PIECE_BYTES_MAX} bytes", request_id)
        return fetch
    return None


def decode_node_backup_frame(fields: tuple[Any, ...]) -> NodeBackupFrame | None:
    """Decodes a node's frame from the fields that framing.decode_array returned.

    Returns None if the frame is not about backups. Raises Malformed if its fields are wrong."""
    kind, request_id = fields[1], fields[2]
    if kind == Kind.BACKUP:
        check_shape(fields, (int, int, int, bytes))
        if min(fields[3:6]) < 0 or len(fields[6]) != SHA256_BYTES:
            raise Malformed("a backup has a size, a revision, an index and a SHA-256", request_id)
        return BackupReady(*fields[2:])
    if kind == Kind.FETCH:
        check_shape(fields, (bytes,))
        return Fetched(*fields[2:])
    return None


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

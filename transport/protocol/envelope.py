"""The frames between clients and nodes: msgpack arrays [version, kind, request_id, ...].

A ZeroMQ message can carry many frames. The fields after the kind are those of the frame's class
(see _CLIENT_FRAMES and _NODE_FRAMES), except in these three:

    REQUEST  client  [v, 2, id, read_level, request]
    FORWARD  client  [v, 10, id, request]                a REQUEST that a follower may forward
    RESULTS  node    [v, 2, id, term, index, results]

Decoding is strict: if any bytes break the protocol, it raises Malformed and no other exception.
"""

import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import IntEnum, IntFlag, StrEnum
from functools import partial
from typing import Annotated, Any, NamedTuple, TypeAlias, TypeVar

import msgpack

from metastore.base.decoding import Unsigned, checked, unpack
from metastore.transport import limits
from metastore.transport.errors import Malformed
from metastore.transport.limits import REQUEST_BYTES_MAX

PROTOCOL_VERSION = 1
REQUEST_ID_MAX = (1 << 64) - 1
INT_64_MAX = (1 << 63) - 1
SHA256_BYTES = 32

_Number: TypeAlias = Annotated[int, range(INT_64_MAX + 1)]
_Frame = TypeVar("_Frame")

pack: Callable[[object], bytes] = msgpack.packb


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
    FORWARD = 10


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


class HistoryId(NamedTuple):
    """Identifies the history of a store. A restore or a recovery keeps the `lineage`."""

    lineage: Unsigned = 0
    began_us: Unsigned = 0  # since 1970; 0 for a store that was never restored


NO_HISTORY = HistoryId()


class Welcome(NamedTuple):
    request_id: int
    cluster_id: int
    node_id: int
    leader_id: int  # 0 if no leader is known
    members: tuple[MemberAddresses, ...]
    history: HistoryId = NO_HISTORY  # valid only without `refusal`
    refusal: str = ""  # why the node serves only requests about members and alarms for now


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


# Watches. The request id of its WatchRequest identifies a watch on its connection.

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
    start_revision: _Number  # 0 means only future changes
    flags: Annotated[int, range(ALL_FLAGS + 1)]  # WatchFlag values, or'ed
    credit: _Number


class Credit(NamedTuple):
    request_id: int
    credit: _Number  # number of additional EVENTS frames


class Cancel(NamedTuple):
    request_id: int


class ProgressRequest(NamedTuple):
    """Requests a frame without events, which follows all earlier events and uses no credit."""

    request_id: int


class Watched(NamedTuple):
    """Confirms the watch, before its first event."""

    request_id: int
    revision: _Number


class Events(NamedTuple):
    request_id: int
    revision: _Number
    events: bytes  # still encoded, see decode_event_list; b"" if there are none
    is_fragment: bool  # if false, all events up to and including `revision` have been sent


class Canceled(NamedTuple):
    request_id: int
    compact_revision: _Number  # 0 if a compaction was not the reason
    reason: str


# Backups. The node drops a backup after a Fetch at its end, or after a while without a Fetch.


class BackupRequest(NamedTuple):
    request_id: int


class Fetch(NamedTuple):
    request_id: int
    backup_id: int  # the request id of the BackupRequest
    at: _Number  # offset in the backup, in bytes
    length: Annotated[int, range(1, limits.BACKUP_PIECE_BYTES_MAX + 1)]


class BackupReady(NamedTuple):
    """The description of a backup that can be fetched.

    The backup contains the node's state after the entry `snapshot_index`. `revision` is the store's
    revision at that entry."""

    request_id: int
    size_bytes: _Number
    revision: _Number
    snapshot_index: _Number
    sha256: Annotated[bytes, range(SHA256_BYTES, SHA256_BYTES + 1)]


class Fetched(NamedTuple):
    request_id: int
    data: bytes  # shorter than requested only at the end of the backup


ClientWatchFrame: TypeAlias = WatchRequest | Credit | Cancel | ProgressRequest
NodeWatchFrame: TypeAlias = Watched | Events | Canceled
ClientBackupFrame: TypeAlias = BackupRequest | Fetch
NodeBackupFrame: TypeAlias = BackupReady | Fetched
ClientFrame: TypeAlias = Hello | Request | ClientWatchFrame | ClientBackupFrame
NodeFrame: TypeAlias = Welcome | Results | Error | NodeWatchFrame

_CLIENT_FRAMES: Mapping[int, type[ClientFrame]] = {
    Kind.HELLO: Hello,
    Kind.WATCH: WatchRequest,
    Kind.CREDIT: Credit,
    Kind.CANCEL: Cancel,
    Kind.PROGRESS: ProgressRequest,
    Kind.BACKUP: BackupRequest,
    Kind.FETCH: Fetch,
}
_NODE_FRAMES: Mapping[int, type[NodeFrame]] = {
    Kind.HELLO: Welcome,
    Kind.WATCH: Watched,
    Kind.CREDIT: Events,
    Kind.CANCEL: Canceled,
    Kind.ERROR: Error,
}
_BACKUP_FRAMES: Mapping[int, type[NodeBackupFrame]] = {
    Kind.BACKUP: BackupReady,
    Kind.FETCH: Fetched,
}

# The most frequent frames are packed with struct, because a msgpack packer would cost more than the
# rest of the reply. The bytes are valid msgpack: an array of fixed size, with numbers as uint 64
# and bytes as bin 32. A head ends before the value of the request id.
_ARRAY_5, _ARRAY_6, _UINT_64, _BIN_32 = 0x95, 0x96, 0xCF, 0xC6
_FALSE, _TRUE = b"\xc2", b"\xc3"
_REQUEST_HEAD = bytes((_ARRAY_5, PROTOCOL_VERSION, Kind.REQUEST, _UINT_64))
_RESULTS_HEAD = bytes((_ARRAY_6, PROTOCOL_VERSION, Kind.REQUEST, _UINT_64))
_EVENTS_HEAD = bytes((_ARRAY_6, PROTOCOL_VERSION, Kind.CREDIT, _UINT_64))
_REQUEST = struct.Struct(">4sQBBI")
_RESULTS = struct.Struct(">4sQBQBQBI")
_EVENTS = struct.Struct(">4sQBQBI")
_READ_LEVEL_MAX = int(ReadLevel.LOCAL)
_RECORD = (bytes, bytes, int, int, int, int)


def encode_request_frame(
    request_id: int, read_level: int, request: bytes, may_be_forwarded: bool = False
) -> bytes:
    """Encodes a request that schema.encode_request returned.

    If `may_be_forwarded` is set, a follower forwards the request to the leader, because the client
    cannot reach the leader. `read_level` is ignored then."""
    if may_be_forwarded:
        return pack((PROTOCOL_VERSION, Kind.FORWARD, request_id, request))
    return _REQUEST.pack(_REQUEST_HEAD, request_id, read_level, _BIN_32, len(request)) + request


def encode_results_frame(request_id: int, results: bytes, term: int = 0, index: int = 0) -> bytes:
    size = len(results)
    start = _RESULTS.pack(_RESULTS_HEAD, request_id, _UINT_64, term, _UINT_64, index, _BIN_32, size)
    return start + results


def encode_events(
    request_id: int, revision: int, events: bytes = b"", is_fragment: bool = False
) -> bytes:
    start = _EVENTS.pack(_EVENTS_HEAD, request_id, _UINT_64, revision, _BIN_32, len(events))
    return b"".join((start, events, _TRUE if is_fragment else _FALSE))


def encode_event_list(events: Sequence[WatchEvent]) -> bytes:
    return pack(events)


def encode_hello(request_id: int, cluster_id: int = 0, other_than: int | None = None) -> bytes:
    fields = (PROTOCOL_VERSION, Kind.HELLO, request_id, cluster_id)
    return pack(fields if other_than is None else (*fields, other_than))


def encode_welcome(
    request_id: int,
    cluster_id: int,
    node_id: int,
    leader_id: int,
    members: Iterable[tuple[int, str, str]],
    history: HistoryId = NO_HISTORY,
    refusal: str = "",
) -> bytes:
    """Encodes the reply to a HELLO. `members`: (node id, client address, status address) each."""
    fields = (request_id, cluster_id, node_id, leader_id, [tuple(m) for m in members])
    return pack((PROTOCOL_VERSION, Kind.HELLO, *fields, tuple(history), refusal))


def encode_error(request_id: int, code: str, message: str, leader_id: int = 0) -> bytes:
    return pack((PROTOCOL_VERSION, Kind.ERROR, request_id, str(code), message, leader_id))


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


def encode_canceled(request_id: int, compact_revision: int = 0, reason: str = "") -> bytes:
    return pack((PROTOCOL_VERSION, Kind.CANCEL, request_id, compact_revision, reason))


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


def decode_client_frame(data: bytes) -> ClientFrame:
    """Decodes a frame that a node received from a client.

    Raises Malformed, which contains the request id if it could be read."""
    # Fast path: decode the output of encode_request_frame without the msgpack decoder.
    if len(data) > _REQUEST.size and data[:4] == _REQUEST_HEAD:
        _, request_id, read_level, bin_32, size = _REQUEST.unpack_from(data)
        if (
            bin_32 == _BIN_32
            and size == len(data) - _REQUEST.size
            and size <= REQUEST_BYTES_MAX
            and read_level <= _READ_LEVEL_MAX
        ):
            return Request(request_id, read_level, data[_REQUEST.size :])
    fields = decode_array(data, limits.CLIENT_FRAME_BYTES_MAX)
    kind, request_id = fields[1], fields[2]
    if kind == Kind.REQUEST:
        _check_shape(fields, (int, bytes))
        if not 0 <= fields[3] <= ReadLevel.LOCAL:
            raise Malformed(f"unknown read level {fields[3]}", request_id)
        return Request(request_id, fields[3], _checked_request(fields[4], request_id))
    if kind == Kind.FORWARD:
        _check_shape(fields, (bytes,))
        request = _checked_request(fields[3], request_id)
        return Request(request_id, ReadLevel.LINEARIZABLE, request, may_be_forwarded=True)
    if kind == Kind.HELLO and len(fields) == 4:
        fields += (None,)  # `other_than` is optional
    return _decode(_CLIENT_FRAMES, fields)


def _checked_request(request: bytes, request_id: int) -> bytes:
    if len(request) > REQUEST_BYTES_MAX:
        raise Malformed(f"request over {REQUEST_BYTES_MAX} bytes", request_id)
    return request


def decode_node_frame(data: bytes) -> NodeFrame:
    """Decodes a frame that a client received from a node. Raises Malformed if it is invalid."""
    fields = decode_array(data, limits.ANSWER_FRAME_BYTES_MAX)
    if fields[1] == Kind.REQUEST:
        _check_shape(fields, (int, int, bytes))
        _, _, request_id, term, index, results = fields
        if term < 0 or index < 0:
            raise Malformed("the term or the index is negative", request_id)
        return Results(request_id, results, term, index)
    if fields[1] == Kind.CREDIT:  # fast path
        _check_shape(fields, (int, bytes, bool))
        if 0 <= (events := Events(*fields[2:])).revision <= INT_64_MAX:
            return events
    return _decode(_NODE_FRAMES, fields)


def decode_node_backup_frame(fields: tuple[Any, ...]) -> NodeBackupFrame | None:
    """Decodes the result of `decode_array`, or returns None if the frame is not about backups. Only
    a client that fetches a backup expects such frames."""
    return _decode(_BACKUP_FRAMES, fields) if fields[1] in _BACKUP_FRAMES else None


def decode_event_list(data: bytes) -> Sequence[WatchEvent]:
    """Returns the events of an EVENTS frame; b"" means no events. Raises Malformed."""
    events = unpack(data, Malformed) if data else ()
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


def decode_array(data: bytes, bytes_max: int) -> tuple[Any, ...]:
    """Returns the fields of a frame. The first three are version, kind and request id.

    Raises Malformed if the frame has more than `bytes_max` bytes, if it is not an array, or if one
    of the first three fields is wrong."""
    if len(data) > bytes_max:
        raise Malformed(f"frame over {bytes_max} bytes")
    fields = unpack(data, Malformed)
    if type(fields) is not tuple or not fields or type(fields[0]) is not int:
        raise Malformed("a frame is an array that starts with the protocol version")
    request_id = fields[2] if len(fields) > 2 and type(fields[2]) is int else 0
    if not 0 <= request_id <= REQUEST_ID_MAX:
        raise Malformed("a request id must not be negative")
    if fields[0] != PROTOCOL_VERSION:
        raise Malformed(
            f"protocol version {fields[0]}, this node supports {PROTOCOL_VERSION}",
            request_id,
            ErrorCode.WRONG_VERSION,
        )
    if len(fields) < 3 or type(fields[1]) is not int or type(fields[2]) is not int:
        raise Malformed("a frame is an array [version, kind, request id, ...]", request_id)
    return fields


def _decode(classes: Mapping[int, type[_Frame]], fields: tuple[Any, ...]) -> _Frame:
    _, kind, request_id = fields[:3]
    if kind not in classes:
        raise Malformed(f"unknown kind {kind}", request_id)
    return checked(classes[kind], fields[2:], partial(Malformed, request_id=request_id))


def _check_shape(fields: tuple[Any, ...], shape: tuple[type, ...]) -> None:
    """Raises Malformed if the types of the fields after the request id differ from `shape`."""
    if tuple(map(type, fields[3:])) != shape:
        names = ", ".join(expected.__name__ for expected in shape)
        raise Malformed(f"kind {fields[1]} has the fields {names}", fields[2])

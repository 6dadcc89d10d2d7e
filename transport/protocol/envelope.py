"""The frames between clients and nodes: msgpack arrays [version, kind, request_id, ...].

A ZeroMQ message can carry many frames. After the kind come all fields of the frame's class, in
their order. The annotations of the fields are the rules that a received frame must follow.

If any bytes break the protocol, decoding raises Malformed and no other exception. A node refuses a
frame with extra fields. A client ignores them, so that a later release can extend its replies.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum, IntFlag, StrEnum
from functools import cache
from typing import Annotated, Any, ClassVar, NamedTuple, TypeAlias, get_args

import msgpack
from msgspec import Meta, Struct, ValidationError, convert, defstruct
from msgspec.msgpack import Decoder
from msgspec.structs import astuple, fields

from metastore.base.decoding import DECODE_ERRORS, Unsigned, compile_now, describe, pack
from metastore.transport import limits
from metastore.transport.errors import Malformed
from metastore.transport.protocol import rules

PROTOCOL_VERSION = 1
INT_64_MAX = (1 << 63) - 1
SHA256_BYTES = 32
_HEADER_BYTES_MAX = 32  # fits a msgpack array header and three integers of maximum size

_Number: TypeAlias = Annotated[int, Meta(ge=0, le=INT_64_MAX)]


class Kind(IntEnum):
    HELLO = 1  # also the code of the node's Welcome reply
    REQUEST = 2  # also the code of the node's Results reply
    WATCH = 3  # also the code of the node's Watched reply
    CREDIT = 4  # also the code of the node's Events frames, which use up the credit
    CANCEL = 5  # also the code of the node's Canceled frame
    PROGRESS = 6
    BACKUP = 7
    FETCH = 8
    ERROR = 9
    CONFIRM = 10  # also the code of the node's Confirmation reply
    PROVISIONAL = 11  # only nodes send this, in reply to a read with ReadLevel.PROVISIONAL
    WAIT = 12  # also the code of the node's Woken frame


class ErrorCode(StrEnum):
    NOT_LEADER = "not_leader"
    UNAVAILABLE = "unavailable"
    OUTCOME_UNKNOWN = "outcome_unknown"
    INVALID = "invalid"
    TOO_LARGE = "too_large"  # the results do not fit in one reply; a smaller read may succeed
    WRONG_CLUSTER = "wrong_cluster"
    WRONG_VERSION = "wrong_version"
    PERMISSION_DENIED = "permission_denied"  # not applied; the same request will fail again
    NO_SPACE = "no_space"  # not applied, because the store is at or near its hard size limit
    CORRUPT = "corrupt"  # not applied, because this node's data are unreliable; use another node


class ReadLevel(IntEnum):
    LINEARIZABLE = 0
    PROVISIONAL = 1  # linearizable, but the client may have to ask a quorum to confirm the leader
    LOCAL = 2


class Frame(Struct, frozen=True, array_like=True):
    """The base class of all frames. A reply has the `request_id` of the client's frame."""

    kind: ClassVar[Kind]
    request_id: Unsigned

    def encode(self) -> bytes:
        return pack((PROTOCOL_VERSION, self.kind, *astuple(self)))


class Hello(Frame, frozen=True):
    """Requests a Welcome from a node.

    With `other_than`, the node replies when it knows a leader with another id or term, or after two
    election timeouts, which lets a client learn of a new leader without polling."""

    kind = Kind.HELLO
    cluster_id: int = 0  # 0 if any cluster will do
    # The node ID of a leader that the client considers failed. With 0, the node replies once it
    # knows any leader. With None, it replies immediately.
    other_than: int | None = None


class Request(Frame, frozen=True):
    """Operations for the store. With `may_be_forwarded`, a follower forwards them to the leader,
    because the client cannot reach the leader."""

    kind = Kind.REQUEST
    read_level: ReadLevel
    # From schema.encode_request. A write stays encoded, because these bytes go into the log.
    request: Annotated[bytes, Meta(max_length=limits.REQUEST_BYTES_MAX)]
    may_be_forwarded: bool = False


class MemberAddresses(NamedTuple):
    """A member's node ID, and the addresses of its client socket and its status socket."""

    node_id: int
    client: str
    status: str


class TimelineId(NamedTuple):
    """Identifies the timeline of a store. A restore or a recovery keeps the `lineage`."""

    lineage: Unsigned
    # The Unix time of the last restore or recovery, in microseconds; 0 if there was none.
    began_us: Unsigned


NO_TIMELINE = TimelineId(0, 0)


class Welcome(Frame, frozen=True):
    kind = Kind.HELLO
    cluster_id: int
    node_id: int
    leader_id: int  # 0 if no leader is known
    members: tuple[MemberAddresses, ...]
    timeline: TimelineId = NO_TIMELINE  # valid only if `refusal` is empty
    refusal: str = ""  # if set, why the node currently serves only member and alarm requests
    request_limits: limits.RequestLimits = limits.DEFAULT_LIMITS
    voters: tuple[int, ...] = ()  # the voters' node IDs, so clients know where to send Confirm


class Results(Frame, frozen=True):
    kind = Kind.REQUEST
    term: Unsigned  # the node's term when it replied
    # A node that has applied the log up to this index has all that the results show.
    log_index: Unsigned
    results: bytes  # encoded by schema.encode_results


class Quorum(NamedTuple):
    """At least `size` of these fingerprints must arrive. Each belongs to one voter."""

    size: Unsigned
    fingerprints: tuple[bytes, ...]


class ProvisionalResults(Frame, frozen=True):
    """The results of a read, which may be stale until all `quorums` have confirmed the leader in
    reply to Confirm frames that were sent after the call began
    (docs/internals/raft.md#the-client-collects-the-quorum)."""

    kind = Kind.PROVISIONAL
    term: Unsigned  # `term`, `log_index` and `results` mean the same as in Results
    log_index: Unsigned
    results: bytes
    quorums: Annotated[tuple[Quorum, ...], Meta(min_length=1)]


class Confirm(Frame, frozen=True):
    """Asks a follower to confirm its leader and term."""

    kind = Kind.CONFIRM


class Confirmation(Frame, frozen=True):
    kind = Kind.CONFIRM
    # A hash of the follower's term and its link to the leader, which the client compares with the
    # hashes in the leader's provisional reply. Empty if the node follows no leader.
    fingerprint: bytes


class Error(Frame, frozen=True):
    kind = Kind.ERROR
    code: str  # an ErrorCode value; newer releases may send other codes
    message: str
    leader_id: int = 0


# Watches. The request id of its WatchRequest identifies a watch on its connection.

KeyValue: TypeAlias = tuple[bytes, bytes, int, int, int, int]
WatchEvent: TypeAlias = tuple[KeyValue, KeyValue | None]
"""(kv, previous kv), as in schema.py. A kv with version 0 means that the key was deleted. The
previous kv is None if the key was new or if the watch does not have the flag PREV_KV."""


class WatchFlag(IntFlag):
    PREV_KV = 1
    NO_PUT = 2
    NO_DELETE = 4
    PROGRESS = 8  # the client passes progress notifications on to the application
    CURRENT = 16  # end or refuse the watch if the node no longer receives the cluster's changes


ALL_FLAGS = sum(WatchFlag)


class WatchRequest(Frame, frozen=True):
    kind = Kind.WATCH
    key: bytes
    range_end: bytes = b""  # same meaning as in etcd; see operations.py
    start_revision: _Number = 0  # 0 means only future changes
    flags: Annotated[int, Meta(ge=0, le=ALL_FLAGS)] = 0  # a bitmask of WatchFlag values
    credit: _Number = 0


class Credit(Frame, frozen=True):
    kind = Kind.CREDIT
    credit: _Number  # added to the number of Events frames that the node may send


class Cancel(Frame, frozen=True):
    kind = Kind.CANCEL


class ProgressRequest(Frame, frozen=True):
    """Requests a frame without events, which follows all earlier events and uses no credit."""

    kind = Kind.PROGRESS


class Watched(Frame, frozen=True):
    """Confirms the watch, before its first event."""

    kind = Kind.WATCH
    revision: _Number


class Events(Frame, frozen=True):
    kind = Kind.CREDIT
    revision: _Number  # all events up to and including this revision have been sent
    events: bytes = b""  # the encoded events (see decode_event_list); b"" if there are none
    # True if the frame ends partway through a revision, which the next frame continues.
    is_fragment: bool = False


class Canceled(Frame, frozen=True):
    kind = Kind.CANCEL
    # The store's compacted revision if a compaction canceled the watch; otherwise 0.
    compact_revision: _Number = 0
    reason: str = ""
    is_full: bool = False  # True if the node or this connection has reached a limit on watches


class WaitedQueue(NamedTuple):
    """A queue's prefix, and the concurrency limit of the worker's claims."""

    prefix: Annotated[bytes, Meta(max_length=rules.KEY_BYTES_MAX)]
    limit: Annotated[int, Meta(ge=1, le=rules.QUEUE_LIMIT_MAX)] | None


class WaitRequest(Frame, frozen=True):
    """Opens a wait: a watch that gets no events, but at most one Woken. The worker then claims, and
    cancels the wait afterwards. It also cancels the wait when it can take no more messages."""

    kind = Kind.WAIT
    queues: Annotated[tuple[WaitedQueue, ...], Meta(min_length=1, max_length=rules.OPERATIONS_MAX)]
    revision: _Number  # the revision of the worker's last claim
    now_ms: _Number  # the leader's current time, as far as the worker knows


class Woken(Frame, frozen=True):
    """Tells a worker to claim. It reserves no message, so the claim can still find none."""

    kind = Kind.WAIT
    # The positions in `WaitRequest.queues` of all queues that have a message.
    positions: Annotated[tuple[Unsigned, ...], Meta(min_length=1)]


# Backups. The node drops a backup after a Fetch at its end, or after a while without a Fetch.


class BackupRequest(Frame, frozen=True):
    kind = Kind.BACKUP
    # The user on whose behalf a gateway requests the backup. It is only logged.
    user: Annotated[str, Meta(max_length=256)] = ""


class Fetch(Frame, frozen=True):
    kind = Kind.FETCH
    backup_id: int  # the request id of the BackupRequest
    at: _Number  # offset in the backup, in bytes
    length: Annotated[int, Meta(ge=1, le=limits.BACKUP_PIECE_BYTES_MAX)]


class BackupReady(Frame, frozen=True):
    """The description of a backup that can be fetched.

    The backup contains the node's state after the entry `snapshot_index`. `revision` is the store's
    revision at that entry."""

    kind = Kind.BACKUP
    size_bytes: _Number
    revision: _Number
    snapshot_index: _Number
    sha256: Annotated[bytes, Meta(min_length=SHA256_BYTES, max_length=SHA256_BYTES)]


class Fetched(Frame, frozen=True):
    kind = Kind.FETCH
    data: bytes  # shorter than requested only at the end of the backup


ClientWatchFrame: TypeAlias = WatchRequest | WaitRequest | Credit | Cancel | ProgressRequest
NodeWatchFrame: TypeAlias = Watched | Events | Woken | Canceled
ClientBackupFrame: TypeAlias = BackupRequest | Fetch
NodeBackupFrame: TypeAlias = BackupReady | Fetched
ClientFrame: TypeAlias = Hello | Request | Confirm | ClientWatchFrame | ClientBackupFrame
NodeFrame: TypeAlias = (
    Welcome | Results | ProvisionalResults | Confirmation | Error | NodeWatchFrame
)

_CLIENT_FRAMES: Mapping[int, type[ClientFrame]] = {one.kind: one for one in get_args(ClientFrame)}
_NODE_FRAMES: Mapping[int, type[NodeFrame]] = {one.kind: one for one in get_args(NodeFrame)}
_NODE_AND_BACKUP_FRAMES: Mapping[int, type[NodeFrame | NodeBackupFrame]] = {
    one.kind: one for one in get_args(NodeFrame | NodeBackupFrame)
}


class _Header(Struct, array_like=True):
    """The fields with which every frame begins, in every version of the protocol."""

    version: int
    kind: int
    request_id: Unsigned


_decode_header = Decoder(_Header).decode  # skips the other fields without allocating them
_decode_events = Decoder(tuple[WatchEvent, ...]).decode


@cache
def _decoder_of(frame_class: type[Frame]) -> Decoder[Any]:
    """Returns the decoder for the whole array of a frame. The frame's own class cannot serve,
    because it lacks the version and the kind, and its defaults would complete a short array."""
    layout = defstruct(
        frame_class.__name__,
        [(field.name, field.type) for field in fields(frame_class)],
        bases=(_Header,),
        forbid_unknown_fields=frame_class in get_args(ClientFrame),
    )
    return Decoder(layout)


compile_now(_decoder_of, _NODE_AND_BACKUP_FRAMES.values())


def decode_client_frame(data: bytes) -> ClientFrame:
    """Decodes a frame that a node received from a client.

    Raises Malformed, which contains the request id if it could be read."""
    return _decode(data, _CLIENT_FRAMES, limits.CLIENT_FRAME_BYTES_MAX)


def decode_node_frame(data: bytes) -> NodeFrame:
    """Decodes a frame that a client received from a node. Raises Malformed if it is invalid."""
    return _decode(data, _NODE_FRAMES, limits.REPLY_FRAME_BYTES_MAX)


def decode_node_or_backup_frame(data: bytes) -> NodeFrame | NodeBackupFrame:
    """Decodes a frame from a node for a client that may fetch a backup. Raises Malformed."""
    return _decode(data, _NODE_AND_BACKUP_FRAMES, limits.REPLY_FRAME_BYTES_MAX)


def _decode[Decoded: Frame](
    data: bytes, classes: Mapping[int, type[Decoded]], bytes_max: int
) -> Decoded:
    if len(data) > bytes_max:
        raise Malformed(f"frame exceeds {bytes_max} bytes")
    try:
        header = _decode_header(data)
    except ValidationError:
        raise Malformed("a frame must be an array [version, kind, request id, ...]") from None
    except DECODE_ERRORS as error:
        raise Malformed(describe(error)) from None
    if header.version != PROTOCOL_VERSION:
        reason = f"protocol version {header.version}, this node supports {PROTOCOL_VERSION}"
        raise Malformed(reason, header.request_id, ErrorCode.WRONG_VERSION)
    frame_class = classes.get(header.kind)
    if frame_class is None:
        raise Malformed(f"unknown kind {header.kind}", header.request_id)
    decoder = _decoder_of(frame_class)
    try:
        return frame_class(*astuple(decoder.decode(data))[2:])
    except DECODE_ERRORS as error:
        reason = describe(error, decoder.type)
        if reason.startswith("expected array"):  # the frame has the wrong number of fields
            names = ", ".join(frame_class.__struct_fields__)
            reason = f"a {frame_class.__name__} frame must have the fields {names}"
        raise Malformed(reason, header.request_id) from None


def peek_request_id(data: bytes) -> int:
    """Returns the request id of a frame that is too large to be decoded, or 0 if it has none."""
    # A raw Unpacker is safe on hostile input here: it gets few bytes and builds no containers.
    unpacker = msgpack.Unpacker(max_array_len=0, max_map_len=0)  # noqa: TID251
    unpacker.feed(data[:_HEADER_BYTES_MAX])
    try:
        unpacker.read_array_header()
        return convert([unpacker.unpack() for _ in _Header.__struct_fields__], _Header).request_id
    except Exception:  # the exceptions of msgpack have no common base class
        return 0


def encode_event_list(events: Sequence[WatchEvent]) -> bytes:
    return pack(events)


def decode_event_list(data: bytes) -> Sequence[WatchEvent]:
    """Returns the events of an EVENTS frame; b"" means no events. Raises Malformed."""
    try:
        return _decode_events(data) if data else ()
    except DECODE_ERRORS as error:
        raise Malformed(f"events: {describe(error)}") from None

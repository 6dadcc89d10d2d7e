"""The frames of watches, from clients to nodes and from nodes to clients.

envelope.py reads the kind of a frame and calls this module. Decoding is strict: if bytes break the
protocol, it raises Malformed and no other exception.

    WATCH    client [v, 3, id, key, range_end, start_revision, flags, credit]
    CREDIT   client [v, 4, id, count]        allows `count` more EVENTS frames with events
    CANCEL   client [v, 5, id]
    PROGRESS client [v, 6, id]               requests an EVENTS frame without events, which follows
                                             all earlier events of the watch
    WATCHED  node   [v, 3, id, revision]     confirms the watch, before its first event
    EVENTS   node   [v, 4, id, revision, events, is_fragment]
    CANCELED node   [v, 5, id, compact_revision, reason]

`v` is the protocol version. `id` is the request id of the WATCH frame, which identifies the watch
on its connection. `events` is an encoded list of [kv, prev | nil]. An EVENTS frame without events
only reports progress and uses no credit.

If `is_fragment` is false, all events up to and including `revision` have been sent. If
`is_fragment` is true, more events of this revision follow.
"""

import struct
from collections.abc import Sequence
from enum import IntFlag
from typing import Any, NamedTuple, TypeAlias

import msgpack

from metastore.transport.errors import Malformed
from metastore.transport.protocol.framing import PROTOCOL_VERSION, Kind, check_shape, pack

INT_64_MAX = (1 << 63) - 1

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


class Watch(NamedTuple):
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


ClientWatchFrame: TypeAlias = Watch | Credit | Cancel | ProgressRequest
NodeWatchFrame: TypeAlias = Watched | Events | Canceled

# encode_events writes the msgpack bytes itself. Many watches share one encoded event list, and only
# the head before the list differs.
_EVENTS_HEAD = struct.Struct(">BBBBQBQBI")
_ARRAY_6, _UINT_64, _BIN_32 = 0x96, 0xCF, 0xC6
_FALSE, _TRUE = b"\xc2", b"\xc3"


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


_RECORD = (bytes, bytes, int, int, int, int)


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
        return Watch(*fields[2:])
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

"""Encodes the payloads between the leader and a follower that forwards requests.

These payloads use the sockets of the peers, but are no Raft messages. No msgpack message begins
with their first byte. A node of an earlier release counts them as malformed and continues. If any
bytes are invalid, decoding raises MalformedMessage and no other exception.

    MARK + [1, instance, term, start, first, [[client, user, request], ...]]    REQUESTS
    MARK + [2, instance, [frame, ...]]                                          ANSWERS
    MARK + [3, instance, first, last]                                           LOST
"""

import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack

from metastore.node.codec import MalformedMessage
from metastore.transport.limits import CLIENT_FRAMES_MAX, PEER_PAYLOAD_BYTES_MAX
from metastore.transport.protocol.schema import REQUEST_BYTES_MAX

MARK: Final = b"\xc1fwd"
_INSTANCE_ID = struct.Struct(">QQ")
INSTANCE_ID_BYTES: Final = _INSTANCE_ID.size
CLIENT_BYTES_MAX: Final = 255  # maximum size of a ZeroMQ routing id
USER_CHARACTERS_MAX: Final = 40  # length of a public key in Z85
ROWS_MAX: Final = CLIENT_FRAMES_MAX  # requests or answers in one payload
_NUMBER_MAX: Final = (1 << 63) - 1
_REQUESTS, _ANSWERS, _LOST = 1, 2, 3


class ForwardedRequest(NamedTuple):
    client: bytes  # id of the client's connection to the follower
    user: str  # the client's public key, or "" without encryption
    request: bytes  # encoded by schema.encode_request; not decoded here


class Requests(NamedTuple):
    """Requests with consecutive numbers from `first` on. A payload without requests asks whether
    all requests before `first` have arrived."""

    instance_id: bytes  # identifies the follower's process
    term: int  # term in which the receiver leads, according to the follower
    start: int  # all requests from this number on were sent to this leader, in order
    first: int
    requests: Sequence[ForwardedRequest]


class Answers(NamedTuple):
    """Frames for clients. The request ids in the frames are the numbers of the requests."""

    instance_id: bytes
    frames: Sequence[bytes]


class Lost(NamedTuple):
    """The requests from `first` to `last`, both included, were not accepted and never will be."""

    instance_id: bytes
    first: int
    last: int


Forwarded: TypeAlias = Requests | Answers | Lost


def instance_id_of(directory_id: int, incarnation: int) -> bytes:
    """Returns the identifier of one process of a node."""
    return _INSTANCE_ID.pack(directory_id, incarnation)


def is_forwarded(payload: bytes) -> bool:
    """Returns whether this module can decode the payload."""
    return payload.startswith(MARK)


def encode(frame: Forwarded) -> bytes:
    kind = {Requests: _REQUESTS, Answers: _ANSWERS, Lost: _LOST}[type(frame)]
    packed: bytes = msgpack.packb((kind, *frame))
    return MARK + packed


def decode(payload: bytes) -> Forwarded:
    if not is_forwarded(payload) or len(payload) > PEER_PAYLOAD_BYTES_MAX:
        raise MalformedMessage("this is no forwarded payload")
    try:
        fields = msgpack.unpackb(payload[len(MARK) :], use_list=True, max_array_len=ROWS_MAX)
    except Exception as error:  # the decoder's own errors have no common base
        raise MalformedMessage(f"not msgpack: {type(error).__name__}") from None
    if type(fields) is not list or len(fields) < 2 or type(fields[1]) is not bytes:
        raise MalformedMessage("a forwarded payload is an array of kind, instance id and more")
    if len(fields[1]) != INSTANCE_ID_BYTES:
        raise MalformedMessage(f"an instance id has {INSTANCE_ID_BYTES} bytes")
    shape = [type(field) for field in fields]
    if shape == [int, bytes, int, int, int, list] and fields[0] == _REQUESTS:
        term, start, first = map(_number, fields[2:5])
        if start > first:
            raise MalformedMessage("a forwarded request from before its start")
        return Requests(fields[1], term, start, first, [_request(row) for row in fields[5]])
    if shape == [int, bytes, list] and fields[0] == _ANSWERS:
        if not all(type(frame) is bytes for frame in fields[2]):
            raise MalformedMessage("an answer is not bytes")
        return Answers(fields[1], fields[2])
    if shape == [int, bytes, int, int] and fields[0] == _LOST:
        return Lost(fields[1], _number(fields[2]), _number(fields[3]))
    raise MalformedMessage("a forwarded payload of unknown kind or shape")


def _number(value: int) -> int:
    if not 0 < value <= _NUMBER_MAX:
        raise MalformedMessage("a term or number is from 1 to 2^63-1")
    return value


def _request(row: Any) -> ForwardedRequest:
    if type(row) is not list or [type(field) for field in row] != [bytes, str, bytes]:
        raise MalformedMessage("a forwarded request is [client, user, request]")
    client, user, request = row
    if len(client) > CLIENT_BYTES_MAX or len(user) > USER_CHARACTERS_MAX:
        raise MalformedMessage("the client of a forwarded request has too long a name")
    if len(request) > REQUEST_BYTES_MAX:
        raise MalformedMessage(f"a forwarded request over {REQUEST_BYTES_MAX} bytes")
    return ForwardedRequest(client, user, request)

"""Fuzz targets for the input from etcd clients: HTTP/2, its header fields, gRPC and JSON."""

import gzip
from collections.abc import Sequence

from hpack import Decoder

from integration.fuzzing.mutation import Parts
from integration.fuzzing.targets import Target, each, of_one
from metastore.etcd.calls import ApiError, Caller
from metastore.etcd.grpc import heads
from metastore.etcd.grpc.framing import MessageReader, framed
from metastore.etcd.http2.connection import (
    ConnectionTerminated,
    DataReceived,
    RequestReceived,
    ServerConnection,
)
from metastore.etcd.http2.fields import read_fields, write_fields
from metastore.etcd.http2.frames import (
    HEADER_BYTES,
    PREFACE,
    ConnectionFailed,
    FrameType,
    encode_frame,
)
from metastore.etcd.http2.requests import RequestMalformed
from metastore.etcd.limits import METADATA_BYTES_MAX, message_bytes_max
from metastore.etcd.protocol.messages import rpc
from metastore.etcd.web.json_messages import JsonInvalid, JsonStream, to_message

FIELDS = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/etcdserverpb.KV/Put"),
    (b":authority", b"localhost"),
    (b"content-type", b"application/grpc"),
    (b"grpc-timeout", b"5S"),
    (b"te", b"trailers"),
)
# ":path: /etcd" and "x: yes" as other encoders write them.
_HUFFMAN = bytes.fromhex("448460a9249f4081f383f4547f")
_SIZE_OF_TABLE = b"\x3f\xe1\x1f"
_JSON_TXN = (
    b'{"compare": [{"key": "aw==", "target": "MOD", "mod_revision": "3"}], "success": [{'
    b'"request_txn": {"failure": [{"request_put": {"key": [107], "lease": 7, "prev_kv": true}}]}}]}'
)
_BLOCK = write_fields(FIELDS)
_END_STREAM, _END_HEADERS = 1, 4
_REQUEST = framed(b"\x0a\x01k\x12\x01v")


class Over(Exception):
    """The connection was closed correctly, because the client violated the protocol."""


def targets() -> Sequence[Target]:
    return (
        Target("http2 connection", _conversations(), _serve, (Over,)),
        Target(
            "grpc request head",
            each(
                _SIZE_OF_TABLE + _BLOCK,
                b"\x83\x86" + _HUFFMAN + b"\xbe",
                write_fields([*FIELDS, (b"grpc-encoding", b"gzip"), (b"token", b"t")]),
            ),
            of_one(_read_head),
            (ConnectionFailed, RequestMalformed),
        ),
        Target(
            "grpc messages",
            (
                (_REQUEST, _REQUEST + _REQUEST[:3], _REQUEST[3:]),
                (b"\x01\x00\x00\x00" + bytes((len(gzip.compress(b"k")),)), gzip.compress(b"k")),
            ),
            _read_messages,
            (ApiError,),
        ),
        Target("json request", each(_JSON_TXN), _read_json, (JsonInvalid,)),
    )


def _conversations() -> Sequence[Parts]:
    opened = encode_frame(FrameType.HEADERS, _END_HEADERS, 1, _BLOCK)
    data = encode_frame(FrameType.DATA, _END_STREAM, 1, _REQUEST)
    settings = encode_frame(FrameType.SETTINGS, 0, 0, b"\0\4\0\0\0\1")
    window = encode_frame(FrameType.WINDOW_UPDATE, 0, 0, b"\0\0\1\0")
    return (
        (settings, opened, data, window),
        (
            encode_frame(FrameType.HEADERS, _END_STREAM, 1, _BLOCK[:20]),
            encode_frame(FrameType.CONTINUATION, _END_HEADERS, 1, _BLOCK[20:]),
            encode_frame(FrameType.PING, 0, 0, bytes(8)),
        ),
        (
            opened,
            encode_frame(FrameType.DATA, 8, 1, b"\2" + _REQUEST + b"\0\0"),
            encode_frame(FrameType.RST_STREAM, 0, 1, b"\0\0\0\x08"),
            encode_frame(FrameType.PRIORITY, 0, 3, bytes(5)),
            encode_frame(FrameType.GOAWAY, 0, 0, bytes(8)),
        ),
    )


def _serve(parts: Parts) -> None:
    """Replies to every complete request. The output must be whole frames for any input."""
    connection = ServerConnection(heads.head_reader(heads.Methods(()), Caller()), lambda: 0.0)
    for data in (PREFACE, *parts):
        for event in connection.receive(data):
            if isinstance(event, RequestReceived | DataReceived) and event.is_complete:
                connection.send(
                    event.stream_id, headers=heads.HEADERS, data=_REQUEST, trailers=heads.OK
                )
            elif isinstance(event, ConnectionTerminated):
                _check_frames(connection.take_output())
                raise Over(event.reason)
        _check_frames(connection.take_output())


def _check_frames(output: bytes) -> None:
    place = 0
    while place < len(output):
        place += HEADER_BYTES + int.from_bytes(output[place : place + 3])
    if place != len(output):
        raise AssertionError("the last frame is cut off")


def _read_head(block: bytes) -> None:
    fields = read_fields(Decoder(METADATA_BYTES_MAX), block[:METADATA_BYTES_MAX])
    heads.head_reader(heads.Methods(()), Caller())(fields)


def _read_messages(parts: Parts) -> None:
    reader = MessageReader(b"gzip", message_bytes_max())
    for part in parts:
        reader.feed(part)
        if reader.missing_bytes < 0:
            raise AssertionError("missing_bytes is negative")


def _read_json(parts: Parts) -> None:
    stream = JsonStream()
    for part in parts:
        for value in stream.add(part.decode(errors="replace")):
            to_message(rpc.TxnRequest, value)
    stream.finish()

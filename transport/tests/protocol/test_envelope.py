"""Frames between clients and nodes: encoding and decoding. Invalid frames are Malformed."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.transport.errors import Malformed
from metastore.transport.limits import CLIENT_FRAME_BYTES_MAX
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import (
    Error,
    ErrorCode,
    Hello,
    MemberAddresses,
    ReadLevel,
    Request,
    Results,
    Welcome,
    decode_client_frame,
    decode_node_frame,
)
from metastore.transport.protocol.schema import REQUEST_BYTES_MAX

LARGEST_ID = (1 << 64) - 1


def pack(*fields: Any) -> bytes:
    return bytes(msgpack.packb(fields))


@given(st.integers(0, LARGEST_ID), st.sampled_from(ReadLevel), st.binary(max_size=300))
def test_encoded_requests_and_results_decode_to_the_same_values(
    request_id: int, level: ReadLevel, data: bytes
) -> None:
    frame = envelope.encode_request_frame(request_id, level, data)
    assert decode_client_frame(frame) == Request(request_id, level, data)
    assert msgpack.unpackb(frame) == [1, 2, request_id, level, data]
    frame = envelope.encode_results_frame(request_id, data, term=LARGEST_ID, index=7)
    assert decode_node_frame(frame) == Results(request_id, data, LARGEST_ID, 7)
    assert msgpack.unpackb(frame) == [1, 2, request_id, LARGEST_ID, 7, data]


def test_encoded_hello_welcome_and_error_frames_decode_to_the_same_values() -> None:
    assert decode_client_frame(envelope.encode_hello(7, 99)) == Hello(7, 99)
    members = [(1, "tcp://a:1", "tcp://a:2"), (2, "tcp://b:1", "tcp://b:2")]
    welcome = decode_node_frame(envelope.encode_welcome(7, 99, 1, 2, members))
    assert welcome == Welcome(7, 99, 1, 2, tuple(MemberAddresses(*m) for m in members))
    error = envelope.encode_error(7, ErrorCode.NOT_LEADER, "go there", 3)
    assert decode_node_frame(error) == Error(7, "not_leader", "go there", 3)


def test_the_largest_request_fits_a_frame() -> None:
    frame = envelope.encode_request_frame(LARGEST_ID, 0, bytes(REQUEST_BYTES_MAX))
    assert len(frame) <= CLIENT_FRAME_BYTES_MAX
    decode_client_frame(frame)


def test_a_request_over_the_limit_is_malformed() -> None:
    frame = envelope.encode_request_frame(5, 0, bytes(REQUEST_BYTES_MAX + 1))
    with pytest.raises(Malformed, match="request over") as caught:
        decode_client_frame(frame)
    assert caught.value.request_id == 5


@pytest.mark.parametrize("claimed", [0, 6, 8, 1 << 31])
def test_a_request_with_a_wrong_length_field_is_malformed(claimed: int) -> None:
    frame = envelope.encode_request_frame(5, 0, b"request")
    head = frame[: -len(b"request") - 4]
    with pytest.raises(Malformed):
        decode_client_frame(head + claimed.to_bytes(4, "big") + b"request")


def test_a_frame_over_the_limit_is_refused_before_it_is_decoded() -> None:
    with pytest.raises(Malformed, match="frame over"):
        decode_client_frame(b"\xc1" * (CLIENT_FRAME_BYTES_MAX + 1))


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        b"\xc1",
        b"\xdd\xff\xff\xff\xff",  # an array of four thousand million
        b"\xc6\x3f\xff\xff\xff",  # a length of a gigabyte without the data
        b"\x91" * 5000,
        pack(1, 2, 3, 0, b"x") + b"more",
        pack(),
        pack(1),
        pack("1", 2, 3, 0, b"x"),
        pack(True, 2, 3, 0, b"x"),
        pack(1, "2", 3, 0, b"x"),
        pack(1, 2, "3", 0, b"x"),
        pack(1, 2, True, 0, b"x"),
        pack(1, 2, -3, 0, b"x"),
        pack(1, 2, 3, "0", b"x"),
        pack(1, 2, 3, False, b"x"),
        pack(1, 2, 3, 3, b"x"),
        pack(1, 2, 3, -1, b"x"),
        pack(1, 2, 3, 0, "x"),
        pack(1, 2, 3, 0),
        pack(1, 2, 3, 0, b"x", 0),
        pack(1, 1, 3, b""),
        pack(1, 9, 3, "code", "message", 0),
        pack(1, 8, 3),
        msgpack.packb({1: 2}),
        msgpack.packb(msgpack.ExtType(4, b"x")),
    ],
)
def test_an_invalid_frame_from_a_client_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_client_frame(frame)


def test_a_frame_of_another_version_raises_wrong_version_with_its_request_id() -> None:
    with pytest.raises(Malformed) as caught:
        decode_client_frame(pack(2, 2, 77, "whatever version 2 has"))
    assert (caught.value.request_id, caught.value.code) == (77, ErrorCode.WRONG_VERSION)


@pytest.mark.parametrize(
    "frame",
    [
        pack(1, 2, 3, 1, "results"),
        pack(1, 2, 3, b"results"),
        pack(1, 2, 3, -1, b"results"),
        pack(1, 9, 3, 5, "m", 0),
        pack(1, 1, 3, 9, 1, 0, [[1, "a"]]),
        pack(1, 1, 3, 9, 1, 0, [[1, b"a", "b"]]),
        pack(1, 1, 3, 9, 1, 0, "members"),
        pack(1, 7, 3),
    ],
)
def test_an_invalid_frame_from_a_node_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_node_frame(frame)

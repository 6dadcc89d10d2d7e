"""Tests the frames between clients and nodes."""

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from metastore.transport.errors import Malformed
from metastore.transport.limits import BACKUP_PIECE_BYTES_MAX, CLIENT_FRAME_BYTES_MAX
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import (
    ALL_FLAGS,
    INT_64_MAX,
    REQUEST_ID_MAX,
    BackupReady,
    BackupRequest,
    Cancel,
    Canceled,
    Credit,
    Error,
    ErrorCode,
    Events,
    Fetch,
    Fetched,
    Hello,
    MemberAddresses,
    ProgressRequest,
    ReadLevel,
    Request,
    Results,
    Watched,
    WatchRequest,
    Welcome,
    decode_array,
    decode_client_frame,
    decode_event_list,
    decode_node_backup_frame,
    decode_node_frame,
    encode_event_list,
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


IDS = st.integers(0, REQUEST_ID_MAX)
NUMBERS = st.integers(0, INT_64_MAX)
RECORDS = st.tuples(st.binary(), st.binary(), NUMBERS, NUMBERS, NUMBERS, st.integers(-5, 5))


@given(IDS, st.binary(), st.binary(), NUMBERS, st.integers(0, ALL_FLAGS), NUMBERS)
def test_encoded_client_frames_of_watches_decode_to_the_same_values(
    request_id: int, key: bytes, range_end: bytes, start: int, flags: int, credit: int
) -> None:
    frame = envelope.encode_watch(request_id, key, range_end, start, flags, credit)
    assert decode_client_frame(frame) == WatchRequest(
        request_id, key, range_end, start, flags, credit
    )
    assert msgpack.unpackb(frame) == [1, 3, request_id, key, range_end, start, flags, credit]
    frame = envelope.encode_credit(request_id, credit)
    assert decode_client_frame(frame) == Credit(request_id, credit)
    assert decode_client_frame(envelope.encode_cancel(request_id)) == Cancel(request_id)
    frame = envelope.encode_progress_request(request_id)
    assert decode_client_frame(frame) == ProgressRequest(request_id)


@given(IDS, NUMBERS, st.lists(st.tuples(RECORDS, st.none() | RECORDS)), st.booleans())
def test_encoded_node_frames_of_watches_decode_to_the_same_values(
    request_id: int, revision: int, events: list[Any], is_fragment: bool
) -> None:
    data = encode_event_list(events)
    frame = envelope.encode_events(request_id, revision, data, is_fragment)
    assert decode_node_frame(frame) == Events(request_id, revision, data, is_fragment)
    assert msgpack.unpackb(frame) == [1, 4, request_id, revision, data, is_fragment]
    assert list(decode_event_list(data)) == events
    frame = envelope.encode_watched(request_id, revision)
    assert decode_node_frame(frame) == Watched(request_id, revision)
    frame = envelope.encode_canceled(request_id, revision, "a reason")
    assert decode_node_frame(frame) == Canceled(request_id, revision, "a reason")


def test_a_progress_notification_has_no_events() -> None:
    frame = decode_node_frame(envelope.encode_events(3, 8))
    assert frame == Events(3, 8, b"", False)
    assert decode_event_list(b"") == ()


@pytest.mark.parametrize(
    "frame",
    [
        pack(1, 3, 1, "key", b"", 0, 0, 0),
        pack(1, 3, 1, b"key", None, 0, 0, 0),
        pack(1, 3, 1, b"key", b"", -1, 0, 0),
        pack(1, 3, 1, b"key", b"", 1 << 63, 0, 0),
        pack(1, 3, 1, b"key", b"", True, 0, 0),
        pack(1, 3, 1, b"key", b"", 0, -1, 0),
        pack(1, 3, 1, b"key", b"", 0, ALL_FLAGS + 1, 0),
        pack(1, 3, 1, b"key", b"", 0, 0, -1),
        pack(1, 3, 1, b"key", b"", 0, 0, 1 << 63),
        pack(1, 3, 1, b"key", b"", 0, 0),
        pack(1, 3, 1, b"key", b"", 0, 0, 0, 0),
        pack(1, 3, -1, b"key", b"", 0, 0, 0),
        pack(1, 4, 1),
        pack(1, 4, 1, -1),
        pack(1, 4, 1, 1.0),
        pack(1, 4, 1, 1 << 63),
        pack(1, 5, 1, 1),
        pack(1, 6, 1, 1),
        pack(1, 10, 1),
    ],
)
def test_an_invalid_watch_frame_from_a_client_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_client_frame(frame)


@pytest.mark.parametrize(
    "frame",
    [
        pack(1, 3, 1),
        pack(1, 3, 1, -1),
        pack(1, 3, 1, b"1"),
        pack(1, 4, 1, 1, b""),
        pack(1, 4, 1, 1, "", False),
        pack(1, 4, 1, 1, b"", 0),
        pack(1, 4, 1, -1, b"", False),
        pack(1, 5, 1, 0),
        pack(1, 5, 1, -1, ""),
        pack(1, 5, 1, 0, b""),
        pack(1, 6, 1),
    ],
)
def test_an_invalid_watch_frame_from_a_node_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_node_frame(frame)


GOOD = (b"k", b"v", 1, 1, 1, 0)


@pytest.mark.parametrize(
    "data",
    [
        b"\xc1",
        b"\xdd\xff\xff\xff\xff",
        b"\x91" * 5000,
        pack() + b"more",
        msgpack.packb({1: 2}),
        pack(GOOD),
        pack((GOOD,)),
        pack((GOOD, GOOD, GOOD)),
        pack((None, None)),
        pack((GOOD[:5], None)),
        pack(((*GOOD[:5], True), None)),
        pack((("k", *GOOD[1:]), None)),
        pack((GOOD, b"")),
        pack((GOOD, (*GOOD, 0))),
    ],
)
def test_an_invalid_event_list_is_malformed(data: bytes) -> None:
    with pytest.raises(Malformed):
        decode_event_list(data)


def decode_answer(frame: bytes) -> Any:
    return decode_node_backup_frame(decode_array(frame, 1 << 20))


@given(IDS, IDS, NUMBERS, st.integers(1, BACKUP_PIECE_BYTES_MAX))
def test_encoded_client_frames_of_backups_decode_to_the_same_values(
    own: int, backup: int, at: int, size: int
) -> None:
    assert decode_client_frame(envelope.encode_backup_request(own)) == BackupRequest(own)
    frame = envelope.encode_fetch(own, backup, at, size)
    assert decode_client_frame(frame) == Fetch(own, backup, at, size)
    assert msgpack.unpackb(frame) == [1, 8, own, backup, at, size]


@given(IDS, NUMBERS, NUMBERS, NUMBERS, st.binary(min_size=32, max_size=32), st.binary())
def test_encoded_node_frames_of_backups_decode_to_the_same_values(
    own: int, size: int, revision: int, index: int, sha256: bytes, data: bytes
) -> None:
    frame = envelope.encode_backup_ready(own, size, revision, index, sha256)
    assert decode_answer(frame) == BackupReady(own, size, revision, index, sha256)
    assert msgpack.unpackb(frame) == [1, 7, own, size, revision, index, sha256]
    assert decode_answer(envelope.encode_fetched(own, data)) == Fetched(own, data)


@pytest.mark.parametrize(
    "frame",
    [
        pack(1, 7, 1, 0),
        pack(1, 8, 1, 1, 0),
        pack(1, 8, 1, 1, -1, 10),
        pack(1, 8, 1, 1, 1 << 63, 10),
        pack(1, 8, 1, 1, 0, 0),
        pack(1, 8, 1, 1, 0, BACKUP_PIECE_BYTES_MAX + 1),
        pack(1, 8, 1, 1, "0", 10),
    ],
)
def test_an_invalid_backup_frame_from_a_client_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_client_frame(frame)


@pytest.mark.parametrize(
    "frame",
    [
        pack(1, 7, 1, 1, 1, 1, b"short"),
        pack(1, 7, 1, -1, 1, 1, bytes(32)),
        pack(1, 7, 1, 1, 1, 1),
        pack(1, 8, 1, "text"),
        pack(1, 8, 1),
    ],
)
def test_an_invalid_backup_frame_from_a_node_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_answer(frame)

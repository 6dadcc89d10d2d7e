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
    Frame,
    Hello,
    MemberAddresses,
    ProgressRequest,
    ReadLevel,
    Request,
    Results,
    TimelineId,
    Watched,
    WatchRequest,
    Welcome,
    decode_client_frame,
    decode_event_list,
    decode_node_frame,
    decode_node_or_backup_frame,
    encode_event_list,
)
from metastore.transport.protocol.schema import REQUEST_BYTES_MAX

LARGEST_ID = (1 << 64) - 1


def pack(*fields: Any) -> bytes:
    return bytes(msgpack.packb(fields))


MEMBERS = (MemberAddresses(1, "tcp://a:1", "tcp://a:2"),)
QUORUM = envelope.Quorum(1, (b"f", b"g"))
WAITED = envelope.WaitedQueue(b"q/#", 3)
# Each frame, and its array after the version (docs/internals/wire-format.md).
FROM_CLIENTS = {
    Hello(7, 99): (1, 7, 99, None),
    Hello(7, 99, other_than=2): (1, 7, 99, 2),
    Request(LARGEST_ID, ReadLevel.LOCAL, b"r"): (2, LARGEST_ID, 2, b"r", False),
    Request(7, ReadLevel.LINEARIZABLE, b"r", may_be_forwarded=True): (2, 7, 0, b"r", True),
    WatchRequest(7, b"a", b"b", INT_64_MAX, ALL_FLAGS, 4): (3, 7, b"a", b"b", INT_64_MAX, 31, 4),
    envelope.WaitRequest(7, (WAITED,), 8, 9): (12, 7, (WAITED,), 8, 9),
    Credit(7, INT_64_MAX): (4, 7, INT_64_MAX),
    Cancel(7): (5, 7),
    envelope.Confirm(7): (10, 7),
    ProgressRequest(7): (6, 7),
    BackupRequest(7, "ann"): (7, 7, "ann"),
    Fetch(7, LARGEST_ID, 0, BACKUP_PIECE_BYTES_MAX): (8, 7, LARGEST_ID, 0, BACKUP_PIECE_BYTES_MAX),
}
FROM_NODES = {
    Welcome(7, 99, 1, 2, MEMBERS, TimelineId(3, 4), "no"): (
        1,
        7,
        99,
        1,
        2,
        MEMBERS,
        (3, 4),
        "no",
        (1536 << 10, 128),
        (),
    ),
    Results(7, term=LARGEST_ID, log_index=5, results=b"r"): (2, 7, LARGEST_ID, 5, b"r"),
    envelope.Confirmation(7, b"f"): (10, 7, b"f"),
    envelope.ProvisionalResults(7, 4, 5, b"r", (QUORUM,)): (11, 7, 4, 5, b"r", (QUORUM,)),
    Watched(7, INT_64_MAX): (3, 7, INT_64_MAX),
    Events(7, 8, b"e", is_fragment=True): (4, 7, 8, b"e", True),
    envelope.Woken(7, (0, 2)): (12, 7, (0, 2)),
    Canceled(7, 8, "a reason", True): (5, 7, 8, "a reason", True),
    BackupReady(7, 1, 2, 3, bytes(32)): (7, 7, 1, 2, 3, bytes(32)),
    Fetched(7, b"piece"): (8, 7, b"piece"),
    Error(7, ErrorCode.NOT_LEADER, "go there", 3): (9, 7, "not_leader", "go there", 3),
}


def test_every_class_of_frames_has_an_example() -> None:
    assert set(map(type, FROM_CLIENTS | FROM_NODES)) == set(Frame.__subclasses__())


@pytest.mark.parametrize(("frame", "array"), (FROM_CLIENTS | FROM_NODES).items())
def test_a_frame_is_exactly_its_documented_array(frame: Frame, array: tuple[Any, ...]) -> None:
    decode = decode_client_frame if frame in FROM_CLIENTS else decode_node_or_backup_frame
    assert frame.encode() == pack(1, *array)
    assert decode(pack(1, *array)) == frame
    assert envelope.peek_request_id(frame.encode()) == frame.request_id
    with pytest.raises(Malformed):
        decode(pack(1, *array[:-1]))


@pytest.mark.parametrize("array", FROM_CLIENTS.values())
def test_a_node_refuses_a_frame_with_an_extra_field(array: tuple[Any, ...]) -> None:
    with pytest.raises(Malformed, match="must have the fields request_id") as caught:
        decode_client_frame(pack(1, *array, 0))
    assert caught.value.request_id == array[1]


@pytest.mark.parametrize(("frame", "array"), FROM_NODES.items())
def test_a_client_ignores_appended_fields(frame: Frame, array: tuple[Any, ...]) -> None:
    assert decode_node_or_backup_frame(pack(1, *array, 0, {"later": [b"x"]})) == frame


def test_the_error_names_the_invalid_field() -> None:
    with pytest.raises(Malformed, match=r"^range_end: expected bytes, got str$") as caught:
        decode_client_frame(pack(1, 3, 5, b"key", "YQ==", 0, 0, 0))
    assert caught.value.request_id == 5


def test_the_largest_request_fits_a_frame() -> None:
    frame = envelope.Request(LARGEST_ID, 0, bytes(REQUEST_BYTES_MAX)).encode()
    assert len(frame) <= CLIENT_FRAME_BYTES_MAX
    decode_client_frame(frame)


def test_a_request_over_the_limit_is_malformed() -> None:
    frame = envelope.Request(5, 0, bytes(REQUEST_BYTES_MAX + 1)).encode()
    with pytest.raises(Malformed, match=f"request: .* {REQUEST_BYTES_MAX}") as caught:
        decode_client_frame(frame)
    assert caught.value.request_id == 5


@pytest.mark.parametrize("claimed", [0, 6, 8, 1 << 31])
def test_a_request_with_a_wrong_length_field_is_malformed(claimed: int) -> None:
    frame = envelope.Request(5, 0, b"request").encode()
    with pytest.raises(Malformed):
        decode_client_frame(frame.replace(b"\xc4\x07", b"\xc6" + claimed.to_bytes(4, "big")))


def test_a_frame_over_the_limit_is_refused_before_it_is_decoded() -> None:
    with pytest.raises(Malformed, match="frame exceeds"):
        decode_client_frame(b"\xc1" * (CLIENT_FRAME_BYTES_MAX + 1))


@pytest.mark.parametrize(
    "frame",
    [
        b"",
        b"\xc1",
        b"\xdd\xff\xff\xff\xff",  # an array of four thousand million
        b"\xc6\x3f\xff\xff\xff",  # a length of a gigabyte without the data
        b"\x91" * 5000,
        pack(1, 2, 3, 0, b"x", False) + b"more",
        pack(),
        pack(1),
        pack("1", 2, 3, 0, b"x", False),
        pack(True, 2, 3, 0, b"x", False),
        pack(1, "2", 3, 0, b"x", False),
        pack(1, 2, "3", 0, b"x", False),
        pack(1, 2, True, 0, b"x", False),
        pack(1, 2, -3, 0, b"x", False),
        pack(1, 2, 3, "0", b"x", False),
        pack(1, 2, 3, False, b"x", False),
        pack(1, 2, 3, 3, b"x", False),
        pack(1, 2, 3, -1, b"x", False),
        pack(1, 2, 3, 0, "x", False),
        pack(1, 2, 3, 0),
        pack(1, 2, 3, 0, b"x", 0),
        pack(1, 1, 3, b"", None),
        pack(1, 2, 3, 0, msgpack.ExtType(4, b"x"), False),
        pack(1, 7, 3, b"user"),
        pack(1, 7, 3, "u")[:-1] + b"\xff",  # not UTF-8
        pack(1, 7, 3, None)[:-1] + b"\x91" * 5000 + b"\0",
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
        pack(1, 2, 3, 1, 1, "results"),
        pack(1, 2, 3, b"results"),
        pack(1, 2, 3, -1, 1, b"results"),
        pack(1, 2, 3, 1, -1, b"results"),
        pack(1, 9, 3, 5, "m", 0),
        pack(1, 1, 3, 9, 1, 0, [[1, "a"]], [0, 0], "", [1, 1], []),
        pack(1, 1, 3, 9, 1, 0, [[1, b"a", "b"]], [0, 0], "", [1, 1], []),
        pack(1, 1, 3, 9, 1, 0, "members", [0, 0], "", [1, 1], []),
        pack(1, 1, 3, 9, 1, 0, [], [0], "", [1, 1], []),
        Fetched(3, b"").encode(),
    ],
)
def test_an_invalid_frame_from_a_node_is_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed):
        decode_node_frame(frame)


NUMBERS = st.integers(0, INT_64_MAX)
RECORDS = st.tuples(st.binary(), st.binary(), NUMBERS, NUMBERS, NUMBERS, st.integers(-5, 5))


@given(st.lists(st.tuples(RECORDS, st.none() | RECORDS)))
def test_encoded_events_decode_to_the_same_values(events: list[Any]) -> None:
    assert list(decode_event_list(encode_event_list(events))) == events


def test_a_progress_notification_has_no_events() -> None:
    frame = decode_node_frame(envelope.Events(3, 8).encode())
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
        pack(1, 99, 1),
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
        pack(1, 5, 1, -1, "", False),
        pack(1, 5, 1, 0, b"", False),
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
        decode_node_or_backup_frame(frame)

"""Tests that a violation of RFC 9113 ends the stream or the connection, as the RFC requires."""

import itertools
import struct

import pytest

from metastore.etcd.http2.connection import (
    CONTROL_FRAMES_PER_S,
    RESET_COST,
    TURN_S,
    ConnectionTerminated,
    DataReceived,
    Flushed,
    RequestReceived,
    ServerConnection,
    StreamReset,
)
from metastore.etcd.http2.fields import write_fields
from metastore.etcd.http2.frames import PREFACE, FrameType, Http2Error, encode_frame
from metastore.etcd.http2.requests import CONTINUATIONS_MAX, read_request
from metastore.etcd.tests.http2.http2_talk import (
    BLOCK,
    HEADERS,
    TRAILERS,
    frames,
    greeted,
    opened,
    server,
)

END_STREAM, END_HEADERS, PADDED, PRIORITY = 0x1, 0x4, 0x8, 0x20
OPEN = encode_frame(FrameType.HEADERS, END_HEADERS, 1, BLOCK)
ENDED = encode_frame(FrameType.HEADERS, END_HEADERS | END_STREAM, 1, BLOCK)


def u32(value: int) -> bytes:
    return struct.pack(">I", value)


def setting(name: int, value: int) -> bytes:
    return encode_frame(FrameType.SETTINGS, 0, 0, struct.pack(">HI", name, value))


# Of the checks in the libraries, this covers each type of exception, and what older versions miss.
ENDS_CONNECTION = {
    "not HTTP/2": (b"GET / HTTP/1.1\r\n\r\n", Http2Error.PROTOCOL_ERROR),
    "a large frame": (b"\x01\x00\x00\x00\x00\x00\x00\x00\x01", Http2Error.FRAME_SIZE_ERROR),
    "data of no stream": (encode_frame(FrameType.DATA, 0, 0, b"x"), Http2Error.PROTOCOL_ERROR),
    "data of a new stream": (encode_frame(FrameType.DATA, 0, 5, b"x"), Http2Error.PROTOCOL_ERROR),
    "more padding than frame": (
        OPEN + encode_frame(FrameType.DATA, PADDED, 1, b"\x09ab"),
        Http2Error.PROTOCOL_ERROR,
    ),
    "an even stream": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 2, BLOCK),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a stream that depends on itself": (
        encode_frame(FrameType.HEADERS, END_HEADERS | PRIORITY, 1, u32(1) + b"\0" + BLOCK),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a priority of a stream that depends on itself": (
        encode_frame(FrameType.PRIORITY, 0, 1, u32(1) + b"\0"),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a request on a closed stream": (
        OPEN + encode_frame(FrameType.RST_STREAM, 0, 1, u32(8)) + OPEN,
        Http2Error.PROTOCOL_ERROR,
    ),
    "a request on a lower stream": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 5, BLOCK) + OPEN,
        Http2Error.PROTOCOL_ERROR,
    ),
    "fields that cannot be read": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, b"\x80"),
        Http2Error.COMPRESSION_ERROR,
    ),
    "a long integer": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, b"\xff" + b"\x80" * 3000 + b"\x01"),
        Http2Error.COMPRESSION_ERROR,
    ),
    "three table size updates": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, b"\x20\x3f\xe1\x1f\x3f\x0a" + BLOCK),
        Http2Error.COMPRESSION_ERROR,
    ),
    "a small block that expands beyond the limit": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, BLOCK + b"\x90" * 300),
        Http2Error.ENHANCE_YOUR_CALM,
    ),
    "a frame between header fields": (
        encode_frame(FrameType.HEADERS, 0, 1, BLOCK)
        + encode_frame(FrameType.PING, 0, 0, b"8bytes!!"),
        Http2Error.PROTOCOL_ERROR,
    ),
    "fields that go on in another stream": (
        encode_frame(FrameType.HEADERS, 0, 1, BLOCK)
        + encode_frame(FrameType.CONTINUATION, END_HEADERS, 3, b""),
        Http2Error.PROTOCOL_ERROR,
    ),
    "CONTINUATION without HEADERS": (
        encode_frame(FrameType.CONTINUATION, END_HEADERS, 1, b""),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a reset of a new stream": (
        encode_frame(FrameType.RST_STREAM, 0, 1, u32(8)),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a window that is too large": (setting(4, 1 << 31), Http2Error.FLOW_CONTROL_ERROR),
    "frames that are too small": (setting(5, 100), Http2Error.PROTOCOL_ERROR),
    "a promise": (
        encode_frame(FrameType.PUSH_PROMISE, 0, 1, u32(2)),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a short ping": (encode_frame(FrameType.PING, 0, 0, b"x"), Http2Error.FRAME_SIZE_ERROR),
    "a window that overflows": (
        encode_frame(FrameType.WINDOW_UPDATE, 0, 0, u32((1 << 31) - 1)),
        Http2Error.FLOW_CONTROL_ERROR,
    ),
    "a window of a new stream": (
        encode_frame(FrameType.WINDOW_UPDATE, 0, 7, u32(1)),
        Http2Error.PROTOCOL_ERROR,
    ),
}


@pytest.mark.parametrize("name", ENDS_CONNECTION)
def test_a_connection_error_sends_goaway_with_the_error_code_and_reason(name: str) -> None:
    data, code = ENDS_CONNECTION[name]
    connection = server() if name == "not HTTP/2" else greeted()
    connection.take_output()
    failure = connection.receive(data)[-1]
    assert isinstance(failure, ConnectionTerminated)
    assert failure.code == code
    kind, _, _, payload = frames(connection.take_output())[-1]
    assert (kind, struct.unpack_from(">II", payload)[1]) == (FrameType.GOAWAY, code)
    assert payload[8:].decode() == failure.reason
    assert connection.receive(ENDED) == ()


ENDS_STREAM = {
    "no path": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, write_fields([(b":method", b"GET")])),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a field of HTTP/1.1": (
        encode_frame(
            FrameType.HEADERS, END_HEADERS, 1, BLOCK + write_fields([(b"connection", b"close")])
        ),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a name in capitals": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, BLOCK + write_fields([(b"X-A", b"")])),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a line break in a value": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, BLOCK + write_fields([(b"a", b"\n")])),
        Http2Error.PROTOCOL_ERROR,
    ),
    "a line break in a name": (
        encode_frame(FrameType.HEADERS, END_HEADERS, 1, BLOCK + write_fields([(b"a\r\nb", b"")])),
        Http2Error.PROTOCOL_ERROR,
    ),
    "trailers that cross the end of the stream": (
        OPEN
        + encode_frame(FrameType.RST_STREAM, 0, 1, u32(8))
        + encode_frame(FrameType.HEADERS, END_HEADERS | END_STREAM, 1, TRAILERS),
        Http2Error.STREAM_CLOSED,
    ),
    "a path behind other fields": (
        encode_frame(
            FrameType.HEADERS,
            END_HEADERS,
            1,
            write_fields([(b":method", b"GET"), (b"a", b""), (b":path", b"/"), (b":scheme", b"")]),
        ),
        Http2Error.PROTOCOL_ERROR,
    ),
    "more than its window": (
        OPEN + encode_frame(FrameType.DATA, 0, 1, bytes(16_384)) * 4,
        Http2Error.FLOW_CONTROL_ERROR,
    ),
    "data after its end": (
        ENDED + encode_frame(FrameType.DATA, 0, 1, b"x"),
        Http2Error.STREAM_CLOSED,
    ),
    "fields in the middle": (OPEN + OPEN, Http2Error.PROTOCOL_ERROR),
    "fields after its end": (ENDED + ENDED, Http2Error.STREAM_CLOSED),
    "a window that overflows": (
        OPEN + encode_frame(FrameType.WINDOW_UPDATE, 0, 1, u32((1 << 31) - 1)),
        Http2Error.FLOW_CONTROL_ERROR,
    ),
}


@pytest.mark.parametrize("name", ENDS_STREAM)
def test_a_stream_error_resets_only_that_stream(name: str) -> None:
    data, code = ENDS_STREAM[name]
    connection = greeted()
    connection.receive(data)
    assert (FrameType.RST_STREAM, 0, 1, u32(code)) in frames(connection.take_output())
    assert connection.streams_count == 0
    other = encode_frame(FrameType.HEADERS, END_HEADERS | END_STREAM, 3, BLOCK)
    assert opened(connection.receive(other)) == [3]


@pytest.mark.parametrize("authority", [b"/run/etcd.sock", b"#initially=[https://example.com:2379]"])
def test_the_invalid_authorities_that_clients_of_etcd_send_are_accepted(authority: bytes) -> None:
    """Go clients send the path of a Unix socket. Version 3.5.0 sends its list of endpoints."""
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/")]
    block = write_fields([*fields, (b":authority", authority)])
    assert opened(greeted().receive(encode_frame(FrameType.HEADERS, END_HEADERS, 1, block))) == [1]


@pytest.mark.parametrize("kind", [10, 99], ids=["ALTSVC", "unknown"])
def test_extension_frames_are_ignored(kind: int) -> None:
    assert greeted().receive(encode_frame(kind, 0xFF, 7, b"later")) == []


def test_a_ping_is_acknowledged_and_an_acknowledgement_is_ignored() -> None:
    connection = greeted()
    ping = encode_frame(FrameType.PING, 0, 0, b"8 bytes!")
    connection.receive(ping + encode_frame(FrameType.PING, 1, 0, b"8 bytes!"))
    assert frames(connection.take_output()) == [(FrameType.PING, 1, 0, b"8 bytes!")]


def test_padding_is_removed_from_the_data() -> None:
    connection = greeted()
    events = connection.receive(OPEN + encode_frame(FrameType.DATA, PADDED, 1, b"\x02data\0\0"))
    assert events[-1] == DataReceived(1, b"data", False)


@pytest.mark.parametrize("size", range(1, 40, 7))
def test_frames_are_parsed_from_pieces_of_any_size(size: int) -> None:
    data = (
        PREFACE + setting(4, 1000) + OPEN + encode_frame(FrameType.DATA, END_STREAM, 1, b"d" * 50)
    )
    connection, events = server(), []
    for place in range(0, len(data), size):
        events += connection.receive(data[place : place + size])
    assert opened(events) == [1]
    assert events[-1] == DataReceived(1, b"d" * 50, True)


@pytest.mark.parametrize("window", [1, 4, 1 << 20])
def test_a_window_change_by_the_client_applies_to_open_streams(window: int) -> None:
    connection = greeted()
    connection.receive(ENDED + setting(4, 0))
    connection.take_output()
    assert not connection.send(1, headers=HEADERS, data=b"answer", trailers=TRAILERS)
    assert [frame[0] for frame in frames(connection.take_output())] == [FrameType.HEADERS]
    assert (Flushed(1) in connection.receive(setting(4, window))) == (window > 6)
    acknowledged, data, *trailers = frames(connection.take_output())
    assert acknowledged == (FrameType.SETTINGS, 1, 0, b"")
    assert data == (FrameType.DATA, 0, 1, b"answer"[:window])
    assert len(trailers) == (window > 6)


def test_a_shutdown_finishes_open_streams_and_ignores_new_ones() -> None:
    connection = greeted()
    connection.receive(ENDED)
    connection.shut_down()
    assert frames(connection.take_output()) == [(FrameType.GOAWAY, 0, 0, u32(1) + u32(0))]
    late = encode_frame(FrameType.HEADERS, END_HEADERS, 3, BLOCK)  # sent before GOAWAY arrived
    assert connection.receive(late + encode_frame(FrameType.DATA, END_STREAM, 3, b"x")) == []
    connection.send(1, headers=HEADERS, data=b"last", trailers=TRAILERS)
    assert [frame[:3] for frame in frames(connection.take_output())] == [
        (FrameType.HEADERS, END_HEADERS, 1),
        (FrameType.DATA, 0, 1),
        (FrameType.HEADERS, END_HEADERS | END_STREAM, 1),
    ]
    assert connection.streams_count == 0


def requests(*blocks: bytes) -> bytes:
    return b"".join(
        encode_frame(FrameType.HEADERS, END_HEADERS, 2 * i + 1, block)
        for i, block in enumerate(blocks)
    )


def test_a_block_can_begin_with_two_table_size_updates() -> None:
    assert opened(greeted().receive(requests(b"\x20\x3f\xe1\x1f" + BLOCK))) == [1]


def test_a_request_is_cached_only_while_the_hpack_table_is_unchanged() -> None:
    add_a, add_b = BLOCK + b"\x40\x05token\x01a", BLOCK + b"\x40\x05token\x01b"
    second_newest = BLOCK + b"\xbf"
    data = requests(add_a, add_b, second_newest, second_newest, add_b, second_newest)
    heads = [
        event.request for event in greeted().receive(data) if isinstance(event, RequestReceived)
    ]
    assert b"".join(dict(head.fields)[b"token"] for head in heads) == b"abaabb"
    assert heads[2] is heads[3]


# Attacks


@pytest.mark.parametrize(
    "frame",
    [
        encode_frame(FrameType.PING, 0, 0, bytes(8)),
        encode_frame(FrameType.SETTINGS, 0, 0),
        encode_frame(FrameType.PRIORITY, 0, 1, bytes(5)),
        encode_frame(FrameType.WINDOW_UPDATE, 0, 1, u32(1)),
        encode_frame(FrameType.DATA, 0, 1),
        encode_frame(99, 0, 0),
    ],
    ids=["pings", "settings", "priorities", "windows", "empty data", "unknown frames"],
)
def test_a_flood_of_useless_frames_must_wait(frame: bytes) -> None:
    connection = greeted()
    connection.receive(OPEN + frame * (CONTROL_FRAMES_PER_S - 10))
    assert connection.throttle_s_or_none is None
    request = encode_frame(FrameType.HEADERS, END_HEADERS, 3, BLOCK)
    assert opened(connection.receive(frame * 20 + request)) == []
    connection._clock.now = 0.75  # type: ignore[attr-defined]
    assert (connection.receive(b""), connection.throttle_s_or_none) == ([], 0.25)
    connection._clock.now = 1.0  # type: ignore[attr-defined]
    assert opened(connection.receive(b"")) == [3]
    assert connection.throttle_s_or_none is None


def test_pings_below_the_rate_limit_do_not_wait() -> None:
    connection = greeted()
    ping = encode_frame(FrameType.PING, 0, 0, bytes(8))
    for second in range(5):
        connection._clock.now = 2.0 * second  # type: ignore[attr-defined]
        assert connection.receive(ping * (CONTROL_FRAMES_PER_S // 2)) == []
        assert connection.throttle_s_or_none is None


def test_rapid_resets_are_only_slowed_down() -> None:
    connection = greeted()
    ids = range(1, 2 * (CONTROL_FRAMES_PER_S // RESET_COST), 2)
    events = connection.receive(
        b"".join(
            encode_frame(FrameType.HEADERS, END_HEADERS, i, BLOCK)
            + encode_frame(FrameType.RST_STREAM, 0, i, u32(8))
            for i in ids
        )
    )
    assert connection.throttle_s_or_none == 1.0
    connection._clock.now = 1.0  # type: ignore[attr-defined]
    assert opened([*events, *connection.receive(b"")]) == list(ids)


def test_calls_that_are_cancelled_together_do_not_wait() -> None:
    connection = greeted(streams_max=5_000)
    ids = range(1, 6_001, 2)
    connection.receive(
        b"".join(encode_frame(FrameType.HEADERS, END_HEADERS, i, BLOCK) for i in ids)
    )
    connection._clock.now = 4.0  # type: ignore[attr-defined]
    resets = b"".join(encode_frame(FrameType.RST_STREAM, 0, i, u32(8)) for i in ids)
    assert connection.receive(resets) == [StreamReset(i) for i in ids]


def test_streams_above_the_limit_are_refused_until_others_end() -> None:
    connection = greeted(streams_max=2)
    requests = [encode_frame(FrameType.HEADERS, END_HEADERS, i, BLOCK) for i in (1, 3, 5, 7)]
    assert opened(connection.receive(b"".join(requests[:3]))) == [1, 3]
    refused = (FrameType.RST_STREAM, 0, 5, u32(Http2Error.REFUSED_STREAM))
    assert refused in frames(connection.take_output())
    connection.send(1, headers=HEADERS, trailers=TRAILERS)
    assert opened(connection.receive(requests[3])) == [7]


def test_an_endless_header_block_ends_the_connection() -> None:
    connection = greeted(fields_bytes_max=1000)
    connection.receive(encode_frame(FrameType.HEADERS, 0, 1, b"\x00\x7f\xff\xff\x01"))
    part = encode_frame(FrameType.CONTINUATION, 0, 1, b"x" * 500)
    failures = [event for _ in range(5) for event in connection.receive(part)]
    assert [event.code for event in failures if isinstance(event, ConnectionTerminated)] == [
        Http2Error.ENHANCE_YOUR_CALM
    ]


@pytest.mark.parametrize(
    ("count", "outcome"),
    [(CONTINUATIONS_MAX, RequestReceived), (CONTINUATIONS_MAX + 1, ConnectionTerminated)],
)
def test_the_number_of_continuation_frames_is_limited(count: int, outcome: type) -> None:
    [event] = greeted().receive(
        encode_frame(FrameType.HEADERS, 0, 1, BLOCK)
        + encode_frame(FrameType.CONTINUATION, 0, 1) * (count - 1)
        + encode_frame(FrameType.CONTINUATION, END_HEADERS, 1)
    )
    assert isinstance(event, outcome)


def test_the_reason_for_an_invalid_block_does_not_quote_the_block() -> None:
    [event] = greeted().receive(requests(b"\x00" + b"\xff" * 9 + b"secret"))
    assert isinstance(event, ConnectionTerminated)
    assert "secret" not in event.reason


def test_a_connection_yields_when_its_turn_is_over() -> None:
    slow_clock = itertools.count(0.0, 2 * TURN_S).__next__
    connection = ServerConnection(read_request, slow_clock)
    assert opened(connection.receive(PREFACE + requests(BLOCK, BLOCK))) == [1]
    assert connection.throttle_s_or_none == 0.0
    assert opened(connection.receive(b"")) == [3]
    assert (connection.receive(b""), connection.throttle_s_or_none) == ([], None)

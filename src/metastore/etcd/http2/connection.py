"""The server side of an HTTP/2 connection: converts bytes to events, and responses to bytes.

Enforces every rule of RFC 9113 that a client can violate, and throttles a client whose frames cause
work without making a request. A flood never closes the connection, because a client that cancels
many calls may also have watches on it.
"""

import struct
from collections.abc import Callable, Sequence
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from metastore.etcd.http2.fields import EMPTY_TABLE, TABLE_BYTES_DEFAULT, Field
from metastore.etcd.http2.frames import (
    FRAME_BYTES_DEFAULT,
    FRAME_BYTES_MAX,
    HEADER_BYTES,
    PREFACE,
    STREAM_ID_MAX,
    WINDOW_DEFAULT,
    WINDOW_MAX,
    ConnectionFailed,
    FrameFlag,
    FrameType,
    Http2Error,
    Setting,
    encode_frame,
    read_header,
    unpadded,
)
from metastore.etcd.http2.requests import Blocks, RequestMalformed
from metastore.etcd.http2.sending import Sending, Stream, reset

T = TypeVar("T")

# Frames without a request that a client may send in one second. Each frame costs some microseconds,
# so a flood of them costs a few per cent of a core.
CONTROL_FRAMES_PER_S = 10_000
# A reset counts as several frames, because the request may already have reached the node.
RESET_COST = 3
YOUNG_S = 0.1  # a reset of an older stream is an ordinary cancelled or late call
_WINDOW_REFILL_BYTES = 1 << 30

_WHOLE_REQUEST = FrameFlag.END_HEADERS | FrameFlag.END_STREAM
_U32 = struct.Struct(">I")
_SETTING = struct.Struct(">HI")


class Opened(NamedTuple, Generic[T]):
    """A request has started. If `is_complete` is true, the request has no body."""

    stream_id: int
    request: T
    is_complete: bool


class DataReceived(NamedTuple):
    """A part of a request body. The last part has `is_complete` set and may be empty."""

    stream_id: int
    data: bytes
    is_complete: bool


class Abandoned(NamedTuple):
    """The stream was reset. Nothing can be sent on it any more."""

    stream_id: int


class Flushed(NamedTuple):
    """All buffered data of a response has now been sent."""

    stream_id: int


class Failed(NamedTuple):
    """The client violated the protocol. The caller writes the output and closes the connection."""

    code: Http2Error
    reason: str


Event: TypeAlias = Opened[T] | DataReceived | Abandoned | Flushed | Failed


class ServerConnection(Generic[T]):
    """One HTTP/2 connection of a client.

    `read_request` converts the header fields of a request into the value that Opened contains. The
    function may raise RequestMalformed. Its result must depend only on the fields, because equal
    requests are converted only once. `clock` returns seconds.
    """

    def __init__(
        self,
        read_request: Callable[[Sequence[Field]], T],
        clock: Callable[[], float],
        *,
        streams_max: int = 100,
        fields_bytes_max: int = 16 << 10,
    ) -> None:
        self._blocks = Blocks(read_request, fields_bytes_max)
        self._clock = clock
        self._streams_max = streams_max
        self._events: list[Event[T]] = []
        self._unread = b""
        self._has_preface = False
        self._has_settings = False
        self._is_over = False
        self._streams: dict[int, Stream] = {}
        self._last_id = 0  # of the newest stream of the client
        self._accepted_id_max = STREAM_ID_MAX
        # Flow control
        self._received_bytes = 0  # since the client's window was filled up
        self._sending = Sending(self._streams, self._on_flushed)
        # Frames that carry no request
        self._control_count = 0
        self._control_since = clock()
        self._is_throttled = False
        self._sending.output += (
            encode_frame(
                FrameType.SETTINGS,
                0,
                0,
                _SETTING.pack(Setting.MAX_CONCURRENT_STREAMS, streams_max)
                + _SETTING.pack(Setting.MAX_HEADER_LIST_SIZE, fields_bytes_max),
            ),
            # The windows of single streams limit the client, see `widen_window`.
            _window_update(0, WINDOW_MAX - WINDOW_DEFAULT),
        )

    @property
    def streams_count(self) -> int:
        """The number of requests without a complete response."""
        return len(self._streams)

    @property
    def has_begun(self) -> bool:
        """Whether the client has sent its settings or a request."""
        return self._has_settings or self._last_id > 0

    @property
    def throttle_s_or_none(self) -> float | None:
        """The seconds until more frames are processed, if the client has sent too many. The caller
        must stop reading for that long and then call `receive`, even without new bytes."""
        return max(0.0, self._control_since + 1.0 - self._clock()) if self._is_throttled else None

    @property
    def has_output(self) -> bool:
        return bool(self._sending.output)

    def take_output(self) -> bytes:
        """Returns the bytes to write to the client. Each byte is returned only once."""
        output, self._sending.output = self._sending.output, []
        return output[0] if len(output) == 1 else b"".join(output)

    def receive(self, data: bytes) -> Sequence[Event[T]]:
        """Returns the events in these bytes from the client. After Failed all bytes are ignored."""
        if self._is_over:
            return ()
        events = self._events = []
        if self._is_throttled:
            self._on_control(0)
        try:
            self._unread = self._read(self._unread + data if self._unread else data)
        except ConnectionFailed as error:
            self._end(error.code, error.reason)
            events.append(Failed(error.code, error.reason))
        return events

    # Responses

    def send(
        self, stream_id: int, *, headers: bytes = b"", data: bytes = b"", trailers: bytes = b""
    ) -> bool:
        """Sends the next part of a response. `headers` and `trailers` are blocks of
        fields.write_fields. Trailers or NO_TRAILERS end the response. Returns False if some of the
        data must wait for the client; the event Flushed then follows. Does nothing if the stream
        has ended."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return True
        return self._sending.send(stream, headers, data, trailers)

    def widen_window(self, stream_id: int, size: int) -> None:
        """Widens the stream's receive window so that the client can send at least `size` more
        bytes. The initial window is 65,535 bytes."""
        stream = self._streams.get(stream_id)
        if stream is not None and stream.is_receiving and stream.receive_window < size:
            more = max(size, WINDOW_DEFAULT) - stream.receive_window
            stream.receive_window += more
            self._sending.output.append(_window_update(stream_id, more))

    def reset(self, stream_id: int, code: Http2Error = Http2Error.CANCEL) -> None:
        """Ends a stream without a complete response."""
        if self._streams.pop(stream_id, None) is not None:
            self._sending.output.append(reset(stream_id, code))

    def shut_down(self) -> None:
        """Asks the client to open no more streams. Open streams continue."""
        self._accepted_id_max = min(self._accepted_id_max, self._last_id)
        self._go_away(Http2Error.NO_ERROR, "")

    # Reading

    def _read(self, data: bytes) -> bytes:
        """Returns the bytes that must wait: an incomplete frame, or the rest of a flood."""
        offset, end, blocks = 0, len(data), self._blocks
        if not self._has_preface:
            if not data.startswith(PREFACE):
                if PREFACE.startswith(data):
                    return data
                raise ConnectionFailed(
                    Http2Error.PROTOCOL_ERROR, "invalid HTTP/2 connection preface"
                )
            self._has_preface = True
            offset = len(PREFACE)
        while end - offset >= HEADER_BYTES and not self._is_throttled:
            high, low, kind, flags, stream_id = read_header(data, offset)
            size = high << 16 | low
            if size > FRAME_BYTES_DEFAULT:
                raise ConnectionFailed(
                    Http2Error.FRAME_SIZE_ERROR, f"frame too large ({size} bytes)"
                )
            start = offset + HEADER_BYTES
            if start + size > end:
                break
            offset = start + size
            payload = data[start:offset]
            stream_id &= STREAM_ID_MAX
            if blocks.open_stream and (
                kind != FrameType.CONTINUATION or stream_id != blocks.open_stream
            ):
                raise ConnectionFailed(
                    Http2Error.PROTOCOL_ERROR, "header block interrupted by another frame"
                )
            if kind == FrameType.DATA:
                self._on_data(flags, stream_id, payload)
            elif kind == FrameType.HEADERS:
                if flags | FrameFlag.END_STREAM == _WHOLE_REQUEST and stream_id > self._last_id:
                    # The usual case: all fields of a new request in one frame.
                    self._open(stream_id, payload, bool(flags & FrameFlag.END_STREAM))
                else:
                    self._on_headers(flags, stream_id, payload)
            else:
                self._on_control()
                handler = _HANDLERS.get(kind)
                if handler is not None:
                    handler(self, flags, stream_id, payload)
        return data[offset:]

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._received_bytes += size
        if self._received_bytes >= _WINDOW_REFILL_BYTES:
            self._sending.output.append(_window_update(0, self._received_bytes))
            self._received_bytes = 0
        if flags & FrameFlag.PADDED:
            payload = unpadded(payload)
        stream = self._streams.get(stream_id)
        if stream is None or not stream.is_receiving:
            self._on_closed_stream(stream_id)
            return
        is_complete = bool(flags & FrameFlag.END_STREAM)
        stream.receive_window -= size
        if stream.receive_window < 0:
            self._fail(stream_id, Http2Error.FLOW_CONTROL_ERROR)
            return
        if is_complete:
            stream.is_receiving = False
        elif not payload:
            self._on_control()
        self._events.append(DataReceived(stream_id, payload, is_complete))

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if flags & FrameFlag.PADDED:
            payload = unpadded(payload)
        if flags & FrameFlag.PRIORITY:
            if len(payload) < 5:
                raise ConnectionFailed(Http2Error.FRAME_SIZE_ERROR, "truncated priority")
            if _U32.unpack_from(payload)[0] & STREAM_ID_MAX == stream_id:
                raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "stream depends on itself")
            payload = payload[5:]
        if stream_id == 0:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "HEADERS without a stream")
        if flags & FrameFlag.END_HEADERS:
            self._on_block(flags, stream_id, payload)
        else:
            self._blocks.begin(stream_id, flags, payload)

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not self._blocks.open_stream:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        self._blocks.go_on(payload)
        if flags & FrameFlag.END_HEADERS:
            first_flags, block = self._blocks.complete()
            self._on_block(first_flags, stream_id, block)

    def _on_block(self, flags: int, stream_id: int, block: bytes) -> None:
        is_complete = bool(flags & FrameFlag.END_STREAM)
        if stream_id > self._last_id:
            self._open(stream_id, block, is_complete)
            return
        fields = self._blocks.read(block)
        stream = self._streams.get(stream_id)
        if stream is None and fields and fields[0][0].startswith(b":"):
            # Only trailers can cross the end of their stream. This is a new request.
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, f"stream {stream_id} is not new")
        if stream is None or not stream.is_receiving:
            self._on_closed_stream(stream_id)
        elif not is_complete:
            self._fail(stream_id, Http2Error.PROTOCOL_ERROR)
        else:  # trailers; gRPC clients send no fields in them
            stream.is_receiving = False
            self._events.append(DataReceived(stream_id, b"", True))

    def _open(self, stream_id: int, block: bytes, is_complete: bool) -> None:
        if not stream_id & 1:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "stream ID must be odd")
        self._last_id = stream_id
        try:
            request = self._blocks.request_or_none(block)
        except RequestMalformed:
            self._fail(stream_id, Http2Error.PROTOCOL_ERROR)
            return
        if stream_id > self._accepted_id_max:
            return  # sent before the client received the GOAWAY; the client repeats it elsewhere
        if request is None:
            self._fail(stream_id, Http2Error.ENHANCE_YOUR_CALM)
            return
        if len(self._streams) >= self._streams_max:
            self._fail(stream_id, Http2Error.REFUSED_STREAM)
            return
        stream = Stream(stream_id, WINDOW_DEFAULT, self._sending.window_of_new, self._clock())
        stream.is_receiving = not is_complete
        self._streams[stream_id] = stream
        self._events.append(Opened(stream_id, request, is_complete))

    def _on_closed_stream(self, stream_id: int) -> None:
        """Handles a frame of a stream that has ended. Such a frame can arrive after the server has
        ended the stream. Fails the connection if the stream was never open."""
        if stream_id == 0 or stream_id > self._last_id:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, f"stream {stream_id} is not open")
        if stream_id <= self._accepted_id_max:
            self._fail(stream_id, Http2Error.STREAM_CLOSED, cost=1)

    # Frames that carry no request

    def _on_control(self, cost: int = 1) -> None:
        self._control_count += cost
        if self._control_count > CONTROL_FRAMES_PER_S:
            now = self._clock()
            self._is_throttled = now - self._control_since < 1.0
            if not self._is_throttled:
                self._control_count, self._control_since = 0, now

    def _on_priority(self, _: int, stream_id: int, payload: bytes) -> None:
        if stream_id == 0:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "PRIORITY without a stream")
        if len(payload) != 5:
            self._fail(stream_id, Http2Error.FRAME_SIZE_ERROR)
        elif _U32.unpack_from(payload)[0] & STREAM_ID_MAX == stream_id:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "stream depends on itself")

    def _on_reset(self, _: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFailed(Http2Error.FRAME_SIZE_ERROR, "invalid RST_STREAM length")
        if stream_id == 0 or stream_id > self._last_id:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, f"stream {stream_id} is not open")
        stream = self._streams.pop(stream_id, None)
        if stream is not None:
            self._events.append(Abandoned(stream_id))
            if self._clock() - stream.opened_s < YOUNG_S:
                self._on_control(RESET_COST)

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._has_settings = True
        if stream_id:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "SETTINGS on a stream")
        if len(payload) % _SETTING.size or (flags & FrameFlag.ACK and payload):
            raise ConnectionFailed(Http2Error.FRAME_SIZE_ERROR, "truncated SETTINGS")
        if flags & FrameFlag.ACK:
            return
        # A later value replaces an earlier one. Each change of the windows visits all streams.
        for name, value in dict(_SETTING.iter_unpack(payload)).items():
            if name == Setting.ENABLE_PUSH and value > 1:
                raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "ENABLE_PUSH must be 0 or 1")
            if name == Setting.HEADER_TABLE_SIZE and value < TABLE_BYTES_DEFAULT:
                # The encoder uses no table, but must confirm the smaller size (RFC 7541, 4.2).
                self._sending.table_update = EMPTY_TABLE
            elif name == Setting.INITIAL_WINDOW_SIZE:
                self._on_control(len(self._streams))
                self._sending.change_windows(value)
            elif name == Setting.MAX_FRAME_SIZE:
                if not FRAME_BYTES_DEFAULT <= value <= FRAME_BYTES_MAX:
                    raise ConnectionFailed(
                        Http2Error.PROTOCOL_ERROR, f"invalid MAX_FRAME_SIZE {value}"
                    )
                self._sending.frame_bytes_max = value
        # The ACK comes before any data that only the new windows allow.
        self._sending.output.append(encode_frame(FrameType.SETTINGS, FrameFlag.ACK, 0))
        self._sending.send_queued()

    def _on_push_promise(self, *_: object) -> None:
        raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "PUSH_PROMISE from a client")

    def _on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise ConnectionFailed(Http2Error.FRAME_SIZE_ERROR, "invalid PING length")
        if not flags & FrameFlag.ACK:
            self._sending.output.append(encode_frame(FrameType.PING, FrameFlag.ACK, 0, payload))

    def _on_go_away(self, _: int, stream_id: int, payload: bytes) -> None:
        """Checks the frame. The client will open no more streams, so no other action is needed."""
        if stream_id or len(payload) < 8:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "malformed GOAWAY")

    def _on_window_update(self, _: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFailed(Http2Error.FRAME_SIZE_ERROR, "malformed WINDOW_UPDATE")
        more = _U32.unpack(payload)[0] & STREAM_ID_MAX
        if stream_id == 0:
            self._sending.window += more
            if more == 0:
                raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, "WINDOW_UPDATE of 0 bytes")
            if self._sending.window > WINDOW_MAX:
                raise ConnectionFailed(
                    Http2Error.FLOW_CONTROL_ERROR, "flow-control window too large"
                )
        elif stream_id > self._last_id:
            raise ConnectionFailed(Http2Error.PROTOCOL_ERROR, f"stream {stream_id} is not open")
        elif (stream := self._streams.get(stream_id)) is not None:
            stream.send_window += more
            if more == 0 or stream.send_window > WINDOW_MAX:
                code = Http2Error.FLOW_CONTROL_ERROR if more else Http2Error.PROTOCOL_ERROR
                self._fail(stream_id, code)
                return
            self._sending.queue_up(stream)
        self._sending.send_queued()

    # Endings

    def _on_flushed(self, stream_id: int) -> None:
        self._events.append(Flushed(stream_id))

    def _fail(self, stream_id: int, code: Http2Error, cost: int = RESET_COST) -> None:
        """Resets one stream after an error of the client, and counts it like a client's reset."""
        self._sending.output.append(reset(stream_id, code))
        if self._streams.pop(stream_id, None) is not None:
            self._events.append(Abandoned(stream_id))
        self._on_control(cost)

    def _go_away(self, code: Http2Error, reason: str) -> None:
        payload = _U32.pack(self._last_id) + _U32.pack(code) + reason.encode()
        self._sending.output.append(encode_frame(FrameType.GOAWAY, 0, 0, payload))

    def _end(self, code: Http2Error, reason: str) -> None:
        self._is_over = True
        self._unread = b""
        self._streams.clear()
        self._sending.stop()
        self._go_away(code, reason)


def _window_update(stream_id: int, size: int) -> bytes:
    return encode_frame(FrameType.WINDOW_UPDATE, 0, stream_id, _U32.pack(size))


_HANDLERS: "dict[int, Callable[[ServerConnection[Any], int, int, bytes], None]]" = {
    FrameType.PRIORITY: ServerConnection._on_priority,
    FrameType.RST_STREAM: ServerConnection._on_reset,
    FrameType.SETTINGS: ServerConnection._on_settings,
    FrameType.PUSH_PROMISE: ServerConnection._on_push_promise,
    FrameType.PING: ServerConnection._on_ping,
    FrameType.GOAWAY: ServerConnection._on_go_away,
    FrameType.WINDOW_UPDATE: ServerConnection._on_window_update,
    FrameType.CONTINUATION: ServerConnection._on_continuation,
}

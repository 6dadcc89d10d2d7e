"""Sends a connection's responses as frames, subject to flow control (RFC 9113, 5.2).

Used by connection.py.
"""

from collections import deque
from collections.abc import Callable

from metastore.etcd.http2.frames import (
    FRAME_BYTES_DEFAULT,
    WINDOW_DEFAULT,
    WINDOW_MAX,
    ConnectionFailed,
    FrameFlag,
    FrameType,
    Http2Error,
    encode_frame,
    write_header,
)

_WHOLE_TRAILERS = FrameFlag.END_HEADERS | FrameFlag.END_STREAM
NO_TRAILERS = b"\x80"  # sentinel that ends a response without trailers; never valid HPACK


class Stream:
    """One request and its response, with flow control (RFC 9113, sections 5 and 6.9).

    is_receiving: the client has not ended its request yet. unsent: data that waits for the client's
    window, or None. `trailers` are sent after these data. is_awaited: the event Flushed must follow
    when `unsent` is empty. is_queued: the stream is queued for the connection's window.
    """

    __slots__ = (
        "_sent_bytes",
        "id",
        "is_awaited",
        "is_queued",
        "is_receiving",
        "opened_s",
        "receive_window",
        "send_window",
        "trailers",
        "unsent",
    )

    def __init__(
        self, stream_id: int, receive_window: int, send_window: int, opened_s: float
    ) -> None:
        self.id = stream_id
        self.opened_s = opened_s
        self.is_receiving = True
        self.is_queued = False
        self.is_awaited = False
        self.receive_window = receive_window
        self.send_window = send_window
        self.unsent: deque[bytes] | None = None
        self.trailers = b""
        self._sent_bytes = 0  # how much of `unsent[0]` has already been sent

    def keep(self, data: bytes) -> None:
        """Adds data to `unsent`."""
        if self.unsent is None:
            self.unsent = deque()
        self.unsent.append(data)

    def pop(self, size: int) -> bytes:
        """Removes and returns up to `size` bytes of the first piece in `unsent`."""
        if not self.unsent:
            return b""
        piece, start = self.unsent[0], self._sent_bytes
        end = start + size
        if end >= len(piece):
            self.unsent.popleft()
            self._sent_bytes = 0
        else:
            self._sent_bytes = end
        return piece[start:end]


class FrameWriter:
    """The output of one connection.

    `streams` are the open streams of the connection. A stream is removed when its response is
    complete. `on_flushed` is called with the id of a stream when its waiting data have been sent.
    """

    def __init__(self, streams: dict[int, Stream], on_flushed: Callable[[int], None]) -> None:
        self.output: list[bytes] = []
        self.window = WINDOW_DEFAULT  # the connection's flow-control window
        self.initial_window_size = WINDOW_DEFAULT  # the initial flow-control window of new streams
        self.frame_bytes_max = FRAME_BYTES_DEFAULT
        self.table_update = b""  # an HPACK table size update to prepend to the next header block
        self._streams = streams
        self._on_flushed = on_flushed
        self._queue: deque[Stream] = deque()

    def send(self, stream: Stream, headers: bytes, data: bytes, trailers: bytes) -> bool:
        """See ServerConnection.send."""
        size = len(data)
        fits = (
            not stream.unsent
            and size <= stream.send_window
            and size <= self.window
            and size <= self.frame_bytes_max
        )
        fields_bytes = len(headers) + len(trailers)
        is_usual = headers and data and trailers and fields_bytes <= FRAME_BYTES_DEFAULT
        if is_usual and fits and not self.table_update:
            self._send_whole(stream, headers, data, trailers)
            return True
        if headers:
            self._write_block(stream.id, headers, 0)
        if data:
            if fits:
                stream.send_window -= size
                self.window -= size
                self.output.append(encode_frame(FrameType.DATA, 0, stream.id, data))
            else:
                stream.keep(data)
                self.queue_up(stream)
                self.send_queued()
        if stream.unsent:
            stream.trailers, stream.is_awaited = trailers, True
            return False
        if trailers:
            self._finish(stream, trailers)
        return True

    def _send_whole(self, stream: Stream, headers: bytes, data: bytes, trailers: bytes) -> None:
        """Does the same as `send` for a small and complete response, but faster."""
        stream_id, size = stream.id, len(data)
        self.window -= size
        self.output += (
            write_header(0, len(headers), FrameType.HEADERS, FrameFlag.END_HEADERS, stream_id),
            headers,
            write_header(size >> 16, size & 0xFFFF, FrameType.DATA, 0, stream_id),
            data,
            write_header(0, len(trailers), FrameType.HEADERS, _WHOLE_TRAILERS, stream_id),
            trailers,
        )
        self._forget(stream)

    def change_windows(self, size: int) -> None:
        """Changes the windows of new streams and of all open streams. Raises ConnectionFailed."""
        more, self.initial_window_size = size - self.initial_window_size, size
        for stream in self._streams.values():
            stream.send_window += more
            if stream.send_window > WINDOW_MAX:
                raise ConnectionFailed(
                    Http2Error.FLOW_CONTROL_ERROR, "flow-control window too large"
                )
            self.queue_up(stream)

    def queue_up(self, stream: Stream) -> None:
        """Queues the stream for the connection's window, if necessary."""
        if stream.unsent and stream.send_window > 0 and not stream.is_queued:
            stream.is_queued = True
            self._queue.append(stream)

    def send_queued(self) -> None:
        """Sends the queued streams' frames round-robin, as far as the windows allow."""
        while self._queue and self.window > 0:
            stream = self._queue.popleft()
            stream.is_queued = False
            if stream.id not in self._streams:
                continue
            size = min(stream.send_window, self.window, self.frame_bytes_max)
            if size <= 0:  # the client reduced the window after this stream was queued
                continue
            data = stream.pop(size)
            stream.send_window -= len(data)
            self.window -= len(data)
            self.output.append(encode_frame(FrameType.DATA, 0, stream.id, data))
            if stream.unsent:
                self.queue_up(stream)
                continue
            if stream.is_awaited:
                stream.is_awaited = False
                self._on_flushed(stream.id)
            if stream.trailers:
                self._finish(stream, stream.trailers)

    def stop(self) -> None:
        """Drops all data that wait for a window."""
        self._queue.clear()

    def _write_block(self, stream_id: int, block: bytes, flags: int) -> None:
        block, self.table_update = self.table_update + block, b""
        size = self.frame_bytes_max
        if len(block) <= size:
            self.output.append(
                encode_frame(FrameType.HEADERS, flags | FrameFlag.END_HEADERS, stream_id, block)
            )
            return
        self.output.append(encode_frame(FrameType.HEADERS, flags, stream_id, block[:size]))
        for offset in range(size, len(block), size):
            ends = FrameFlag.END_HEADERS if offset + size >= len(block) else 0
            part = block[offset : offset + size]
            self.output.append(encode_frame(FrameType.CONTINUATION, ends, stream_id, part))

    def _finish(self, stream: Stream, trailers: bytes) -> None:
        if trailers == NO_TRAILERS:
            self.output.append(encode_frame(FrameType.DATA, FrameFlag.END_STREAM, stream.id, b""))
        else:
            self._write_block(stream.id, trailers, FrameFlag.END_STREAM)
        self._forget(stream)

    def _forget(self, stream: Stream) -> None:
        """Removes a stream whose response is complete."""
        del self._streams[stream.id]
        if stream.is_receiving:  # tell the client to stop sending the rest of the request
            self.output.append(reset(stream.id, Http2Error.NO_ERROR))


def reset(stream_id: int, code: Http2Error) -> bytes:
    return encode_frame(FrameType.RST_STREAM, 0, stream_id, code.to_bytes(4))

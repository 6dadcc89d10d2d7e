"""A stream: one request and its response, with flow control (RFC 9113, sections 5 and 6.9).

Only connection.py creates and changes streams.
"""

from collections import deque


class Stream:
    """The state of one stream.

    is_receiving: the client has not ended its request yet.
    unsent: data that waits for the client's window, or None. `trailers` are sent after these data.
    is_awaited: the event Flushed must follow when `unsent` is empty.
    is_queued: the stream waits for its turn to use the connection's window.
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
        self._sent_bytes = 0  # bytes of the first piece of `unsent` that were sent

    def keep(self, data: bytes) -> None:
        """Adds data to `unsent`."""
        if self.unsent is None:
            self.unsent = deque()
        self.unsent.append(data)

    def take(self, size: int) -> bytes:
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

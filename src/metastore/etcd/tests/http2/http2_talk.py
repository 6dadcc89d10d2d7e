"""A connection under test, an independent client for it, and functions for raw frames."""

import struct
from collections.abc import Sequence
from typing import Any

import h2.config
import h2.connection
import h2.events

from metastore.etcd.http2.connection import DataReceived, Event, RequestReceived, ServerConnection
from metastore.etcd.http2.fields import write_fields
from metastore.etcd.http2.frames import PREFACE, FrameType, encode_frame
from metastore.etcd.http2.requests import RequestHead, read_request

FIELDS = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/a.Service/Method"),
    (":authority", "localhost"),
]
BLOCK = write_fields([(name.encode(), value.encode()) for name, value in FIELDS])
HEADERS = write_fields([(b":status", b"200")])
TRAILERS = write_fields([(b"grpc-status", b"0")])


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def server(**options: Any) -> ServerConnection[RequestHead]:
    return ServerConnection(read_request, Clock(), **options)


class Talk:
    """Transports bytes between client and server until neither has any left."""

    def __init__(self, **options: Any) -> None:
        self.server = server(**options)
        self.client = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding=None))
        self.client.initiate_connection()
        self.events: list[Event[RequestHead]] = []
        self.seen: list[h2.events.Event] = []
        self.read_count = 0  # events already read
        self.carry()

    def request(self, data: bytes | None = None, *more: tuple[str, str]) -> int:
        stream_id = self.client.get_next_available_stream_id()
        self.client.send_headers(stream_id, [*FIELDS, *more], end_stream=data is None)
        if data is not None:
            self.client.send_data(stream_id, data, end_stream=True)
        self.carry()
        return stream_id

    def carry(self) -> None:
        while True:
            sent, answered = self.client.data_to_send(), b""
            if sent:
                self.events += self.server.receive(sent)
            answered = self.server.take_output()
            if answered:
                self.seen += self.client.receive_data(answered)
            if not sent and not answered:
                return

    def read(self) -> None:
        """Lets the client acknowledge the received data, so that the server can send more."""
        new, self.read_count = self.seen[self.read_count :], len(self.seen)
        for event in new:
            if isinstance(event, h2.events.DataReceived):
                self.client.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        self.carry()

    def received(self, stream_id: int) -> bytes:
        """Returns the data that the server has received on this stream."""
        parts = [event for event in self.events if isinstance(event, DataReceived)]
        return b"".join(part.data for part in parts if part.stream_id == stream_id)

    def answered(self, stream_id: int) -> bytes:
        found = [event for event in self.seen if isinstance(event, h2.events.DataReceived)]
        return b"".join(event.data for event in found if event.stream_id == stream_id)


def frames(data: bytes) -> list[tuple[int, int, int, bytes]]:
    """Returns (type, flags, stream, payload) of each frame."""
    found, place = [], 0
    while place < len(data):
        high, low, kind, flags, stream_id = struct.unpack_from(">BHBBI", data, place)
        end = place + 9 + (high << 16 | low)
        found.append((kind, flags, stream_id, data[place + 9 : end]))
        place = end
    return found


def greeted(**options: Any) -> ServerConnection[RequestHead]:
    """Returns a server that has received its client's preface and settings."""
    found = server(**options)
    found.receive(PREFACE + encode_frame(FrameType.SETTINGS, 0, 0))
    found.take_output()
    return found


def opened(events: Sequence[Event[RequestHead]]) -> list[int]:
    return [event.stream_id for event in events if isinstance(event, RequestReceived)]

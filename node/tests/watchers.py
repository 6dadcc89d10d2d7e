"""Shared code for tests of watches: a real store that the test writes to, and a fake connection
that can be full.

The fake connection replaces the clients' socket. Received frames are stored for each client.
"""

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from metastore.base.clock import now
from metastore.base.decoding import unpack
from metastore.engines.contract import LogRecord
from metastore.engines.memory.store import MemoryStore
from metastore.node.services.watch_service import WatchService
from metastore.transport.client_socket import Delivery
from metastore.transport.protocol import envelope
from metastore.transport.protocol.envelope import (
    Canceled,
    Error,
    Events,
    NodeFrame,
    Watched,
    WatchEvent,
    decode_client_frame,
    decode_event_list,
    decode_node_frame,
)
from metastore.transport.protocol.operations import Compact, Operation
from metastore.transport.protocol.schema import encode_batch, encode_request

PROGRESS_TICKS = 3
PLENTY = 1_000


class Wire:
    """`slow` clients have no room in their queue, and `gone` clients are not connected."""

    def __init__(self) -> None:
        self.slow: set[bytes] = set()
        self.gone: set[bytes] = set()
        self.messages: list[tuple[bytes, Sequence[bytes]]] = []
        self.arrived: dict[bytes, list[NodeFrame]] = {}

    def reply(self, identity: bytes, frames: Sequence[bytes]) -> Delivery:
        if identity in self.gone:
            return Delivery.GONE
        if identity in self.slow:
            return Delivery.SLOW
        self.messages.append((identity, frames))
        self.arrived.setdefault(identity, []).extend(map(decode_node_frame, frames))
        return Delivery.SENT

    def take(self, identity: bytes) -> list[NodeFrame]:
        return self.arrived.pop(identity, [])


class Bench:
    """A store, its watches, and the clients' end of the connection."""

    def __init__(self, directory: Path, clock: Callable[[], float] = now) -> None:
        self.store = MemoryStore(directory, node_id=1)
        self.wire = Wire()
        self.watching = WatchService(
            self.store, self.wire.reply, lambda: None, progress_ticks=PROGRESS_TICKS, clock=clock
        )

    def commit(self, *operations: Operation) -> None:
        """Applies each operation in a separate entry and notifies the watches immediately."""
        for operation in operations:
            commit(self.store, operation)
            self.watching.publish()

    def compact(self, revision: int = 0) -> None:
        self.commit(Compact(revision or self.store.revision, True))

    def watch(
        self,
        request_id: int,
        key: bytes = b"k",
        range_end: bytes = b"",
        *,
        start: int = 0,
        flags: int = 0,
        credit: int = PLENTY,
        client: bytes = b"A",
    ) -> None:
        frame = envelope.WatchRequest(request_id, key, range_end, start, flags, credit).encode()
        self.ask(frame, client)

    def credit(self, request_id: int, count: int, client: bytes = b"A") -> None:
        self.ask(envelope.Credit(request_id, count).encode(), client)

    def cancel(self, request_id: int, client: bytes = b"A") -> None:
        self.ask(envelope.Cancel(request_id).encode(), client)

    def ask_progress(self, request_id: int, client: bytes = b"A") -> None:
        self.ask(envelope.ProgressRequest(request_id).encode(), client)

    def ask(self, frame: bytes, client: bytes) -> None:
        decoded: Any = decode_client_frame(frame)
        self.watching.on_frame(client, decoded)

    def flush(self) -> int:
        """Runs until no more work is due. Returns the number of turns."""
        turns = 1
        while self.watching.flush():
            turns += 1
        return turns

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            self.watching.tick()

    def take(self, client: bytes = b"A") -> list[Any]:
        """Returns the frames that arrived since the last call, in the form of `message`."""
        return [message(frame) for frame in self.wire.take(client)]


def commit(store: MemoryStore, operation: Operation) -> None:
    data = encode_batch([encode_request([operation])])
    (applied,) = store.apply([LogRecord(1, store.last_applied + 1, 0, data)])
    (result,) = unpack(applied.replies[0])
    assert result[0] == 0, result


def install(source: MemoryStore, target: MemoryStore, received: Path) -> None:
    """Copies the source's state to the target with a snapshot."""
    done = threading.Event()
    meta = source.save_snapshot(lambda error: done.set())
    assert done.wait(30)
    received.write_bytes(source.export_snapshot(meta).read_bytes())
    target.prepare_snapshot(meta, received)
    target.install_snapshot(meta, received)


def message(frame: NodeFrame) -> Any:
    """Converts a frame to a tuple that is easy to compare.

    The forms are ("watched", id, revision), ("canceled", id, compact revision, reason),
    ("progress", id, revision), ("error", id), and ("events" or "fragment", id, revision, [event as
    text]).
    """
    match frame:
        case Watched():
            return ("watched", frame.request_id, frame.revision)
        case Canceled():
            return ("canceled", frame.request_id, frame.compact_revision, frame.reason)
        case Error():
            return ("error", frame.request_id)
        case Events(request_id, revision, b"", _):
            return ("progress", request_id, revision)
        case Events(request_id, revision, data, is_fragment):
            events = [in_words(event) for event in decode_event_list(data)]
            return ("fragment" if is_fragment else "events", request_id, revision, events)
    raise TypeError(f"unexpected frame {frame}")


def in_words(event: WatchEvent) -> str:
    """Returns an event as text: "k=v@3", "k gone@3", or with a previous version "k=v@3 (was u)"."""
    (key, value, _, revision, version, _), previous = event
    what = f"{key.decode()}={value[:9].decode()}" if version else f"{key.decode()} gone"
    return f"{what}@{revision}" + (f" (was {previous[1].decode()})" if previous else "")

"""Converts node events to etcd WatchResponse messages.

Read this before watcher.py. When many watches on one range receive the same events, the events
are encoded only once.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from metastore.etcd.calls import ApiError, Status
from metastore.etcd.node_client import NodeClient
from metastore.etcd.protocol.messages import mvcc, rpc
from metastore.transport.protocol.envelope import WatchEvent

# For responses that belong to no watch: refusals, and progress of the whole stream.
INVALID_WATCH_ID = -1
FRAGMENT_BYTES_MAX = 2 << 20  # maximum response size if a watch requests fragments, as in etcd
_EVENT_HEAD_BYTES = 6  # maximum size of an event's protobuf tag and length
_RESPONSE_HEAD_BYTES = 128  # maximum size of a response without its events
_OBJECTS_BYTES = 400  # estimated memory overhead of one event's Python objects

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"


def as_reason(error: ApiError) -> str:
    """Formats an error for a cancel_reason as etcd does, in Go's format for gRPC errors.

    An Unavailable error is raised instead, because it must fail the whole stream. Clients then
    reconnect with all their watches, whereas they never retry a canceled watch.
    """
    if error.code == Status.UNAVAILABLE:
        raise error
    return f"rpc error: code = {error.code.go_name} desc = {error.message}"


def error_response(node_client: NodeClient, reason: str) -> rpc.WatchResponse:
    """Returns the response to a WatchCreateRequest that is refused."""
    return rpc.WatchResponse(
        header=node_client.header(node_client.revision),
        watch_id=INVALID_WATCH_ID,
        created=True,
        canceled=True,
        cancel_reason=reason,
    )


def key_value(kv: Sequence[Any]) -> mvcc.KeyValue:
    key, value, create_revision, mod_revision, version, lease = kv
    return mvcc.KeyValue(
        key=key,
        value=value,
        create_revision=create_revision,
        mod_revision=mod_revision,
        version=version,
        lease=lease,
    )


def event_message(event: WatchEvent) -> mvcc.Event:
    """Returns the event as etcd's mvccpb.Event. A deleted key has only its name and the revision of
    the deletion."""
    kv, previous = event
    prev_kv = None if previous is None else key_value(previous)
    if kv[4]:
        return mvcc.Event(kv=key_value(kv), prev_kv=prev_kv)
    deleted_kv = mvcc.KeyValue(key=kv[0], mod_revision=kv[3])
    return mvcc.Event(type=mvcc.Event.DELETE, kv=deleted_kv, prev_kv=prev_kv)


class EventEncoder:
    """Encodes events. Keeps the last result for other watches with the same events."""

    def __init__(self) -> None:
        self._events: Sequence[WatchEvent] = ()
        self._encoded = b""

    def encode(self, events: Sequence[WatchEvent]) -> bytes:
        """Returns an encoded WatchResponse that contains only these events. The caller merges this
        response into another one."""
        if events is not self._events:
            self._events = events
            self._encoded = rpc.WatchResponse(events=map(event_message, events)).SerializeToString()
        return self._encoded


def split(events: Sequence[WatchEvent], bytes_max: int) -> Iterator[tuple[bytes, bool]]:
    """Encodes the events in fragments. Yields each fragment, and whether another one follows. An
    event that is larger than a fragment gets a fragment of its own."""
    filling: list[mvcc.Event] = []
    size = _RESPONSE_HEAD_BYTES
    for event in map(event_message, events):
        event_bytes = event.ByteSize() + _EVENT_HEAD_BYTES
        if filling and size + event_bytes > bytes_max:
            yield rpc.WatchResponse(events=filling).SerializeToString(), True
            filling, size = [], _RESPONSE_HEAD_BYTES
        filling.append(event)
        size += event_bytes
    yield rpc.WatchResponse(events=filling).SerializeToString(), False


def is_too_large(encoded: bytes, bytes_max: int) -> bool:
    return len(encoded) + _RESPONSE_HEAD_BYTES > bytes_max


def events_bytes(events: Sequence[WatchEvent]) -> int:
    """Returns the approximate size of the events in memory, in bytes."""
    return sum(
        _OBJECTS_BYTES + len(kv[0]) + len(kv[1]) + (len(previous[1]) if previous is not None else 0)
        for kv, previous in events
    )

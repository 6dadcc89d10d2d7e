"""Frames about watches that a test and a scripted node exchange."""

from typing import Any

from metastore.transport.protocol import envelope


def watches(node: Any) -> list[envelope.WatchRequest]:
    """Returns the WATCH frames that the node has received, in order."""
    return [frame for frame in node.watch_frames if isinstance(frame, envelope.WatchRequest)]


def put(key: bytes, revision: int, value: bytes = b"v") -> Any:
    """Returns an event for a key that is created at this revision."""
    return ((key, value, revision, revision, 1, 0), None)


def send_events(node: Any, revision: int, *events: Any, is_fragment: bool = False) -> None:
    """Sends events to the newest watch. Without events, reports progress."""
    data = envelope.encode_event_list(events) if events else b""
    request_id = watches(node)[-1].request_id
    node.push(envelope.encode_events(request_id, revision, data, is_fragment))

"""Frames about watches that a test and a scripted node exchange."""

import time
from collections.abc import Callable
from typing import Any

from metastore import Client, Watch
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
    node.push(envelope.Events(request_id, revision, data, is_fragment).encode())


WAIT_S = 10.0  # for an event that must happen; a passing test never waits that long


def client_of(node: Any, **options: Any) -> Client:
    return Client(node.address, **options)


def keys(watch: Watch, count: int) -> list[bytes]:
    found = [watch.get(WAIT_S) for _ in range(count)]
    return [event.item.key for event in found if event is not None]


def wait_until(client: Client, condition: Callable[[], bool]) -> None:
    """Waits until the condition is true. The client sends and receives meanwhile."""
    assert client._driver.wait(condition, time.monotonic() + WAIT_S)

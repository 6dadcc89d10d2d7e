"""Helpers for tests in which a client watches a scripted node."""

import time
from collections.abc import Callable
from typing import Any

from metastore import Client, Watch

WAIT_S = 10.0  # for an event that must happen; a passing test never waits that long


def client_of(node: Any, **options: Any) -> Client:
    return Client(node.address, **options)


def keys(watch: Watch, count: int) -> list[bytes]:
    found = [watch.get(WAIT_S) for _ in range(count)]
    return [event.item.key for event in found if event is not None]


def wait_until(client: Client, condition: Callable[[], bool]) -> None:
    """Waits until the condition is true. The client sends and receives meanwhile."""
    assert client._driver.wait(condition, time.monotonic() + WAIT_S)

"""Ages the delays, expiries and unique names of a store, so that a test does not wait."""

from collections.abc import Sequence
from typing import NamedTuple

from metastore.activity.queues import split_key
from metastore.client import ops
from metastore.client.comparisons import mod_revision
from metastore.client.recipes.backend import Backend
from metastore.client.requests.paging import read_latest
from metastore.client.results import KeyValue
from metastore.transport.protocol.expiry_summary import Summary
from metastore.transport.protocol.group_keys import BLOCKED, NAMES
from metastore.transport.protocol.operations import EXPIRY_INDEX
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import DELAYS, TIMED, parse_index_key, timed_key


class DelayedMessage(NamedTuple):
    # The stored entry that orders the message in its queue. Its key is the queue's prefix followed
    # by `index_key`.
    item: KeyValue
    index_key: bytes
    message_id: bytes
    due_ms: int
    priority: int


async def delayed_messages(backend: Backend) -> list[DelayedMessage]:
    """Returns those of all queues and namespaces. Reads the whole store."""
    items = await read_latest(backend.range, b"\0", b"\0")
    found = []
    for item in items:
        _, _, index_key = split_key(item.key) or (b"", b"", b"")
        if index_key.startswith(TIMED) and (parsed := parse_index_key(index_key)):
            found.append(DelayedMessage(item, index_key, *parsed))
    return found


async def advance_messages(
    backend: Backend, seconds: float, messages: list[DelayedMessage] | None = None
) -> None:
    """Moves these delayed messages, or all, as if this time had passed. Messages that are added or
    fail meanwhile keep their delay."""
    messages = await delayed_messages(backend) if messages is None else messages
    for item, index_key, message_id, due_ms, priority in messages:
        prefix = item.key.removesuffix(index_key)
        moved = timed_key(message_id, due_ms - round(seconds * 1000), priority)
        if moved != index_key:
            is_same = mod_revision(item.key) == item.mod_revision
            changes = [
                ops.delete(item.key),
                ops.put(prefix + moved, item.value),
                ops.put(prefix + DELAYS + message_id, moved),
            ]
            await backend.txn(is_same, changes)


async def advance_values(backend: Backend, seconds: float) -> None:
    """Ages the times that are stored in values: the windows of unique names, the properties of
    messages, and the delays of blocked ones. Reads the whole store."""
    step_ms = round(seconds * 1000)
    for item in await read_latest(backend.range, b"\0", b"\0"):
        _, _, rest = split_key(item.key) or (b"", b"", b"")
        found: Sequence[KeyValue] = [item]
        while found and (value := _aged_or_none(rest, found[0].value, step_ms)):
            is_same = mod_revision(item.key) == found[0].mod_revision
            if await backend.txn(is_same, [ops.put(item.key, value)]):
                break
            found = (await backend.range(item.key, b"")).items


def _aged_or_none(key: bytes, value: bytes, step_ms: int) -> bytes | None:
    """`key` is given without the prefix of its queue."""
    if key == NAMES + EXPIRY_INDEX and (summary := Summary.parse(value)):
        return summary._replace(offset_ms=summary.offset_ms + step_ms).encode()
    if key.startswith(PROPERTIES) and (old := Properties.parse(value)):
        expires_ms = old.expires_ms and max(1, old.expires_ms - step_ms)
        return old._replace(due_ms=max(0, old.due_ms - step_ms), expires_ms=expires_ms).encode()
    if key.startswith(BLOCKED) and value.startswith(TIMED) and (place := parse_index_key(value)):
        return timed_key(*place._replace(due_ms=place.due_ms - step_ms))
    return None

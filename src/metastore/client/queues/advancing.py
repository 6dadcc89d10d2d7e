"""Ages the delays, expiries and unique names of a store, so that a test does not wait."""

from collections.abc import Sequence
from typing import NamedTuple

from metastore.activity.queues import split_key
from metastore.client.activity import message_changes
from metastore.client.recipes.backend import Backend
from metastore.client.requests.paging import read_latest
from metastore.client.results import KeyValue, TxnResult, decode_only
from metastore.transport.protocol.operations import Operation
from metastore.transport.protocol.queue_keys import TIMED, parse_index_key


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
    step_ms = round(seconds * 1000)
    for message in messages:
        prefix = message.item.key.removesuffix(message.index_key)
        move = message_changes.shorten_delay_or_none(prefix, message.item, step_ms)
        if move is not None:
            await _commit(backend, move)


async def advance_values(backend: Backend, seconds: float) -> None:
    """Ages the times that are stored in values. Reads the whole store."""
    step_ms = round(seconds * 1000)
    for item in await read_latest(backend.range, b"\0", b"\0"):
        _, _, rest = split_key(item.key) or (b"", b"", b"")
        prefix = item.key.removesuffix(rest)
        found: Sequence[KeyValue] = [item]
        while found:
            change = message_changes.age_value_or_none(prefix, found[0], step_ms)
            if change is None or await _commit(backend, change):
                break
            found = (await backend.range(item.key, b"")).items


async def _commit(backend: Backend, transaction: Operation) -> bool:
    return decode_only(await backend.perform([transaction]), TxnResult).succeeded

"""Makes the delayed messages of a store due earlier, so that a test does not have to wait."""

from metastore.activity.queues import split_key
from metastore.client import ops
from metastore.client.comparisons import create_revision, mod_revision
from metastore.client.paging import read_all
from metastore.client.recipes.backend import Backend
from metastore.transport.protocol.queue_keys import TAKEN, TIMED, parse_place, timed_place


async def advance_messages(backend: Backend, seconds: float) -> None:
    """Moves the delayed messages of all queues and namespaces as if this time had passed. Reads the
    whole store. Messages that are added or fail meanwhile keep their delay."""
    _, items = await read_all(backend.range, b"\0", b"\0")
    for item in items:
        _, _, place = split_key(item.key) or (b"", b"", b"")
        if place.startswith(TIMED) and (parsed := parse_place(place)):
            prefix, (message_id, due_ms) = item.key.removesuffix(place), parsed
            moved = prefix + timed_place(message_id, due_ms - round(seconds * 1000))
            if moved != item.key:
                is_same = mod_revision(item.key) == item.mod_revision
                is_free = create_revision(prefix + TAKEN + place) == 0
                changes = [ops.delete(item.key), ops.put(moved, item.value)]
                await backend.txn([is_same, is_free], changes)

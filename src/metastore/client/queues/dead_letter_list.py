"""Reads all dead letters of a queue, with their bodies."""

from collections.abc import Sequence

from metastore.activity.groups import read_tags
from metastore.client import ops
from metastore.client.activity.reading import RequestReader
from metastore.client.arguments import prefix_range
from metastore.client.errors import ResponseTooLarge
from metastore.client.paging import read_latest
from metastore.client.queues.message import DeadLetter, read_attempt_record
from metastore.client.recipes.backend import Backend
from metastore.client.results import KeyValue, RangeResult, decode_only
from metastore.transport.protocol.group_keys import public_group
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DEAD,
    is_message_id,
    parse_dead_key,
    public_id,
)

MESSAGES_PER_REQUEST = 200  # maximum number of message bodies read in one request


async def read_dead_letters(backend: Backend, prefix: bytes) -> list[DeadLetter]:
    bodies = prefix + BODIES
    items = await read_latest(backend.range, *prefix_range(prefix + DEAD))
    notes = {parse_dead_key(item.key.removeprefix(prefix))[0]: item.value for item in items}
    keys = [bodies + message_id for message_id in notes if is_message_id(message_id)]
    tags = await read_tags(RequestReader(backend), prefix, list(filter(is_message_id, notes)))
    found = []
    for start in range(0, len(keys), MESSAGES_PER_REQUEST):
        # A message without a body was requeued or discarded in between.
        for body in await _get_all(backend, keys[start : start + MESSAGES_PER_REQUEST]):
            history = read_attempt_record(notes[digits := body.key.removeprefix(bodies)])
            found.append(
                DeadLetter(
                    public_id(digits),
                    body.value,
                    history.attempts,
                    history.reason,
                    history.failures,
                    public_group(tags[digits].group) if digits in tags else None,
                )
            )
    return found


async def _get_all(backend: Backend, keys: Sequence[bytes]) -> list[KeyValue]:
    try:
        results = await backend.perform([ops.get(key) for key in keys])
        return [item for result in results for item in decode_only([result], RangeResult)]
    except ResponseTooLarge:
        if not (half := len(keys) // 2):
            raise
    return await _get_all(backend, keys[:half]) + await _get_all(backend, keys[half:])

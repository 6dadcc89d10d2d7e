"""DeadLetter, and the read of all dead letters of a queue, with their bodies."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import batched

from metastore.activity.content import Content
from metastore.activity.groups import read_tags
from metastore.activity.queues import FailedAttempt
from metastore.base.values import HasValue
from metastore.client import ops
from metastore.client.activity.reading import RequestReader
from metastore.client.arguments import prefix_range
from metastore.client.errors import ResponseTooLarge
from metastore.client.queues.attempt_records import read_attempt_record
from metastore.client.recipes.backend import Backend
from metastore.client.requests.paging import read_latest
from metastore.client.results import KeyValue, RangeResult, decode_only
from metastore.transport.protocol.group_keys import public_group
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DEAD,
    is_message_id,
    parse_dead_key,
    public_id,
)

MESSAGES_PER_REQUEST = 200  # maximum number of message bodies read in one request


@dataclass(frozen=True, slots=True)
class DeadLetter(HasValue):
    """A message that has used up its attempts, failed with DoNotRetry, or expired after a failure.

    Attributes:
        id: The message ID, as returned by `put`.
        value: The content of the message.
        attempts: The number of attempts that were made.
        reason: The reason for the last failure.
        failures: The last 50 failures, oldest first.
        group: The group that was passed to `put`, or None.
        headers: The headers that were passed to `put`. The `repr` omits them.
    """

    id: str
    value: bytes
    attempts: int
    reason: str
    failures: tuple[FailedAttempt, ...] = ()
    group: str | None = None
    headers: dict[str, str] = field(default_factory=dict, repr=False, hash=False)


async def read_dead_letters(backend: Backend, prefix: bytes) -> list[DeadLetter]:
    bodies = prefix + BODIES
    items = await read_latest(backend.range, *prefix_range(prefix + DEAD))
    notes = {parse_dead_key(item.key.removeprefix(prefix))[0]: item.value for item in items}
    keys = [bodies + message_id for message_id in notes if is_message_id(message_id)]
    tags = await read_tags(RequestReader(backend), prefix, list(filter(is_message_id, notes)))
    headers = await _read_headers(backend, prefix, list(tags))
    found = []
    for batch in batched(keys, MESSAGES_PER_REQUEST, strict=False):
        # A message without a body was requeued or discarded in between.
        for body in await _get_all(backend, batch):
            history = read_attempt_record(notes[digits := body.key.removeprefix(bodies)])
            found.append(
                DeadLetter(
                    public_id(digits),
                    body.value,
                    history.attempts,
                    history.reason,
                    history.failures,
                    public_group(tags[digits].group) if digits in tags else None,
                    headers.get(digits, {}),
                )
            )
    return found


async def _read_headers(
    backend: Backend, prefix: bytes, ids: Sequence[bytes]
) -> dict[bytes, dict[str, str]]:
    folder = prefix + PROPERTIES
    return {
        item.key.removeprefix(folder): Content.of(Properties.parse(item.value)).headers
        for batch in batched(ids, MESSAGES_PER_REQUEST, strict=False)
        for item in await _get_all(backend, [folder + one for one in batch])
    }


async def _get_all(backend: Backend, keys: Sequence[bytes]) -> list[KeyValue]:
    try:
        results = await backend.perform([ops.get(key) for key in keys])
        return [item for result in results for item in decode_only([result], RangeResult)]
    except ResponseTooLarge:
        if not (half := len(keys) // 2):
            raise
    return await _get_all(backend, keys[:half]) + await _get_all(backend, keys[half:])

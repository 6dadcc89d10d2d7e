"""Requeues or discards dead letters by ID."""

import re
from collections.abc import Sequence

from metastore.activity.groups import read_tags
from metastore.activity.queues import queue_prefix
from metastore.activity.reader import first_keys
from metastore.base import clock
from metastore.client.activity import message_changes
from metastore.client.activity.reading import RequestReader, Requests
from metastore.client.errors import InvalidRequest
from metastore.client.results import RangeResult, decode_only, raise_if_refused
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.queue_keys import DEAD, parse_dead_key, stored_id

BATCH_MESSAGES = 100


def to_message_id(given: object) -> bytes:
    """Returns the stored form of a message ID. Raises InvalidRequest, also for a number, which may
    have been rounded to the ID of another message."""
    if not isinstance(given, str) or not re.fullmatch("[0-9]{1,20}", given):
        raise InvalidRequest(
            f"{given!r:.200} is not a message ID; use the string returned by put() or shown by "
            "`metastore queues NAME`, and store it as text"
        )
    return stored_id(given)


async def end_dead_letters(
    requests: Requests,
    namespace: bytes,
    name: bytes,
    ids: Sequence[bytes] | None,
    *,
    is_requeued: bool,
) -> int:
    """Requeues or discards these dead letters, or all for None. Returns how many there were."""
    prefix = queue_prefix(namespace, name)
    if ids is not None:
        # These are key prefixes, because a dead letter's key has the priority after the ID.
        starts = [prefix + DEAD + one for one in ids]
        reads = [first_keys(start, prefix_end(start), 1, keys_only=True) for start in starts]
        pages = await RequestReader(requests).read(reads)
        # A missing ID is also sent, so that a caller without write permission is always refused.
        found = zip(starts, pages, strict=True)
        keys = [page.items[0].key if page.items else start for start, page in found]
        return await _end(requests, prefix, keys, is_requeued)
    start, end, count = prefix + DEAD, prefix_end(prefix + DEAD), 0
    while True:
        read = first_keys(start, end, BATCH_MESSAGES, keys_only=True)
        page = decode_only(await requests.perform([read]), RangeResult)
        count += await _end(requests, prefix, [item.key for item in page], is_requeued)
        if not page.more:
            return count
        start = page[-1].key + b"\0"


async def _end(requests: Requests, prefix: bytes, keys: Sequence[bytes], is_requeued: bool) -> int:
    reader = RequestReader(requests)
    if is_requeued:
        ids = [parse_dead_key(key.removeprefix(prefix))[0] for key in keys]
        tags = await read_tags(reader, prefix, ids)
        grouped = {message_id for message_id, tag in tags.items() if tag.group}
        now_ms = round(clock.real_time() * 1000)
        endings = [
            message_changes.requeue(prefix, key, now_ms, has_group=message_id in grouped)
            for key, message_id in zip(keys, ids, strict=True)
        ]
    else:
        endings = [message_changes.discard(prefix, key) for key in keys]
    results = await reader.perform_all(endings)
    for result in results:
        raise_if_refused(result)
    return sum(map(bool, results))

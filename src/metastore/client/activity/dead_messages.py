"""Requeues or discards dead messages by their ids, for a caller that has only listed them."""

import os
import re
import time
from collections.abc import Sequence

from metastore.activity.queues import queue_prefix
from metastore.activity.reader import first_keys
from metastore.client import ops
from metastore.client.activity.reading import RequestReader, Requests
from metastore.client.comparisons import create_revision
from metastore.client.errors import InvalidRequest
from metastore.client.results import RangeResult, TxnResult, decode_only
from metastore.transport.protocol.operations import Operation, prefix_end
from metastore.transport.protocol.queue_keys import BODIES, DEAD, join_value, ready_place

BATCH_MESSAGES = 100
MESSAGE_ID_END = 10**20  # an id has up to 20 digits, and can exceed 64 bits in a restored store


def to_message_id(given: object, namespace: bytes, name: bytes) -> int:
    """Accepts the id that a listing shows, and the key that `put` returns and the log shows, with
    or without its namespace. Raises InvalidRequest for all else, such as a key of another queue."""
    text = os.fsencode(given) if isinstance(given, str | bytes) else b""
    if isinstance(given, int) and not isinstance(given, bool):
        text = b"%d" % given
    bodies = re.escape(queue_prefix(b"", name) + BODIES)
    found = re.fullmatch(rb"(?:(?:%s)?%s)?([0-9]{1,20})" % (re.escape(namespace), bodies), text)
    if found is None:
        raise InvalidRequest(f"{given!r:.200} is not the id or the key of a message of this queue")
    return int(found[1])


async def end_dead_messages(
    requests: Requests,
    namespace: bytes,
    name: bytes,
    ids: Sequence[int] | None,
    *,
    is_requeued: bool,
) -> int:
    """Requeues or discards these dead messages, or all for None. Returns how many there were."""
    prefix = queue_prefix(namespace, name)
    if ids is not None:
        return await _end(requests, prefix, [b"%020d" % one for one in ids], is_requeued)
    start, end, count = prefix + DEAD, prefix_end(prefix + DEAD), 0
    while True:
        read = first_keys(start, end, BATCH_MESSAGES, keys_only=True)
        page = decode_only(await requests.perform([read]), RangeResult)
        found = [item.key.removeprefix(prefix + DEAD) for item in page]
        count += await _end(requests, prefix, found, is_requeued)
        if not page.more:
            return count
        start = page[-1].key + b"\0"


async def _end(requests: Requests, prefix: bytes, ids: Sequence[bytes], is_requeued: bool) -> int:
    def ending(message_id: bytes) -> Operation:
        dead = prefix + DEAD + message_id
        if is_requeued:
            place = ready_place(message_id, round(time.time() * 1000))
            change = ops.put(prefix + place, join_value(0, b""))
        else:
            change = ops.delete(prefix + BODIES + message_id)
        return ops.txn(create_revision(dead) > 0, [ops.delete(dead), change])

    results = await RequestReader(requests).perform_all(list(map(ending, ids)))
    return sum(decode_only([one], TxnResult).succeeded for one in results)

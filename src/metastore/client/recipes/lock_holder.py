"""Tells a waiter that has timed out who holds the lock, and for how long.

The holder stores the time of its acquisition by its own wall clock, which may differ from ours. The
waiter also knows, without any wall clock, whether the holder already had the lock when the wait
began. The length of the wait is then a lower bound of the result, and otherwise an upper bound.
"""

from dataclasses import dataclass

from msgspec.structs import astuple

from metastore.activity.participants import participant_of
from metastore.activity.reader import Item
from metastore.client import ops
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.lock_queue import LockQueue
from metastore.client.recipes.waiter import FIRST_READ_KEYS, REQUEST_S_MIN
from metastore.client.results import KeyValue, RangeResult, decode_only
from metastore.health.findings import duration


@dataclass(frozen=True, slots=True)
class LockHolder:
    key: bytes
    description: str  # a clause such as "web-1:4711 has held it for 5 s"


async def holder_or_none(
    backend: Backend, queue: LockQueue, limit: int, entered_revision: int, waited_s: float
) -> LockHolder | None:
    """Returns the holder of a lock, or the oldest of the `limit` holders of a semaphore."""
    reads = [
        ops.range(
            queue.start,
            queue.end,
            revision=revision,
            # Read extra keys, because the range can include locks with longer names.
            limit=limit + FIRST_READ_KEYS,
            keys_only=True,
            sort_order="ascend",
            sort_target="create",
        )
        for revision in (0, entered_revision)
    ]
    holders, earlier_holders = (
        # The earlier revision may have been compacted.
        [*filter(queue.is_participant, found.items)][:limit]
        if isinstance(found, RangeResult)
        else None
        for found in await backend.perform(reads, REQUEST_S_MIN)
    )
    if not holders:
        return None
    oldest = await _with_value(backend, holders[0])
    holder = participant_of(Item(*astuple(oldest)))
    is_same = earlier_holders is None or any(one.key == oldest.key for one in earlier_holders)
    # A holder that has just taken over may not have stored the time of its acquisition yet.
    if holder.since is None or not (is_same or oldest.value):
        bound = "at least" if is_same else "at most"
        text = f"{holder.process} has held it for {bound} {duration(waited_s)}"
        return LockHolder(oldest.key, text)
    held_s = max(0.0, backend.renewer.environment.wall_time() - holder.since.timestamp())
    if earlier_holders is not None:
        held_s = max(held_s, waited_s) if is_same else min(held_s, waited_s)
    return LockHolder(oldest.key, f"{holder.process} has held it for {duration(held_s)}")


async def _with_value(backend: Backend, participant: KeyValue) -> KeyValue:
    # Skip the read, because the value is empty until the holder updates the key.
    if participant.version == 1:
        return participant
    found = decode_only(
        await backend.perform([ops.get(participant.key)], REQUEST_S_MIN), RangeResult
    )
    return found.items[0] if found.items else participant

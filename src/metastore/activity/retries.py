"""Finds the messages of a queue that have failed, and wait for their next attempt.

Retries and scheduled messages share timed/, and only the value of an index key tells them apart.
"""

from collections.abc import Sequence
from typing import NamedTuple

from metastore.activity.queues import (
    NO_RESULT,
    REASON_CHARACTERS_MAX,
    RETRYING_KEY,
    attempt_record_of,
)
from metastore.activity.reader import (
    PAGE_KEYS,
    Item,
    Page,
    Reader,
    first_keys,
    first_with_prefix,
    read_groups,
)
from metastore.transport.protocol import schema
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.queue_keys import (
    DELAYS,
    TAKEN,
    TIMED,
    is_message_id,
    parse_index_key,
    split_value,
)

NO_REASON = "it failed without a reason"
OLDEST_DELAYED_MAX = 4
# The number of delayed messages that are searched for retries, in all queues of a list together
# and in a single queue.
LISTED_KEYS_MAX, OPENED_KEYS_MAX = 5000, 100_000


class RetrySummary(NamedTuple):
    """QueueInfo describes these values."""

    most_attempts: int
    most_postponements: int
    reason: str


async def sample_of_delayed(reader: Reader, prefixes: Sequence[bytes]) -> dict[bytes, list[Item]]:
    """Returns the index keys of the delayed messages that are most likely stuck, even if long
    delays keep them away from the front: the oldest ones, and the one that a worker has named."""
    reports = await reader.read([schema.range_(prefix + RETRYING_KEY) for prefix in prefixes])
    reads = [
        (prefix, schema.range_(prefix + DELAYS + item.value))
        for prefix, report in zip(prefixes, reports, strict=True)
        for item in report.items
        if is_message_id(item.value)
    ]
    reads += ((one, first_with_prefix(one + DELAYS, OLDEST_DELAYED_MAX)) for one in prefixes)
    pages = await reader.read([keys for _, keys in reads])
    prefix_of = {
        prefix + item.value: prefix
        for (prefix, _), page in zip(reads, pages, strict=True)
        for item in page.items
        if parse_index_key(item.value)
    }
    found: dict[bytes, list[Item]] = {prefix: [] for prefix in prefixes}
    for page in await reader.read([schema.range_(key) for key in prefix_of]):
        for item in page.items:
            found[prefix_of[item.key]].append(item)
    return found


async def search_delayed(
    reader: Reader, prefix: bytes, count: int, keys_max: int
) -> tuple[list[Item], bool]:
    """Returns the index keys of the `count` retries that are due first, and whether there can be
    more. Skips at most `keys_max` scheduled messages."""
    found: list[Item] = []
    start, end = prefix + TIMED, prefix_end(prefix + TIMED)
    limit = min(count + 1, PAGE_KEYS)  # a retry can have tracebacks, so begin with few
    while len(found) <= count and keys_max > 0:
        (page,) = await reader.read([first_keys(start, end, limit)])
        await reader.checkpoint()
        # A scheduled message has a single digit.
        retries = [one for one in page.items if len(one.value) > 1 and split_value(one.value)[1]]
        found += retries
        if not page.more or not page.items:
            return found[:count], len(found) > count or page.more
        keys_max -= len(page.items) - len(retries)
        start, limit = page.items[-1].key + b"\0", min(PAGE_KEYS, keys_max)
    return found[:count], True


async def summarize_retries(
    reader: Reader, prefix: bytes, index_keys: Sequence[Item], claims: Page
) -> RetrySummary:
    retried = await retried_among(reader, prefix, index_keys, claims)
    attempts, postponements, reason = 0, 0, ""
    for item in index_keys:
        await reader.checkpoint()
        past = attempt_record_of(prefix, item.key, item.value)
        claim_count = split_value(item.value)[0]
        attempts = max(attempts, past.attempts + claim_count)
        postponements = max(postponements, past.postponements)
        if not reason and item in retried:
            reason = NO_RESULT if claim_count else past.reason[:REASON_CHARACTERS_MAX] or NO_REASON
    return RetrySummary(attempts, postponements, reason)


async def retried_among(
    reader: Reader, prefix: bytes, index_keys: Sequence[Item], claims: Page
) -> list[Item]:
    """Returns the index keys of the messages that have failed and are not taken."""
    taken = {prefix + item.key.removeprefix(prefix + TAKEN) for item in claims.items}
    free = [item for item in index_keys if item.key not in taken]
    crashed = await _crashed(reader, prefix, free)
    values = ((item, *split_value(item.value)) for item in free)
    return [item for item, count, note in values if (item.key in crashed if count else note)]


async def _crashed(reader: Reader, prefix: bytes, free: Sequence[Item]) -> set[bytes]:
    """Returns the index keys of the messages whose worker has crashed.

    A message has a claim count but no claim if its worker crashed, or if it was taken after the
    claims were read. A second read tells these apart: after a crash, nothing has changed."""
    unsure = [item for item in free if split_value(item.value)[0]]
    if not unsure:
        return set()
    claim_keys = (prefix + TAKEN + item.key.removeprefix(prefix) for item in unsure)
    ranges = {
        "claims": [schema.range_(key, keys_only=True) for key in claim_keys],
        "index": [schema.range_(item.key, keys_only=True) for item in unsure],
    }
    pages = await read_groups(reader, ranges)
    return {
        item.key
        for item, claim, again in zip(unsure, pages["claims"], pages["index"], strict=True)
        if not claim.items and [one.mod_revision for one in again.items] == [item.mod_revision]
    }

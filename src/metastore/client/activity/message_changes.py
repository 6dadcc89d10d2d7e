"""The transactions that change one stored message without one of the store's queue operations.

Enqueue, Claim, Settle, Cancel and Requeue keep the keys of a message consistent inside the store.
Every other change must do that itself, so all of them are built here, and a new key of a message
affects only this module. transport/protocol/queue_keys.py describes the keys.

The functions send nothing. `prefix` is the prefix of the queue, and `message_id` is a stored ID.
"""

from collections.abc import Sequence

from metastore.client import ops
from metastore.client.comparisons import (
    Comparison,
    create_revision,
    lease_of,
    mod_revision,
    version,
)
from metastore.client.leases.lease_state import LeaseState
from metastore.client.requests.admission import exempt
from metastore.client.results import KeyValue
from metastore.transport.protocol.expiry_summary import Summary
from metastore.transport.protocol.group_keys import BLOCKED, NAMES, TAGS
from metastore.transport.protocol.operations import EXPIRY_INDEX, Operation, Requeue
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DELAYS,
    TAKEN,
    TIMED,
    dead_key,
    join_value,
    parse_dead_key,
    parse_index_key,
    ready_key,
    split_value,
    timed_key,
)

# Dead letters


def requeue(prefix: bytes, dead: bytes, now_ms: int, *, has_group: bool) -> Operation:
    """Makes the dead letter with the whole key `dead` ready, without its failed attempts."""
    message_id, priority = parse_dead_key(dead.removeprefix(prefix))
    if has_group:  # only then, because a store at cluster version 1 refuses the operation
        return Requeue(prefix, message_id)
    put = ops.put(prefix + ready_key(message_id, now_ms, priority), join_value(0, b""))
    return _end_dead_letter(dead, [put])


def discard(prefix: bytes, dead: bytes) -> Operation:
    """Deletes the dead letter with the whole key `dead`."""
    message_id, _ = parse_dead_key(dead.removeprefix(prefix))
    deletions = [ops.delete(prefix + kind + message_id) for kind in (BODIES, PROPERTIES, TAGS)]
    return _end_dead_letter(dead, deletions)


def _end_dead_letter(dead: bytes, changes: Sequence[Operation]) -> Operation:
    return ops.txn(create_revision(dead) > 0, [ops.delete(dead), *changes])


# Waiting messages


def delete_free_or_none(prefix: bytes, key: bytes) -> Operation | None:
    """Deletes the message with this whole index key, unless it is taken or has a tag. Returns None
    if another application has written the key."""
    if (parsed := parse_index_key(index_key := key.removeprefix(prefix))) is None:
        return None
    is_free = [
        create_revision(key) > 0,
        create_revision(prefix + TAKEN + index_key) == 0,
        create_revision(prefix + TAGS + parsed.message_id) == 0,
    ]
    keys = (key, *(prefix + kind + parsed.message_id for kind in (BODIES, DELAYS)))
    return ops.txn(is_free, [ops.delete(one) for one in keys])


def delete_orphaned_properties(prefix: bytes, message_id: bytes) -> Operation:
    """Deletes the properties of a message that has neither a tag nor a body."""
    owners = (prefix + kind + message_id for kind in (TAGS, BODIES))
    is_orphan = [create_revision(key) == 0 for key in owners]
    return ops.txn(is_orphan, [ops.delete(prefix + PROPERTIES + message_id)])


def retry_now_or_none(prefix: bytes, timed: KeyValue, now_ms: int) -> Operation | None:
    """Moves a retry to ready/, where no clock can delay it. Returns None for any other key."""
    parsed = parse_index_key(timed.key.removeprefix(prefix))
    _, note = split_value(timed.value)
    # Only retries have an attempt record, so this skips scheduled messages.
    if parsed is None or not note:
        return None
    ready = ready_key(parsed.message_id, min(parsed.due_ms, now_ms), parsed.priority)
    changes = [
        ops.delete(timed.key),
        ops.delete(prefix + DELAYS + parsed.message_id),
        exempt(ops.put(prefix + ready, timed.value)),
    ]
    return ops.txn(mod_revision(timed.key) == timed.mod_revision, changes)


def replace_body(body: KeyValue, value: str | bytes) -> Operation:
    """Replaces the content of a message, unless the message is gone."""
    return ops.txn(version(body.key) > 0, [exempt(ops.put(body.key, value))])


# Claimed messages


def delete_body(prefix: bytes, message_id: bytes, priority: int) -> Operation:
    """Deletes the body, unless the message is a dead letter. The next claim removes the rest."""
    dead = prefix + dead_key(message_id, priority)
    return ops.txn(create_revision(dead) == 0, [ops.delete(prefix + BODIES + message_id)])


def reset_claim_count(key: bytes, note: bytes, ownership: Sequence[Comparison]) -> Operation:
    """Stores no claims and this note in the whole index key `key`, while the claim is held."""
    put = ops.put(key, join_value(0, note))
    return ops.txn([*ownership, version(key) > 0], [exempt(put)])


def reclaim(
    prefix: bytes, key: bytes, claimed_ms: int, old_lease_id: int, lease: LeaseState
) -> list[Operation]:
    """Attaches the claim on the whole index key `key` to a new lease, unless the message is gone or
    another worker has it. The claim is held if any of the transactions succeeds."""
    claim = prefix + TAKEN + key.removeprefix(prefix)
    put = exempt(ops.put(claim, str(claimed_ms), lease=lease))
    # The cluster ends a lease later than its holder, so the old claim can still exist.
    free_or_own = (version(claim) == 0, lease_of(claim) == old_lease_id)
    exists = version(key) > 0
    return [ops.txn([exists, condition], [put]) for condition in free_or_own]


# The test clock


def shorten_delay_or_none(prefix: bytes, timed: KeyValue, step_ms: int) -> Operation | None:
    """Makes a delayed message due earlier. Returns None if its index key would stay the same."""
    if (parsed := parse_index_key(timed.key.removeprefix(prefix))) is None:
        return None
    moved = timed_key(parsed.message_id, parsed.due_ms - step_ms, parsed.priority)
    if prefix + moved == timed.key:
        return None
    changes = [
        ops.delete(timed.key),
        ops.put(prefix + moved, timed.value),
        ops.put(prefix + DELAYS + parsed.message_id, moved),
    ]
    return ops.txn(mod_revision(timed.key) == timed.mod_revision, changes)


def age_value_or_none(prefix: bytes, item: KeyValue, step_ms: int) -> Operation | None:
    """Ages the times in a value: the windows of unique names, the properties of a message, or the
    delay of a blocked message. Returns None for any other key."""
    if not (value := _aged_or_none(item.key.removeprefix(prefix), item.value, step_ms)):
        return None
    return ops.txn(mod_revision(item.key) == item.mod_revision, [ops.put(item.key, value)])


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

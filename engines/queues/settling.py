"""Settle, which ends a claim, and deletes its message or gives it its next index key."""

from metastore.engines.queues.ending import end_message
from metastore.engines.queues.groups import Groups
from metastore.engines.queues.keys import QueueKeys, claims_and_note
from metastore.engines.records import CREATE, KEY, LEASE, VALUE, KeyValue, Sliced
from metastore.engines.writing.validation import queue_refusal
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Ending, Put, Settle
from metastore.transport.protocol.properties import Properties
from metastore.transport.protocol.queue_keys import (
    BODIES,
    CANCELLED,
    DELAYS,
    TAKEN,
    IndexKey,
    dead_key,
    is_unattempted,
    join_value,
    parse_index_key,
    timed_key,
)
from metastore.transport.protocol.results import ExtendedSettleOk, Result, SettleOk


def settle(keys: WritableKeys, operation: Settle) -> Sliced[Result]:
    """Ends the caller's own claim. Raises BudgetExceeded, and writes nothing in this case."""
    if refusal := queue_refusal(operation.queue):
        return refusal
    if (place := parse_index_key(operation.index_key)) is None:
        return Reason.NOT_AN_INDEX_KEY.failure
    claim = keys.metered.get_checked(operation.queue + TAKEN + operation.index_key)
    if claim is None or claim[LEASE] != operation.lease or claim[CREATE] > operation.token:
        return SettleOk(keys.revision, False)
    queue, message_id = QueueKeys(keys, operation.queue), place.message_id
    revision = keys.revision + 1
    if (index := queue.get(operation.index_key)) is None:  # another application has deleted it
        yield from end_message(queue, message_id, queue.tag(message_id), claim=claim)
        return SettleOk(revision, True)

    delay = queue.delay_of(operation.index_key, message_id)
    properties = queue.properties(message_id) if operation.ending == Ending.RETRY else None
    has_expired = properties is not None and properties.is_expired(keys.now_ms)
    ending = operation.ending
    if has_expired:
        ending = Ending.DONE if is_unattempted(0, operation.note) else Ending.DEAD
    if operation.ending != Ending.DONE and _has_lost_body(queue, message_id, ending):
        ending, has_expired = Ending.DONE, False

    if ending == Ending.DONE:
        found = queue.body_to_delete(message_id), delay, index
        yield from end_message(queue, message_id, queue.tag(message_id), found, claim)
    elif ending == Ending.DEAD:
        if delay:
            yield from keys.delete_at([delay], revision)
        dead = dead_key(message_id, place.priority)
        yield from _move(queue, index, dead, operation.note, revision)
        yield from keys.delete_at([claim], revision)
        yield from end_message(queue, message_id, queue.tag(message_id), is_dead=True)
    elif ending == Ending.RELEASE:
        _uncount_claim(keys, index, revision)
        yield from keys.delete_at([claim], revision)
    else:
        yield from _retry(queue, operation, place, index, claim, properties)
    if ending != operation.ending and keys.has_properties:
        return ExtendedSettleOk(revision, True, ending.value, has_expired)
    return SettleOk(revision, True)


def _has_lost_body(queue: QueueKeys, message_id: bytes, ending: Ending) -> bool:
    """A message without a body is cancelled, replaced or done, so it must not return.

    Large bodies must not use up the work of a request that only returns messages. The next claim
    then checks the body instead, but a dead letter has no next claim, and the mark of a cancelled
    message must end with this one."""
    if ending == Ending.DEAD or queue.keys.meter.work_left > rules.WORK_MAX // 2:
        return queue.get(BODIES + message_id) is None
    return queue.keys.has_properties and queue.get(CANCELLED + message_id) is not None


def _retry(
    queue: QueueKeys,
    operation: Settle,
    place: IndexKey,
    index: KeyValue,
    claim: KeyValue,
    properties: Properties | None,
) -> Sliced[None]:
    """Without a delay, the message keeps its place in the queue, and its slot."""
    keys, message_id = queue.keys, place.message_id
    revision, index_key = keys.revision + 1, operation.index_key
    if operation.delay_ms:
        due_ms = keys.now_ms + operation.delay_ms
        if properties and properties.expires_ms:  # it must not hold back its group any longer
            due_ms = min(due_ms, properties.expires_ms)
        index_key = timed_key(message_id, due_ms, place.priority)
        queue.put({DELAYS + message_id: index_key}, revision)
    yield from _move(queue, index, index_key, join_value(0, operation.note), revision)
    yield from keys.delete_at([claim], revision)
    has_limit = properties is not None and properties.group_limit > 0
    if operation.delay_ms and has_limit and (tag := queue.tag(message_id)):
        yield from Groups(queue).back_off(tag)


def _uncount_claim(keys: WritableKeys, index: KeyValue, revision: int) -> None:
    """Takes back the attempt that a claim has counted, unless the request is over budget."""
    claims, note = claims_and_note(index[VALUE])
    if keys.meter.try_reserve(len(index[KEY]) + len(note)):
        keys.put_at(Put(index[KEY], join_value(max(0, claims - 1), note), 0, 0), revision)


def _move(
    queue: QueueKeys, index: KeyValue, key: bytes, value: bytes, revision: int
) -> Sliced[None]:
    if key != queue.key_of(index):
        yield from queue.keys.delete_at([index], revision)
    queue.put({key: value}, revision)

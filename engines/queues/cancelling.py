"""Cancel and ExtendedCancel, which delete messages. A replacement does so in the same way.

A claimed message keeps its index key, and so its slot, until its claim ends. It only loses its
body, which keeps the workers of every release from retrying it. A missing body stops no run,
because a late success deletes the body, too. Only the mark in cancelled/ does.
"""

from enum import Enum, auto

from metastore.engines.queues.ending import end_message
from metastore.engines.queues.groups import Groups
from metastore.engines.queues.keys import QueueKeys
from metastore.engines.queues.names import Names
from metastore.engines.queues.search import find_index_key
from metastore.engines.records import LEASE, KeyValue, Sliced
from metastore.engines.writing.validation import queue_refusal
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import Tag, bypassed_key, digest
from metastore.transport.protocol.operations import Cancel, CancelFlag, ExtendedCancel, Put
from metastore.transport.protocol.queue_keys import BODIES, CANCELLED, DELAYS, dead_key
from metastore.transport.protocol.results import CancelOk, ExtendedCancelOk, Result


class IfTaken(Enum):
    """The effect of a cancellation on a message that has a claim."""

    KEEP = auto()  # nothing
    FINISH = auto()  # its run finishes, but is its last
    STOP = auto()  # its worker is also told to stop the run


def cancel(keys: WritableKeys, operation: Cancel) -> Sliced[Result]:
    """Deletes an unclaimed message. Raises BudgetExceeded, and writes nothing in this case."""
    if refusal := queue_refusal(operation.queue):
        return refusal
    keys.meter.check()
    queue = QueueKeys(keys, operation.queue)
    if keys.has_tags and not operation.message_id:
        is_cancelled = yield from Names(queue).delete_expired(rules.FULL_VISITS_MAX)
    else:
        is_cancelled = yield from _cancel_by_id(queue, operation.message_id, IfTaken.KEEP)
    return CancelOk(keys.revision, is_cancelled)


def cancel_extended(keys: WritableKeys, operation: ExtendedCancel) -> Sliced[Result]:
    """Raises BudgetExceeded, and changes no key in this case."""
    if refusal := queue_refusal(operation.queue):
        return refusal
    keys.meter.check()
    keys.has_tags = keys.has_properties = True
    queue = QueueKeys(keys, operation.queue)
    if_taken = IfTaken.STOP if operation.flags & CancelFlag.RUNNING else IfTaken.KEEP
    is_cancelled = has_more = False
    if operation.message_id:
        is_cancelled = yield from _cancel_by_id(queue, operation.message_id, if_taken)
    elif operation.unique:
        name = digest(operation.unique)
        if last := Names(queue).last_tag(name):  # first, so that it does not move up
            is_cancelled = yield from cancel_tagged(queue, last, if_taken)
        count, has_more = yield from cancel_bypassed(queue, name, if_taken)
        is_cancelled = is_cancelled or count > 0
    return ExtendedCancelOk(keys.revision, is_cancelled, has_more)


def cancel_bypassed(queue: QueueKeys, name: bytes, if_taken: IfTaken) -> Sliced[tuple[int, bool]]:
    """Returns how many of the name's bypassed messages it has cancelled, and whether the budget has
    ended the search. Skipping a claimed message is cheap, so that the next request gets further."""
    keys, count = queue.keys, 0
    if keys.meter.is_exhausted:
        return 0, True
    for message_id in Names(queue).bypassed_ids(name):
        revision = keys.revision
        if (tag := queue.tag(message_id)) and tag.name == name:
            count += yield from cancel_tagged(queue, tag, if_taken)
        else:  # another application has deleted the message
            yield from queue.delete(bypassed_key(name, message_id))
        has_changed = keys.revision > revision
        keys.meter.charge_budget(rules.MESSAGE_WORK if has_changed else rules.SKIP_WORK)
        if keys.meter.is_exhausted:
            return count, True
        if keys.meter.should_pause():
            yield
    return count, False


def cancel_tagged(queue: QueueKeys, tag: Tag, if_taken: IfTaken) -> Sliced[bool]:
    """Also removes what is left of a message without a body, which could block its group."""
    groups, message_id = Groups(queue), tag.message_id
    index = delay = None
    if groups.blocked(tag) is None:
        if index := groups.index_record(tag):
            if claim := queue.claim_of(index):
                return (yield from _cancel_taken(queue, message_id, claim, if_taken))
            delay = queue.get(DELAYS + message_id)
        elif queue.get(dead_key(message_id, tag.priority)):
            return False
    body = queue.body_to_delete(message_id)
    yield from end_message(queue, message_id, tag, (body, delay, index))
    return body is not None


def _cancel_by_id(queue: QueueKeys, message_id: bytes, if_taken: IfTaken) -> Sliced[bool]:
    if tag := queue.tag(message_id):
        return (yield from cancel_tagged(queue, tag, if_taken))
    body = queue.get(BODIES + message_id)
    if body is None or (index := (yield from find_index_key(queue, message_id))) is None:
        return False
    if claim := queue.claim_of(index):
        return (yield from _cancel_taken(queue, message_id, claim, if_taken))
    delay = queue.delay_of(queue.key_of(index), message_id)
    yield from end_message(queue, message_id, None, (body, delay, index))
    return True


def _cancel_taken(
    queue: QueueKeys, message_id: bytes, claim: KeyValue, if_taken: IfTaken
) -> Sliced[bool]:
    """Returns whether anything has changed."""
    if if_taken is IfTaken.KEEP:
        return False
    keys = queue.keys
    revision = keys.revision + 1
    if body := queue.body_to_delete(message_id):
        yield from keys.delete_at([body], revision)
    if if_taken is IfTaken.STOP and queue.get(CANCELLED + message_id) is None:
        keys.put_at(Put(queue.prefix + CANCELLED + message_id, b"", claim[LEASE], 0), revision)
    return keys.revision >= revision

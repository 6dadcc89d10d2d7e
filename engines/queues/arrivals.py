"""Gives a new or requeued message its tag, its properties, its name and its place in its group."""

from collections.abc import Iterable
from typing import NamedTuple

from metastore.engines.meter import OPERATION_PACE
from metastore.engines.queues.cancelling import IfTaken, cancel_bypassed, cancel_tagged
from metastore.engines.queues.ending import end_message
from metastore.engines.queues.groups import Groups
from metastore.engines.queues.keys import QueueKeys, new_index
from metastore.engines.queues.names import Names
from metastore.engines.records import Sliced
from metastore.engines.writing.validation import queue_refusal
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import (
    TAGS,
    Blocked,
    Tag,
    backoff_key,
    blocked_key,
    digest,
)
from metastore.transport.protocol.operations import (
    ExtendedEnqueue,
    Operation,
    Requeue,
    TaggedEnqueue,
    with_nested,
)
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.queue_keys import (
    DELAYS,
    TIMED,
    UNCLAIMED,
    IndexKey,
    dead_key,
    due_key,
    parse_index_key,
    ready_key,
    timed_key,
)
from metastore.transport.protocol.results import RequeueOk, Result


class _Arrival(NamedTuple):
    operation: TaggedEnqueue
    message_id: bytes  # for a duplicate, the ID of the earlier message
    is_duplicate: bool


class Arrivals:
    """The TaggedEnqueues of one transaction. While it is planned, nothing may be written, and
    reads see the state before it. `place` therefore does the writes afterwards."""

    def __init__(self, keys: WritableKeys) -> None:
        self._keys = keys
        self._arrivals: list[_Arrival] = []
        self._ids: dict[tuple[bytes, bytes], bytes] = {}  # by queue and name

    def is_duplicate_of(self, operation: TaggedEnqueue) -> bytes | None:
        """Returns the ID of the earlier message, or None. Raises BudgetExceeded."""
        prefix, name = operation.queue, operation.unique
        self._keys.meter.check()
        if not name or _replaces(operation):
            return None
        names = Names(QueueKeys(self._keys, prefix))
        return self._ids.get((prefix, name)) or names.earlier_id(digest(name))

    def add(
        self, operation: TaggedEnqueue, message_id: bytes, *, is_duplicate: bool = False
    ) -> None:
        self._arrivals.append(_Arrival(operation, message_id, is_duplicate))
        if not is_duplicate:
            self._ids[operation.queue, operation.unique] = message_id

    def place(self) -> Sliced[None]:
        keys = self._keys
        keys.has_tags = True
        # The latest expiry among the duplicates of each message, so that it is rewritten only once.
        expiries: dict[tuple[bytes, bytes, bytes], int] = {}
        for operation, message_id, is_duplicate in self._arrivals:
            queue = QueueKeys(keys, operation.queue)
            name = operation.unique and digest(operation.unique)
            properties = _properties_of(operation, keys.now_ms)
            if properties is not None:
                keys.has_properties = True
            if is_duplicate:
                earlier = operation.queue, message_id, name
                expires_ms = (properties and properties.expires_ms) or rules.NEVER_MS
                expiries[earlier] = max(expiries.get(earlier, 0), expires_ms)
            else:
                tag = Tag(message_id, operation.priority, 0, name, operation.group)
                yield from _place(queue, operation, tag, properties)
                if name:
                    Names(queue).add(name, message_id, operation.unique_ms)
            if name:  # also for a duplicate, so that the index notices a clock that has gone back
                yield from Names(queue).delete_expired(rules.VISITS_MAX)
            if keys.meter.should_pause(OPERATION_PACE):
                yield
        for (prefix, message_id, name), expires_ms in expiries.items():
            _extend_expiry(QueueKeys(keys, prefix), message_id, name, expires_ms)
            if keys.meter.should_pause():
                yield


def is_indexed_later(operation: TaggedEnqueue) -> bool:
    """Returns whether the message's index key depends on its group, or on the replaced message."""
    return bool(operation.group) or _replaces(operation)


def _replaces(operation: TaggedEnqueue) -> bool:
    return type(operation) is ExtendedEnqueue and operation.replaces


def _properties_of(operation: TaggedEnqueue, now_ms: int) -> Properties | None:
    if type(operation) is not ExtendedEnqueue:
        return None
    due_ms = max(now_ms + operation.delay_ms, operation.at_ms)
    expires_ms = operation.expires_ms and due_ms + operation.expires_ms
    return Properties(due_ms, expires_ms, operation.group_limit, operation.content)


def _place(
    queue: QueueKeys, operation: TaggedEnqueue, tag: Tag, properties: Properties | None
) -> Sliced[None]:
    """Stores all keys of a new message that the transaction has not, except its name."""
    message_id, now_ms = tag.message_id, queue.keys.now_ms
    own = {PROPERTIES + message_id: properties.encode()} if properties else {}
    if properties is None and queue.keys.has_properties:
        # `metastore load` can store properties that have lost their message, under any ID.
        yield from queue.delete(PROPERTIES + message_id)
    if not is_indexed_later(operation):
        queue.put(own | {TAGS + message_id: tag.encode()})
        return
    queue.put(own)
    due_ms, limit = (properties.due_ms, properties.group_limit) if properties else (now_ms, 0)
    if _replaces(operation) and (yield from _replace(queue, tag, limit, due_ms > now_ms)):
        return
    entry = _entry(tag, due_ms, now_ms)
    if tag.group:
        yield from Groups(queue).join(tag, entry, limit)
    else:
        queue.put({TAGS + message_id: tag.encode()} | new_index(message_id, *entry[1:]))


def _entry(tag: Tag, due_ms: int, now_ms: int) -> Blocked:
    place = IndexKey(tag.message_id, due_ms, tag.priority)
    return Blocked(place, timed_key(*place) if due_ms > now_ms else ready_key(*place))


def _extend_expiry(queue: QueueKeys, message_id: bytes, name: bytes, expires_ms: int) -> None:
    """A waiting message stands for its duplicate, so it must not expire before the duplicate."""
    properties = queue.properties(message_id)
    if properties is None or not 0 < properties.expires_ms < expires_ms:
        return
    if Names(queue).is_waiting(message_id, name):
        expires_ms = 0 if expires_ms == rules.NEVER_MS else expires_ms
        queue.put_properties(message_id, properties._replace(expires_ms=expires_ms))


def _replace(queue: QueueKeys, tag: Tag, limit: int, is_delayed: bool) -> Sliced[bool]:
    """Cancels the earlier messages with the name. Returns whether the new one has got the place of
    the last. At the end of the queue, a name that is replaced often would never run."""
    if old := Names(queue).last_tag(tag.name):
        old_terms = old.group, old.priority, queue.group_limit(old.message_id)
        can_inherit = not is_delayed and old_terms == (tag.group, tag.priority, limit)
        has_place = can_inherit and (yield from _inherit_place(queue, old, tag))
        if not has_place:
            yield from cancel_tagged(queue, old, IfTaken.FINISH)
    else:
        has_place = False
    yield from cancel_bypassed(queue, tag.name, IfTaken.FINISH)
    return has_place


def _inherit_place(queue: QueueKeys, old: Tag, tag: Tag) -> Sliced[bool]:
    """Ends the old message and gives its place to the new one, if it is due and unclaimed."""
    groups, now_ms = Groups(queue), queue.keys.now_ms
    index = None
    if blocked := groups.blocked(old):
        old_key = blocked[1].index_key
    elif (index := groups.index_record(old)) and queue.claim_of(index) is None:
        old_key = queue.key_of(index)
    else:
        return False
    place = parse_index_key(old_key)
    if place is None or (old_key.startswith(TIMED) and place.due_ms > now_ms):
        return False
    place = place._replace(message_id=tag.message_id)
    if blocked:
        tag = tag._replace(position=old.position)
        own = {blocked_key(tag.group, tag.position): ready_key(*place)}
    else:
        own = {due_key(*place): UNCLAIMED}  # unlike ready/, due/ is not sorted by ID
        if not tag.group:
            own[DELAYS + tag.message_id] = timed_key(*place)  # so that a Cancel finds it
        elif not groups.pass_slot(old, due_key(*place)):
            return False  # it has a limit, and would join the end of its group, too
    queue.put(own | {TAGS + tag.message_id: tag.encode()})
    found = queue.body_to_delete(old.message_id), queue.get(DELAYS + old.message_id), index
    yield from end_message(queue, old.message_id, old, found)
    return True


def requeue(keys: WritableKeys, operation: Requeue) -> Sliced[Result]:
    """Raises BudgetExceeded, and writes nothing in this case."""
    if refusal := queue_refusal(operation.queue):
        return refusal
    keys.meter.check()
    keys.has_tags = True
    queue = QueueKeys(keys, operation.queue)
    tag = queue.tag(operation.message_id)
    if not (tag and tag.group and (dead := queue.get(dead_key(tag.message_id, tag.priority)))):
        return RequeueOk(keys.revision, False)
    yield from keys.delete_at([dead], keys.revision + 1)
    yield from rejoin(queue, tag)
    return RequeueOk(keys.revision, True)


def rejoin(queue: QueueKeys, tag: Tag, retry: Blocked | None = None) -> Sliced[None]:
    """Adds a message to its group again: a requeued one, or a retry that is due."""
    now_ms, limit = queue.keys.now_ms, 0
    entry = retry or _entry(tag, now_ms, now_ms)
    if properties := queue.properties(tag.message_id):
        limit, due_ms = properties.group_limit, max(0, entry.place.due_ms)
        if due_ms != properties.due_ms:
            queue.put_properties(tag.message_id, properties._replace(due_ms=due_ms))
    if retry is not None:
        yield from queue.delete(backoff_key(tag.group, tag.message_id))
    yield from Groups(queue).join(tag, entry, limit)


def delete_expired_names(keys: WritableKeys, refused: Operation) -> Sliced[None]:
    """Only puts delete expired names, so those that a full store refuses must do so, too."""
    for prefix in _queues_with_names(with_nested([refused])):
        yield from Names(QueueKeys(keys, prefix)).delete_expired(rules.FULL_VISITS_MAX)


def _queues_with_names(operations: Iterable[Operation]) -> Iterable[bytes]:
    return dict.fromkeys(
        one.queue for one in operations if isinstance(one, TaggedEnqueue) and one.unique
    )

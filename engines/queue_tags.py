"""Extra steps of queue operations for messages with a group or a unique name.

Such a message has a *tag*. Workers of every release send Claim, Settle and Cancel, so these
operations advance the groups themselves. queue_groups.py and queue_names.py have the two rules.
"""

from collections.abc import Iterable

from metastore.engines.meter import OPERATION_PACE
from metastore.engines.queue_groups import Groups
from metastore.engines.queue_names import Names
from metastore.engines.records import KEY, Sliced
from metastore.engines.validation import queue_refusal
from metastore.engines.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import TAGS, Tag, digest
from metastore.transport.protocol.operations import Operation, Requeue, TaggedEnqueue, with_nested
from metastore.transport.protocol.queue_keys import BODIES, DELAYS, TAKEN, dead_key
from metastore.transport.protocol.results import CancelOk, RequeueOk, Result


def tag_of(keys: WritableKeys, queue: bytes, message_id: bytes) -> Tag | None:
    """Until `has_tags` is set, a replica of release 0.1 may apply the same log. It ignores tags,
    which any client can write, so all replicas must ignore them."""
    return Groups(keys, queue).tag(message_id) if keys.has_tags else None


def end_message(
    keys: WritableKeys, queue: bytes, tag: Tag, *, is_dead: bool = False
) -> Sliced[None]:
    """Lets the group of a message continue, and releases its name. Must be called whenever a
    message loses its index key for good. A dead letter remembers its group, for a Requeue."""
    groups = Groups(keys, queue)
    if is_dead and tag.group:
        groups.put_tag(tag._replace(name=b"", position=0))
    elif record := groups.get(TAGS + tag.message_id):
        yield from keys.delete_at([record], keys.revision + 1)
    if tag.group:
        yield from groups.leave(tag)
    if tag.name:
        yield from Names(keys, queue).release(tag)


def drop_name(keys: WritableKeys, queue: bytes, tag: Tag) -> Sliced[None]:
    """Keeps a message from ever counting as waiting again."""
    Groups(keys, queue).put_tag(tag._replace(name=b""))
    yield from Names(keys, queue).release(tag)


def cancel_tagged(keys: WritableKeys, queue: bytes, tag: Tag) -> Sliced[Result]:
    """Also removes what is left of a message without a body, which could block its group."""
    groups, message_id = Groups(keys, queue), tag.message_id
    deleted = []
    if groups.blocked_record(tag) is None:
        if record := groups.index_record(tag):
            if groups.get(TAKEN + record[KEY].removeprefix(queue)):
                return CancelOk(keys.revision, False)
            deleted = [*filter(None, [groups.get(DELAYS + message_id)]), record]
        elif groups.get(dead_key(message_id, tag.priority)):
            return CancelOk(keys.revision, False)
    # Like every delete, this read is free, so that `purge` can cancel many large messages.
    if body := keys.records.get(queue + BODIES + message_id):
        deleted.insert(0, body)
    if deleted:
        yield from keys.delete_at(deleted, keys.revision + 1)
    yield from end_message(keys, queue, tag)
    return CancelOk(keys.revision, body is not None)


def requeue(keys: WritableKeys, operation: Requeue) -> Sliced[Result]:
    """Raises BudgetExceeded, and writes nothing in this case."""
    if refusal := queue_refusal(operation.queue):
        return refusal
    keys.meter.check()
    keys.has_tags = True
    groups = Groups(keys, operation.queue)
    tag = groups.tag(operation.message_id)
    if not (tag and tag.group and (dead := groups.get(dead_key(tag.message_id, tag.priority)))):
        return RequeueOk(keys.revision, False)
    yield from keys.delete_at([dead], keys.revision + 1)
    yield from groups.join(tag)
    return RequeueOk(keys.revision, True)


def delete_expired_names(keys: WritableKeys, refused: Operation) -> Sliced[None]:
    """Only puts delete expired names, so those that a full store refuses must do so, too."""
    for queue in _queues_with_names(with_nested([refused])):
        yield from Names(keys, queue).delete_expired(rules.FULL_VISITS_MAX)


def _queues_with_names(operations: Iterable[Operation]) -> Iterable[bytes]:
    return dict.fromkeys(
        one.queue for one in operations if isinstance(one, TaggedEnqueue) and one.unique
    )


class Arrivals:
    """The TaggedEnqueues of one transaction. While it is planned, nothing may be written, and
    reads see the state before it. `place` therefore does the writes afterwards."""

    def __init__(self, keys: WritableKeys) -> None:
        self._keys = keys
        self._arrivals: list[tuple[TaggedEnqueue, bytes | None]] = []  # no ID for a duplicate
        self._ids: dict[tuple[bytes, bytes], bytes] = {}  # by queue and name

    def is_duplicate_of(self, operation: TaggedEnqueue) -> bytes | None:
        """Returns the ID of the earlier message, or None. Raises BudgetExceeded."""
        queue, name = operation.queue, operation.unique
        self._keys.meter.check()
        if not name:
            return None
        return self._ids.get((queue, name)) or Names(self._keys, queue).earlier_id(digest(name))

    def add(self, operation: TaggedEnqueue, message_id: bytes | None) -> None:
        self._arrivals.append((operation, message_id))
        if message_id:
            self._ids[operation.queue, operation.unique] = message_id

    def place(self) -> Sliced[None]:
        """Gives the new messages their tags, their names and their places in their groups."""
        keys = self._keys
        keys.has_tags = True
        for operation, message_id in self._arrivals:
            groups, names = Groups(keys, operation.queue), Names(keys, operation.queue)
            name = operation.unique and digest(operation.unique)
            if message_id:
                tag = Tag(message_id, operation.priority, 0, name, operation.group)
                if tag.group:
                    yield from groups.join(tag)
                else:
                    groups.put_tag(tag)
                if name:
                    names.add(name, message_id, operation.unique_ms)
            if name:  # also for a duplicate, so that the index notices a clock that has gone back
                yield from names.delete_expired(rules.VISITS_MAX)
            if keys.meter.should_pause(OPERATION_PACE):
                yield

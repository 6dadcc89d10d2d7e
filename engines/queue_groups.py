"""Keeps the messages of a group in order. transport/protocol/group_keys.py describes the keys.

Only the first message of a group has an index key, and whoever removes that key for good calls
`leave`, which gives the next message one. A missing body does not end a message: a late success
deletes only the body, while another worker may have the message.

No method raises, and each change has a revision of its own.
"""

from metastore.engines.records import KEY, VALUE, KeyValue, Sliced
from metastore.engines.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import (
    TAGS,
    Group,
    Tag,
    blocked_key,
    group_key,
    position_of,
)
from metastore.transport.protocol.operations import Put, prefix_end
from metastore.transport.protocol.queue_keys import (
    DELAYS,
    IndexKey,
    due_key,
    join_value,
    parse_index_key,
    ready_key,
    ready_prefix,
    timed_key,
)

_UNCLAIMED = join_value(0, b"")


class Groups:
    """The groups of one queue, and the tags of its messages."""

    def __init__(self, keys: WritableKeys, queue: bytes) -> None:
        self._keys = keys
        self._queue = queue

    def get(self, key: bytes) -> KeyValue | None:
        return self._keys.metered.get(self._queue + key)

    def tag(self, message_id: bytes) -> Tag | None:
        record = self.get(TAGS + message_id)
        return record and Tag.parse(message_id, record[VALUE])

    def put_tag(self, tag: Tag) -> None:
        self._put({TAGS + tag.message_id: tag.encode()})

    def is_first(self, tag: Tag) -> bool:
        group = self._group(tag.group)
        return group is not None and group.first.message_id == tag.message_id

    def blocked_record(self, tag: Tag) -> KeyValue | None:
        """Checks the ID, because a group that has ended starts again at the first position."""
        record = self.get(blocked_key(tag.group, tag.position)) if tag.position else None
        waiting = record and parse_index_key(record[VALUE])
        return record if waiting and waiting.message_id == tag.message_id else None

    def index_record(self, tag: Tag) -> KeyValue | None:
        """Returns the index key of a message. Unlike `find_index_key`, it knows the priority."""
        group = self._group(tag.group) if tag.group else None
        return self._index_record(tag.message_id, tag.priority, group)

    def join(self, tag: Tag) -> Sliced[None]:
        """Stores the tag of a message without an index key, and adds it to the end of its group."""
        keys, message_id = self._keys, tag.message_id
        group = self._group(tag.group)
        if group is not None and self._has_lost_first(group):
            if record := self.get(TAGS + group.first.message_id):
                yield from keys.delete_at([record], keys.revision + 1)
            group = yield from self._advance(tag.group, group)
        place = IndexKey(message_id, keys.now_ms, tag.priority)
        ready = ready_key(*place)
        if group is None:
            group, position, own = Group(place, ready), 0, {ready: _UNCLAIMED}
        else:
            position = group.last_position + 1
            own = {blocked_key(tag.group, position): ready}
            if not group.blocked_count:
                group = group._replace(next_position=position, blocked_since_ms=max(0, keys.now_ms))
            group = group._replace(blocked_count=group.blocked_count + 1, last_position=position)
        own[TAGS + message_id] = tag._replace(position=position).encode()
        own[group_key(tag.group)] = group.encode()
        self._put(own)

    def leave(self, tag: Tag) -> Sliced[None]:
        """Takes a message out of its group, once it has no index key."""
        keys, group = self._keys, self._group(tag.group)
        if group is not None and group.first.message_id == tag.message_id:
            yield from self._advance(tag.group, group)
        elif blocked := self.blocked_record(tag):
            yield from keys.delete_at([blocked], keys.revision + 1)
            if group is not None:
                value = self._without(tag.group, group, tag.position).encode()
                self._put({group_key(tag.group): value}, keys.revision)

    def _advance(self, name: bytes, group: Group) -> Sliced[Group | None]:
        """Makes the oldest blocked message the first. Returns None if the group has ended."""
        keys, key = self._keys, group_key(name)
        blocked = self.get(blocked_key(name, group.next_position)) if group.blocked_count else None
        if blocked is None or (waiting := parse_index_key(blocked[VALUE])) is None:
            if record := self.get(key):
                yield from keys.delete_at([record], keys.revision + 1)
            return None
        # ready/ is sorted by ID, so the message would go to the front there. In due/, the next
        # millisecond puts it behind all messages that are waiting now.
        first = waiting._replace(due_ms=keys.now_ms + 1)
        group = self._without(name, group, group.next_position)
        group = group._replace(first=first, first_key=due_key(*first))
        yield from keys.delete_at([blocked], keys.revision + 1)
        self._put({key: group.encode(), group.first_key: _UNCLAIMED}, keys.revision)
        return group

    def _without(self, name: bytes, group: Group, position: int) -> Group:
        """Returns the group without the blocked message at this position."""
        group = group._replace(blocked_count=max(0, group.blocked_count - 1))
        if position != group.next_position or not group.blocked_count:
            return group
        record = self.get(blocked_key(name, position + 1))
        if record is None:  # it was cancelled
            start, end = (blocked_key(name, one + 1) for one in (position, group.last_position))
            record = self._first_in(start, end) if start < end else None
        if record is None or (waiting := parse_index_key(record[VALUE])) is None:
            return group._replace(blocked_count=0)
        next_position = position_of(record[KEY])
        return group._replace(next_position=next_position, blocked_since_ms=waiting.due_ms)

    def _has_lost_first(self, group: Group) -> bool:
        """The `purge` of release 0.1 deletes first messages with plain deletes. The check must not
        use up the budget, because an index key can have a long note."""
        if self._keys.meter.work_left < rules.WORK_MAX // 2:
            return False
        return self._index_record(group.first.message_id, group.first.priority, group) is None

    def _index_record(
        self, message_id: bytes, priority: int, group: Group | None
    ) -> KeyValue | None:
        is_first = group is not None and group.first.message_id == message_id
        if group is not None and is_first and (record := self.get(group.first_key)):
            return record
        delay = self.get(DELAYS + message_id)
        if delay is not None and (timed := parse_index_key(delay[VALUE])):
            return self.get(timed_key(*timed)) or self.get(due_key(*timed))
        start = ready_prefix(message_id, priority)
        return self._first_in(start, prefix_end(start))

    def _group(self, name: bytes) -> Group | None:
        record = self.get(group_key(name))
        return record and Group.parse(record[VALUE])

    def _first_in(self, start: bytes, end: bytes) -> KeyValue | None:
        page = self._keys.metered.select(self._queue + start, self._queue + end, 1)
        return page[0] if page else None

    def _put(self, values: dict[bytes, bytes], revision: int = 0) -> None:
        """Writes at `revision`, or else at a new one."""
        revision = revision or self._keys.revision + 1
        for key, value in values.items():
            self._keys.put_at(Put(self._queue + key, value, 0, 0), revision)

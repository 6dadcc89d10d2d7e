"""Orders or limits the messages of a group. transport/protocol/group_keys.py describes the keys.

Only a message with a *slot* can be claimed. Messages get slots in the order of their joining, each
once fewer than its own limit are in use. An *ordered* message has no limit, and needs all slots to
be free. A slot is an index key and not a claim, so the end of a lease changes nothing here.

Whoever removes an index key for good calls `leave`, which passes the slot on. A missing body does
not end a message: a late success deletes only the body, while another worker may have the message.

An ordered message keeps its slot while it waits for a delay or a retry. A message with a limit
waits in timed/ without a slot, and joins the end of its group when a claim finds it due.

No method raises, and each change has a revision of its own.
"""

from metastore.engines.queues.keys import QueueKeys, new_index
from metastore.engines.records import KEY, VALUE, KeyValue, Sliced
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import (
    TAGS,
    Blocked,
    Group,
    Tag,
    backoff_key,
    blocked_key,
    group_key,
    position_of,
)
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.queue_keys import (
    DELAYS,
    TIMED,
    due_key,
    parse_index_key,
    ready_prefix,
    timed_key,
)


class Groups:
    """The groups of one queue."""

    def __init__(self, queue: QueueKeys) -> None:
        self._queue = queue
        self._keys = queue.keys

    def has_slot(self, tag: Tag) -> bool:
        group = self._group(tag.group)
        return group is not None and group.slot_of(tag.message_id) is not None

    def blocked(self, tag: Tag) -> tuple[KeyValue, Blocked] | None:
        """Checks the ID, because a group that has ended starts again at the first position."""
        found = self._blocked_at(tag.group, tag.position) if tag.position else None
        return found if found and found[1].place.message_id == tag.message_id else None

    def next_blocked(self, name: bytes) -> Blocked | None:
        group = self._group(name)
        found = group and group.blocked_count and self._blocked_at(name, group.next_position)
        return found[1] if found else None

    def index_record(self, tag: Tag) -> KeyValue | None:
        """Returns the index key of a message. Unlike `find_index_key`, it knows the priority."""
        group = self._group(tag.group) if tag.group else None
        return self._index_record(tag.message_id, tag.priority, group)

    def join(self, tag: Tag, entry: Blocked, limit: int = 0) -> Sliced[None]:
        """Stores the tag of a message without an index key, and adds it to the end of its group."""
        queue, message_id = self._queue, tag.message_id
        position, own = 0, new_index(message_id, entry.index_key, entry.index_value)
        if limit and entry.index_key.startswith(TIMED):
            own |= {TAGS + message_id: tag.encode(), backoff_key(tag.group, message_id): b""}
            queue.put(own)
            return
        group = self._group(tag.group)
        # A retry can join during `metastore load`, before the index key of a slot is stored.
        if group is not None and not limit and self._has_lost_first(group):
            yield from queue.delete(*queue.tag_keys(group.first.message_id))
            group = yield from self._fill(tag.group, group, list(group.other_keys))
        if group is None:
            group = Group(entry.place, entry.index_key)
        elif not group.blocked_count and len(group.slots) < limit:
            group = group._replace(other_keys=(*group.other_keys, entry.index_key))
        else:
            position = group.last_position + 1
            own = {blocked_key(tag.group, position): entry.encode()}
            if not group.blocked_count:
                since_ms = max(0, entry.place.due_ms)
                group = group._replace(next_position=position, blocked_since_ms=since_ms)
            group = group._replace(blocked_count=group.blocked_count + 1, last_position=position)
        own[TAGS + message_id] = tag._replace(position=position).encode()
        own[group_key(tag.group)] = group.encode()
        queue.put(own)

    def leave(self, tag: Tag) -> Sliced[None]:
        """Takes a message out of its group, once it has no index key."""
        keys, group = self._keys, self._group(tag.group)
        if group is not None and (slot := group.slot_of(tag.message_id)):
            yield from self._fill(tag.group, group, [one for one in group.slots if one != slot])
        elif blocked := self.blocked(tag):
            yield from keys.delete_at([blocked[0]], keys.revision + 1)
            if group is None:
                return
            group = self._without(tag.group, group, tag.position)
            if keys.has_properties:  # the next message can have a higher limit
                yield from self._fill(tag.group, group, list(group.slots))
            else:
                self._queue.put({group_key(tag.group): group.encode()}, keys.revision)
        elif keys.has_properties:
            yield from self._queue.delete(backoff_key(tag.group, tag.message_id))

    def back_off(self, tag: Tag) -> Sliced[None]:
        """Passes on the slot of a message with a limit, whose index key has moved to timed/. Only
        clients need the mark, with which they count, list and purge the retries of one group."""
        yield from self.leave(tag)
        self._queue.put({backoff_key(tag.group, tag.message_id): b""})

    def pass_slot(self, tag: Tag, index_key: bytes) -> bool:
        """Gives the message's slot to the index key of another one. False if it has no slot."""
        group = self._group(tag.group)
        if group is None or (slot := group.slot_of(tag.message_id)) is None:
            return False
        slots = [index_key if one == slot else one for one in group.slots]
        self._queue.put({group_key(tag.group): group.with_slots(slots).encode()})
        return True

    def _fill(self, name: bytes, group: Group, slots: list[bytes]) -> Sliced[Group | None]:
        """Stores the group with these slots, and with the oldest blocked messages as far as their
        limits allow. Returns None if the group has ended.

        The end of one message can free many slots. Once half of the budget is used, only one is
        filled, and the end of the next message fills the others."""
        keys, revision = self._keys, self._keys.revision + 1
        own: dict[bytes, bytes] = {}
        while group.blocked_count and (keys.has_properties or not slots):
            if (found := self._blocked_at(name, group.next_position)) is None:
                break
            record, waiting = found
            if slots and len(slots) >= self._queue.group_limit(waiting.place.message_id):
                break
            if own:
                if keys.meter.work_left < rules.WORK_MAX // 2:
                    break
                keys.meter.charge_budget(rules.MESSAGE_WORK)
            slots.append(self._first_index_key(waiting))
            own |= new_index(waiting.place.message_id, slots[-1], waiting.index_value)
            group = self._without(name, group, group.next_position)
            yield from keys.delete_at([record], revision)
        if not slots:
            yield from self._queue.delete(group_key(name))
            return None
        group = group.with_slots(slots)
        self._queue.put({group_key(name): group.encode()} | own, revision)
        return group

    def _first_index_key(self, waiting: Blocked) -> bytes:
        keys = self._keys
        is_delayed = keys.has_properties and waiting.index_key.startswith(TIMED)
        if is_delayed and waiting.place.due_ms > keys.now_ms:
            return waiting.index_key
        # ready/ is sorted by ID, so the message would go to the front there. In due/, the next
        # millisecond puts it behind all messages that are waiting now.
        return due_key(*waiting.place._replace(due_ms=keys.now_ms + 1))

    def _without(self, name: bytes, group: Group, position: int) -> Group:
        """Returns the group without the blocked message at this position."""
        group = group._replace(blocked_count=max(0, group.blocked_count - 1))
        if position != group.next_position or not group.blocked_count:
            return group
        record = self._queue.get(blocked_key(name, position + 1))
        if record is None:  # it was cancelled
            start, end = (blocked_key(name, one + 1) for one in (position, group.last_position))
            record = self._first_in(start, end) if start < end else None
        if record is None or (waiting := self._parse_blocked(record)) is None:
            return group._replace(blocked_count=0)
        next_position = position_of(record[KEY])
        return group._replace(next_position=next_position, blocked_since_ms=waiting.place.due_ms)

    def _has_lost_first(self, group: Group) -> bool:
        """Stored data and logs can have a group whose first message a plain delete has removed. The
        check must not use up the budget, because an index key can have a long note."""
        if self._keys.meter.work_left < rules.WORK_MAX // 2:
            return False
        return self._index_record(group.first.message_id, group.first.priority, group) is None

    def _index_record(
        self, message_id: bytes, priority: int, group: Group | None
    ) -> KeyValue | None:
        queue = self._queue
        if group and (slot := group.slot_of(message_id)) and (record := queue.get(slot)):
            return record
        delay = queue.get(DELAYS + message_id)
        if delay is not None and (timed := parse_index_key(delay[VALUE])):
            return queue.get(timed_key(*timed)) or queue.get(due_key(*timed))
        start = ready_prefix(message_id, priority)
        return self._first_in(start, prefix_end(start))

    def _first_in(self, start: bytes, end: bytes) -> KeyValue | None:
        page = self._queue.select(start, end, 1)
        return page[0] if page else None

    def _blocked_at(self, name: bytes, position: int) -> tuple[KeyValue, Blocked] | None:
        record = self._queue.get(blocked_key(name, position))
        return (record, waiting) if record and (waiting := self._parse_blocked(record)) else None

    # Release 0.3 finds a value with further slots, or with the attempts of a retry, malformed. Any
    # client can write one, so all replicas must do the same until the store has properties.

    def _group(self, name: bytes) -> Group | None:
        record = self._queue.get(group_key(name))
        group = record and Group.parse(record[VALUE])
        return group if group and (self._keys.has_properties or not group.other_keys) else None

    def _parse_blocked(self, record: KeyValue) -> Blocked | None:
        is_known = self._keys.has_properties or b" " not in record[VALUE]
        return Blocked.parse(record[VALUE]) if is_known else None

"""Decides whether a message is a duplicate. transport/protocol/group_keys.py describes the keys.

A name is no lock. Whether its message still waits is read from the message's own keys, so no way of
deleting a message can leave a name blocked. The key of a name is deleted with its message or at the
end of its window, whichever is later.

A name refers to its last message. An earlier one that still exists, and one that has lost a claim,
is *bypassed*: it causes no duplicates, but a replacement or a cancellation by name still finds it.

No method raises, and each change has a revision of its own.
"""

from collections.abc import Iterator

from metastore.engines.queues.groups import Groups
from metastore.engines.queues.keys import QueueKeys
from metastore.engines.records import KEY, VALUE, Sliced
from metastore.engines.writing.expiry_index import ExpiryIndex
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import NAMES, Name, Tag, bypassed_key
from metastore.transport.protocol.operations import Put, prefix_end
from metastore.transport.protocol.queue_keys import BODIES, split_value


class Names:
    """The unique names of one queue, each given as its digest."""

    def __init__(self, queue: QueueKeys) -> None:
        self._queue = queue
        self._keys = queue.keys

    def earlier_id(self, name: bytes) -> bytes | None:
        """Returns the ID of the message of which a new one with this name is a duplicate."""
        if (last := self._last(name)) is None:
            return None
        is_in_window = last.expires_ms > 0 and self._windows().now_ms < last.expires_ms
        return last.message_id if is_in_window or self.is_waiting(last.message_id, name) else None

    def is_waiting(self, message_id: bytes, name: bytes) -> bool:
        """A message with a lost claim does not count, because its worker can still succeed, and
        would then delete it without having seen the change that the duplicate announces."""
        queue, groups = self._queue, Groups(self._queue)
        # After `metastore load`, a new message can have the ID that an old name refers to.
        if (tag := queue.stored_tag(message_id)) is None or tag.name != name:
            return False
        if self._keys.has_properties and queue.get(bypassed_key(name, message_id)):
            return False
        properties = queue.properties(message_id)
        if properties is not None and properties.is_expired(self._keys.now_ms):
            return False
        if groups.blocked(tag) is None:
            if (record := groups.index_record(tag)) is None:
                return False
            claims, _ = split_value(record[VALUE])
            if claims or queue.claim_of(record):
                return False
        return queue.get(BODIES + message_id) is not None

    def last_tag(self, name: bytes) -> Tag | None:
        """Returns the tag of the last message with this name, unless that message has ended."""
        last = self._last(name)
        tag = last and self._queue.tag(last.message_id)
        return tag if tag and tag.name == name else None

    def bypassed_ids(self, name: bytes) -> Iterator[bytes]:
        """Yields the oldest first. Reads one key at a time, because a forged value can be large."""
        start = prefix = bypassed_key(name, b"")
        while page := self._queue.select(start, prefix_end(prefix), 1):
            key = self._queue.key_of(page[0])
            yield key.removeprefix(prefix)
            start = key + b"\0"

    def add(self, name: bytes, message_id: bytes, window_ms: int) -> None:
        keys, expires_ms = self._keys, 0
        if keys.has_properties and (last := self.last_tag(name)) and last.message_id != message_id:
            self._queue.put({bypassed_key(name, last.message_id): b""})
        revision = keys.revision + 1
        if window_ms:
            windows = self._windows()
            windows.add(name, keys.now_ms + window_ms)
            windows.save()
            expires_ms = windows.now_ms + window_ms
        self._queue.put({NAMES + name: Name(message_id, expires_ms).encode()}, revision)

    def bypass(self, tag: Tag) -> Sliced[None]:
        """Keeps a message from ever counting as waiting again."""
        if self._keys.has_properties:
            self._queue.put({bypassed_key(tag.name, tag.message_id): b""})
        else:  # the rule of cluster version 2, under which the message loses its name
            self._queue.put_tag(tag._replace(name=b""))
            yield from self.release(tag)

    def release(self, tag: Tag) -> Sliced[None]:
        """Deletes the name of a message, unless a window or a later message needs it."""
        if self._keys.has_properties:
            yield from self._queue.delete(bypassed_key(tag.name, tag.message_id))
        record = self._queue.get(NAMES + tag.name)
        if record is not None and Name.parse(record[VALUE]) == Name(tag.message_id, expires_ms=0):
            yield from self._keys.delete_at([record], self._keys.revision + 1)

    def delete_expired(self, visits_max: int) -> Sliced[bool]:
        """Returns whether it has deleted some, and more have expired. Leaves half of the budget to
        the other operations of the request."""
        if self._keys.meter.work_left <= rules.WORK_MAX // 2:
            return False
        windows = self._windows()
        yield from windows.delete_expired(visits_max)
        yield from windows.save_or_delete()
        return windows.has_due_keys

    def _last(self, name: bytes) -> Name | None:
        record = self._queue.get(NAMES + name)
        return record and Name.parse(record[VALUE])

    def _windows(self) -> _Windows:
        return _Windows(self._keys, self._queue.prefix + NAMES, self._keys.revision + 1)


class _Windows(ExpiryIndex):
    """The names of one queue in the order in which their windows end."""

    def _visit(self, name: bytes) -> Sliced[None]:
        keys = self._keys
        keys.meter.charge_budget(rules.NAME_WORK)
        record = keys.metered.get(self._prefix + name)
        if record is None or (last := Name.parse(record[VALUE])) is None:
            return
        if not 0 < last.expires_ms <= self.now_ms:  # a later message has taken over the name
            return
        tag = QueueKeys(keys, self._prefix.removesuffix(NAMES)).stored_tag(last.message_id)
        if tag is not None and tag.name == name:  # the name now ends with its message
            value = last._replace(expires_ms=0).encode()
            keys.put_at(Put(record[KEY], value, 0, 0), self._revision)
        else:
            yield from keys.delete_at([record], self._revision)

    def save_or_delete(self) -> Sliced[None]:
        """An empty index leaves no key behind. No name refers to its clock any more."""
        if self._first_ms != rules.NEVER_MS:
            self.save()
        elif record := self._keys.metered.get(self._key):
            yield from self._keys.delete_at([record], self._revision)

"""Decides whether a message is a duplicate. transport/protocol/group_keys.py describes the keys.

A name is no lock. Whether its message still waits is read from the message's own keys, so no way of
deleting a message can leave a name blocked. The key of a name is deleted with its message or at the
end of its window, whichever is later.

No method raises, and each change has a revision of its own.
"""

from metastore.engines.expiry_index import ExpiryIndex
from metastore.engines.queue_groups import Groups
from metastore.engines.records import KEY, VALUE, Sliced
from metastore.engines.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import NAMES, Name, Tag
from metastore.transport.protocol.operations import Put
from metastore.transport.protocol.queue_keys import BODIES, TAKEN, split_value


class Names:
    """The unique names of one queue, each given as its digest."""

    def __init__(self, keys: WritableKeys, queue: bytes) -> None:
        self._keys = keys
        self._queue = queue
        self._groups = Groups(keys, queue)

    def earlier_id(self, name: bytes) -> bytes | None:
        """Returns the ID of the message of which a new one with this name is a duplicate."""
        record = self._groups.get(NAMES + name)
        if record is None or (last := Name.parse(record[VALUE])) is None:
            return None
        is_in_window = last.expires_ms > 0 and self._windows().now_ms < last.expires_ms
        return last.message_id if is_in_window or self._is_waiting(last.message_id, name) else None

    def _is_waiting(self, message_id: bytes, name: bytes) -> bool:
        """A message with a lost claim does not count, because its worker can still succeed, and
        would then delete it without having seen the change that the duplicate announces."""
        groups = self._groups
        # After `metastore load`, a new message can have the ID that an old name refers to.
        if (tag := groups.tag(message_id)) is None or tag.name != name:
            return False
        if groups.blocked_record(tag) is None:
            if (record := groups.index_record(tag)) is None:
                return False
            claims, _ = split_value(record[VALUE])
            if claims or groups.get(TAKEN + record[KEY].removeprefix(self._queue)):
                return False
        return groups.get(BODIES + message_id) is not None

    def add(self, name: bytes, message_id: bytes, window_ms: int) -> None:
        keys, expires_ms = self._keys, 0
        revision = keys.revision + 1
        if window_ms:
            windows = self._windows()
            windows.add(name, keys.now_ms + window_ms)
            windows.save()
            expires_ms = windows.now_ms + window_ms
        value = Name(message_id, expires_ms).encode()
        keys.put_at(Put(self._queue + NAMES + name, value, 0, 0), revision)

    def release(self, tag: Tag) -> Sliced[None]:
        """Deletes the name of a message, unless a window or a later message needs it."""
        record = self._groups.get(NAMES + tag.name)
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

    def _windows(self) -> _Windows:
        return _Windows(self._keys, self._queue + NAMES, self._keys.revision + 1)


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
        tag = Groups(keys, self._prefix.removesuffix(NAMES)).tag(last.message_id)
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

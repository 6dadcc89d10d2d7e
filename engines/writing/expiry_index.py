"""Orders the keys of a prefix by their expiry, for rate limits and for unique names.

    <prefix>~<time><name>     an index key; `<prefix><name>` may have expired from this time on
    <prefix>~                 the Summary of the index

Each write visits a few index keys that are due. As a result, the keys need no leases, and no
request has to delete many of them.

The index has a clock of its own, which is the leader's time plus `offset_ms`. When the leader's
clock jumps backwards, the offset grows by the same amount, so that index keys still become due on
schedule.
"""

import re
from abc import ABC, abstractmethod

from metastore.engines.records import KEY, VALUE, Sliced
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.expiry_summary import Summary
from metastore.transport.protocol.operations import EXPIRY_INDEX, Put, prefix_end

_ENTRY = re.compile(rb"(\d{16})([^~].{0,%d})" % (rules.HIT_NAME_BYTES_MAX - 1), re.DOTALL)
_EMPTY = Summary(0, rules.NEVER_MS, 0, 0)


class ExpiryIndex(ABC):
    """The index of one prefix during one operation. It writes at once, at `revision`."""

    def __init__(self, keys: WritableKeys, prefix: bytes, revision: int) -> None:
        self._keys = keys
        self._prefix = prefix
        self._key = prefix + EXPIRY_INDEX
        self._revision = revision
        record = keys.metered.get(self._key)
        self._stored = (record and Summary.parse(record[VALUE])) or _EMPTY
        self._entries, self._first_ms, latest_ms, offset_ms = self._stored
        self._offset_ms = min(max(offset_ms, latest_ms - keys.now_ms), rules.TIME_MS_MAX)
        self.now_ms = keys.now_ms + self._offset_ms

    @property
    def has_due_keys(self) -> bool:
        return self._first_ms <= self.now_ms

    def add(self, name: bytes, expires_ms: int) -> None:
        """Adds an index key. `expires_ms` is a future time on the leader's clock."""
        due_ms = expires_ms + self._offset_ms
        key = b"%s%016d%s" % (self._key, due_ms, name)
        # The index key can already exist if a client deleted an earlier key with this name.
        if self._keys.metered.get(key) is None:
            self._keys.put_at(Put(key, b"", 0, 0), self._revision)
            self._entries += 1
            self._first_ms = min(self._first_ms, due_ms)

    def delete_expired(self, visits_max: int) -> Sliced[None]:
        keys = self._keys
        if not self.has_due_keys:
            return
        start, end = b"%s%016d" % (self._key, self._first_ms), prefix_end(self._key)
        for visits in range(visits_max + 1):
            if not (page := keys.metered.select(start, end, 1)):
                self._entries, self._first_ms = 0, rules.NEVER_MS
                return
            start = page[0][KEY]
            if entry := _ENTRY.fullmatch(start, len(self._key)):
                self._first_ms = int(entry[1])
            if visits == visits_max or self._first_ms > self.now_ms:
                return
            yield from keys.delete_at(page, self._revision)
            self._entries = max(0, self._entries - 1)
            if entry:
                yield from self._visit(entry[2])

    @abstractmethod
    def _visit(self, name: bytes) -> Sliced[None]:
        """Handles the key whose index key was due, and has just been deleted."""

    def save(self) -> None:
        stored = self._stored
        summary = Summary(self._entries, self._first_ms, stored.latest_ms, self._offset_ms)
        if summary != stored:
            value = summary._replace(latest_ms=self.now_ms).encode()
            self._keys.put_at(Put(self._key, value, 0, 0), self._revision)

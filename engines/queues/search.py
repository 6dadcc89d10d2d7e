"""Finds the unclaimed index keys of a queue, its claims, and the index key of a given message.

A claimed index key is not moved, so that it is free again as soon as the claim's lease expires. A
search must therefore skip claimed keys, and a cursor remembers how far it got. The work of one
request is limited, and the next request continues at the cursor. Because that limit affects the
result of a claim, the cursors are part of the replicated state.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import NamedTuple

import msgpack

from metastore.base.decoding import decode
from metastore.engines.contract import StorageDamaged
from metastore.engines.meta_rows import MetaRow
from metastore.engines.queues.keys import QueueKeys
from metastore.engines.records import (
    KEY,
    VALUE,
    VERSION,
    KeyValue,
    Sliced,
    next_page_keys,
    total_bytes,
)
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import prefix_end
from metastore.transport.protocol.queue_keys import (
    DELAYS,
    READY,
    TAKEN,
    due_key,
    parse_index_key,
    ready_key,
    timed_key,
)

CURSOR_ROW = b"cursor/"


class Cursor(NamedTuple):
    """At `revision`, all index keys before `position` were claimed, except perhaps those in
    `freed`. There were about `skipped` of them. Positions and index keys do not include the queue's
    prefix."""

    revision: int
    position: bytes
    skipped: int
    # Index keys before `position` that were added or released after a search had passed them, in
    # ascending order.
    freed: tuple[bytes, ...]

    @property
    def changes_max(self) -> int:
        """Reading more changes than this to update the cursor would cost more than it saves."""
        return min(self.skipped, rules.CURSOR_CHANGES_MAX)

    def is_stale(self, revision: int) -> bool:
        return 2 * (revision - self.revision) > self.changes_max


class Cursors:
    """The cursors by the names of their meta rows."""

    def __init__(self) -> None:
        self._cursors: dict[bytes, Cursor] = {}
        # Metadata rows to write, by name (None deletes the row). The attribute itself is None
        # unless the engine tracks changes.
        self.changed_rows: dict[bytes, bytes | None] | None = None

    def get(self, name: bytes) -> Cursor | None:
        return self._cursors.get(name)

    def put(self, name: bytes, cursor: Cursor) -> None:
        if len(self._cursors) >= rules.CURSORS_MAX and name not in self._cursors:
            # Many cheap cursors of one tenant must not displace the one that another depends on.
            worth = (
                (not old.is_stale(cursor.revision), old.skipped, old_name)
                for old_name, old in self._cursors.items()
            )
            self.remove(min(worth)[-1])
        self._cursors[name] = cursor
        if self.changed_rows is not None:
            self.changed_rows[name] = msgpack.packb(cursor)

    def remove(self, name: bytes) -> None:
        if self._cursors.pop(name, None) is not None and self.changed_rows is not None:
            self.changed_rows[name] = None

    def meta_rows(self) -> Iterator[MetaRow]:
        """Returns the cursors by ascending name, as they are at this call."""
        return ((name, msgpack.packb(cursor)) for name, cursor in sorted(self._cursors.items()))

    def load(self, name: bytes, value: bytes) -> None:
        """Raises StorageDamaged if the meta row is invalid."""
        self._cursors[name] = decode(
            Cursor, value, lambda problem: StorageDamaged(f"invalid cursor {name!r}: {problem}")
        )


class FreeIndexKey(NamedTuple):
    record: KeyValue
    index_key: bytes
    message_id: bytes  # empty if `index_key` is malformed
    due_ms: int
    priority: int


class Search:
    """One claim's search for the free index keys of one kind, in their order.

    Attributes:
        head: The next free index key, or None.
        is_unfinished: Whether the request has used up its work before the search found `head`.
    """

    def __init__(self, keys: WritableKeys, cursors: Cursors, queue: bytes, kind: bytes) -> None:
        self.head: FreeIndexKey | None = None
        self.is_unfinished = False
        self._keys = keys
        self._cursors = cursors
        self._queue = queue
        self._kind = kind
        # A hash, because a queue's prefix can have thousands of bytes.
        self._name = CURSOR_ROW + blake2b(queue + kind, digest_size=16).digest()
        # Where the search continues, and roughly how many index keys it has already passed.
        self._position, self._skipped = kind, 0
        self._freed: list[bytes] = []
        self._page: list[KeyValue] = []  # the next records from `_position` on, in reverse order
        self._page_keys = 1  # the page size; starts at 1 because one key is often enough
        self._wanted = 0
        self._has_begun = False

    def begin(self, wanted: int) -> Sliced[None]:
        """Finds the first free index key. `wanted` is the number of index keys that the claim may
        take."""
        if self._is_out_of_work():
            return
        self._wanted, self._has_begun = wanted, True
        if (cursor := self._cursors.get(self._name)) is not None:
            yield from self._resume(cursor)
        yield from self._find()

    def advance(self) -> Sliced[None]:
        """Passes the head, which the caller will claim or delete, and finds the next free index
        key."""
        self._pass_key()
        yield from self._find()

    def save(self) -> None:
        """Stores the cursor. Must be called after the changes of the claim."""
        if not self._has_begun:
            return
        if self._skipped < rules.CURSOR_SKIPS_MIN:
            self._cursors.remove(self._name)
        else:
            # An invalid key can be very long. Any earlier position is correct, too.
            position = self._position[: rules.INDEX_KEY_BYTES + 1]
            freed = tuple(index_key for index_key in self._freed if index_key < position)
            self._cursors.put(
                self._name, Cursor(self._keys.revision, position, self._skipped, freed)
            )

    def _find(self) -> Sliced[None]:
        keys, queue = self._keys, self._queue
        self.head = None
        while not self._is_out_of_work():
            if self._freed:
                if (record := keys.metered.get(queue + self._freed[0])) is None:
                    del self._freed[0]
                    continue
            elif self._page or self._read_page():
                record = self._page[-1]
            else:
                return
            index_key = record[KEY][len(queue) :]
            # The claim deletes an invalid key like an index key without a body, so that no later
            # search has to skip it.
            parsed = parse_index_key(index_key)
            if parsed is None or keys.metered.get(queue + TAKEN + index_key) is None:
                self.head = FreeIndexKey(record, index_key, *(parsed or (b"", 0, 0)))
                return
            self._pass_key()
            keys.meter.charge_budget(rules.SKIP_WORK)
            if keys.meter.should_pause():
                yield

    def _read_page(self) -> bool:
        """Reads the next index keys, and returns whether there are any."""
        start, end = self._queue + self._position, prefix_end(self._queue + self._kind)
        page = self._keys.metered.select(start, end, self._page_keys)
        if total_bytes(page) < rules.PAGE_BYTES:
            self._page_keys = min(max(2 * self._page_keys, self._wanted), rules.PAGE_KEYS_MAX)
        else:
            self._page_keys = min(self._page_keys, rules.FIRST_PAGE_KEYS)
        self._page = page[::-1]
        return bool(page)

    def _pass_key(self) -> None:
        self._skipped += 1
        if self._freed:
            del self._freed[0]
        else:
            self._position = self._page.pop()[KEY][len(self._queue) :] + b"\0"

    def _is_out_of_work(self) -> bool:
        self.is_unfinished = self._keys.meter.is_exhausted
        return self.is_unfinished

    def _resume(self, cursor: Cursor) -> Sliced[None]:
        """Continues at the cursor, after updating it with the changes since its revision. Starts
        at the first index key instead if that is cheaper than reading these changes."""
        keys, queue = self._keys, self._queue
        if cursor.is_stale(keys.revision) or cursor.revision < keys.compacted_revision:
            return
        position, skipped, freed = cursor.position, cursor.skipped, set(cursor.freed)
        index_keys, claims = queue + self._kind, queue + TAKEN + self._kind
        for number, change in enumerate(keys.metered.changes(cursor.revision + 1)):
            if number >= cursor.changes_max or self._is_out_of_work():
                return
            key = change[KEY]
            if change[VERSION] == 1 and key.startswith(index_keys):
                freed.add(key[len(queue) :])
            elif not change[VERSION] and key.startswith(claims):
                skipped -= 1
                if keys.metered.get(queue + (index_key := key[len(queue + TAKEN) :])) is not None:
                    freed.add(index_key)
        for index_key in sorted(freed):
            if index_key >= position:
                break
            if len(self._freed) == rules.FREED_MAX or len(index_key) > rules.INDEX_KEY_BYTES:
                position = index_key
                break
            self._freed.append(index_key)
        self._position, self._skipped = position, skipped
        if keys.meter.should_pause():
            yield


def count_claims(keys: WritableKeys, queue: bytes, limit: int) -> Sliced[int]:
    """Counts the claims of a queue up to `limit`, or until the request has used up its work."""
    start, end = queue + TAKEN, prefix_end(queue + TAKEN)
    count, page_keys = 0, rules.FIRST_PAGE_KEYS
    while (wanted := min(page_keys, limit - count)) and not keys.meter.is_exhausted:
        page = keys.metered.select(start, end, wanted)
        count += len(page)
        if len(page) < wanted:
            break
        start, page_keys = page[-1][KEY] + b"\0", next_page_keys(total_bytes(page))
        if keys.meter.should_pause():
            yield
    return count


def find_index_key(queue: QueueKeys, message_id: bytes) -> Sliced[KeyValue | None]:
    """Returns the index key of a message, or None if it has none. Raises BudgetExceeded."""
    keys = queue.keys
    delay = keys.metered.get_checked(queue.prefix + DELAYS + message_id)
    if delay is not None and (timed := parse_index_key(delay[VALUE])):
        for make_key in (timed_key, due_key):
            index_key = make_key(message_id, timed.due_ms, timed.priority)
            if (record := queue.get(index_key)) is not None:
                return record
    # The keys of one priority are ordered by ID, and each read skips the unused priorities.
    priority, end = rules.PRIORITY_MAX, prefix_end(READY)
    while priority >= rules.PRIORITY_MIN:
        keys.meter.check()
        keys.meter.charge_budget(rules.SEARCH_WORK)
        if not (page := queue.select(ready_key(message_id, 0, priority), end, 1)):
            break
        found = parse_index_key(queue.key_of(page[0]))
        if found and found.message_id == message_id:
            return page[0]
        priority = min(priority - 1, found.priority) if found else priority - 1
        if keys.meter.should_pause():
            yield
    return None

"""The operations with which workers take and end the messages of a queue: Claim and Settle.

transport/protocol/queue_keys.py describes the keys. Enqueue can be part of a transaction, so it is
in transactions.py. The time is the one that the leader has written into the entry of the log.

A claim visits the first free place of each kind, and the claimed places before it. It never visits
a message that is not due, apart from the next one.
"""

from collections.abc import Iterator
from typing import NamedTuple

from metastore.engines.alarms import Alarms
from metastore.engines.leases import Leases
from metastore.engines.mvcc import KeySpace
from metastore.engines.records import CREATE, KEY, LEASE, VALUE, VERSION, KeyValue, Sliced
from metastore.engines.validation import NO_KEY, NO_SUCH_LEASE, invalid
from metastore.transport.protocol.operations import Alarm, Claim, Ending, Put, Settle, prefix_end
from metastore.transport.protocol.queue_keys import (
    BODIES,
    DEAD,
    READY,
    TAKEN,
    TIMED,
    join_value,
    parse_place,
    split_value,
    timed_place,
)
from metastore.transport.protocol.results import ClaimOk, Result, SettleOk

CLAIM_BYTES_MAX = 1 << 20  # a claim takes no further message after so many bytes
PAGE_KEYS_MAX = 64
CURSOR_SKIPS_MIN = 8  # a search that skips fewer keys is cheaper than a cursor
CURSOR_CHANGES_MAX = 1_000
CURSORS_MAX = 1_000
CURSOR_BYTES_MAX = 4_096
NO_PLACE = invalid("this is not the place of a message")


class Cursor(NamedTuple):
    """At `revision`, all places before `key` were claimed. There were about `skipped` of them."""

    revision: int
    key: bytes
    skipped: int


class FreePlace(NamedTuple):
    record: KeyValue
    place: bytes
    message_id: bytes
    due_ms: int


class Search:
    """Yields the free places of one kind in their order. `head` is the next one, or None."""

    def __init__(
        self, keys: KeySpace, queue: bytes, kind: bytes, start: Cursor, wanted: int
    ) -> None:
        self.key, self.skipped = start.key, start.skipped  # all places before `key` are claimed
        self._records = keys.records
        self._queue = queue
        self._free = self._find(prefix_end(queue + kind), wanted)
        self.head = next(self._free, None)

    def advance(self) -> None:
        """Passes the head, which the caller will claim."""
        self.head = next(self._free, None)

    def _find(self, end: bytes, wanted: int) -> Iterator[FreePlace]:
        # The first page is small, because its first place is often all that a claim needs.
        limit, claims = 1, self._queue + TAKEN
        while page := self._records.select(self.key, end, limit):
            for record in page:
                self.key, place = record[KEY], record[KEY][len(self._queue) :]
                if (parsed := parse_place(place)) is None:
                    # The claim removes it like a place without a body. Otherwise, foreign keys
                    # would cost every claim a walk that no budget limits.
                    yield FreePlace(record, place, b"", 0)
                elif self._records.get(claims + place) is None:
                    yield FreePlace(record, place, *parsed)
                self.skipped += 1
            self.key += b"\0"
            limit = min(max(2 * limit, wanted), PAGE_KEYS_MAX)


class QueueOperations:
    """Carries out the operations on the keys of one state."""

    def __init__(self, keys: KeySpace, leases: Leases, alarms: Alarms) -> None:
        self._alarms = alarms
        self._keys = keys
        self._leases = leases
        # By queue and kind of place. Cursors only save time, and never change a result. So they are
        # not part of the replicated state.
        self.cursors: dict[tuple[bytes, bytes], Cursor] = {}

    def claim(self, operation: Claim) -> Sliced[Result]:
        """Raises BudgetExceeded, and writes nothing in this case."""
        keys, queue = self._keys, operation.queue
        if not queue:
            return NO_KEY
        if operation.lease and not self._leases.exists(operation.lease):
            return NO_SUCH_LEASE
        ready, timed = (
            Search(keys, queue, kind, self._take_cursor(queue, kind), operation.limit)
            for kind in (READY, TIMED)
        )
        chosen = self._choose(operation, ready, timed)
        revision, messages, now = keys.revision + 1, [], b"%d" % keys.now_ms
        for free, body in chosen:
            if body is None:
                yield from keys.delete_at([free.record], revision)
                continue
            claims, note = split_value(free.record[VALUE])
            keys.put_at(Put(free.record[KEY], join_value(claims + 1, note), 0, 0), revision)
            keys.put_at(Put(queue + TAKEN + free.place, now, operation.lease, 0), revision)
            messages.append((free.place, claims + 1, note, body[VALUE]))
        self._keep_cursor(queue, READY, ready)
        self._keep_cursor(queue, TIMED, timed)
        due_ms = keys.now_ms if ready.head else timed.head and timed.head.due_ms
        is_full = Alarm.NOSPACE in self._alarms.active
        return ClaimOk(keys.revision, keys.now_ms, due_ms, messages, is_full)

    def _choose(
        self, operation: Claim, ready: Search, timed: Search
    ) -> list[tuple[FreePlace, KeyValue | None]]:
        """Returns the due places that have waited longest, with their bodies."""
        keys, budget = self._keys, self._keys.write_budget
        if budget is not None:
            budget.check()
        chosen: list[tuple[FreePlace, KeyValue | None]] = []
        size = 0
        while len(chosen) < operation.limit and size < CLAIM_BYTES_MAX:
            # A message without a delay is due even if the clock has gone back since it was added.
            limit_ms = min(keys.now_ms, ready.head.due_ms) if ready.head else keys.now_ms
            search = timed if timed.head and timed.head.due_ms <= limit_ms else ready
            if (free := search.head) is None:
                break
            body_key = operation.queue + BODIES + free.message_id
            body = keys.records.get(body_key) if free.message_id else None
            for record in filter(None, (free.record, body)):
                size += len(record[KEY]) + len(record[VALUE])
                if budget is not None:
                    budget.take_one(record)
            chosen.append((free, body))
            search.advance()
        return chosen

    def settle(self, operation: Settle) -> Sliced[Result]:
        """Raises BudgetExceeded, and writes nothing in this case."""
        keys, queue, get = self._keys, operation.queue, self._keys.records.get
        if not queue or (parsed := parse_place(operation.place)) is None:
            return NO_PLACE
        claim = get(queue + TAKEN + operation.place)
        if claim is None or claim[LEASE] != operation.lease or claim[CREATE] > operation.token:
            return SettleOk(keys.revision, False)
        place, revision = get(queue + operation.place), keys.revision + 1
        if place is not None:  # otherwise another program has deleted the message
            yield from self._leave(operation, place, parsed[0], revision)
        # The claim goes last, so that waiting workers do not take its end for a chance.
        yield from keys.delete_at([claim], revision)
        return SettleOk(revision, True)

    def _leave(
        self, operation: Settle, place: KeyValue, message_id: bytes, revision: int
    ) -> Sliced[None]:
        """Deletes the message, or gives it its next place."""
        keys, queue, ending = self._keys, operation.queue, operation.ending
        body = keys.records.get(queue + BODIES + message_id)
        if ending == Ending.DONE or body is None:
            yield from keys.delete_at([body, place] if body else [place], revision)
            return
        key, value = place[KEY], join_value(0, operation.note)
        if ending == Ending.RELEASE:
            if keys.write_budget is not None:
                keys.write_budget.take_one(place)
            claims, note = split_value(place[VALUE])
            value = join_value(max(0, claims - 1), note)
        elif ending == Ending.DEAD:
            key, value = queue + DEAD + message_id, operation.note
        elif operation.delay_ms:
            key = queue + timed_place(message_id, keys.now_ms + operation.delay_ms)
        if key != place[KEY]:
            yield from keys.delete_at([place], revision)
        keys.put_at(Put(key, value, 0, 0), revision)

    def _keep_cursor(self, queue: bytes, kind: bytes, search: Search) -> None:
        if search.skipped >= CURSOR_SKIPS_MIN and len(search.key) <= CURSOR_BYTES_MAX:
            if len(self.cursors) >= CURSORS_MAX:
                self.cursors.clear()
            self.cursors[queue, kind] = Cursor(self._keys.revision, search.key, search.skipped)

    def _take_cursor(self, queue: bytes, kind: bytes) -> Cursor:
        """Returns the place at which a search can begin. Otherwise each of N workers would have to
        skip the claims of all others."""
        keys, places, claims = self._keys, queue + kind, queue + TAKEN + kind
        cursor, beginning = self.cursors.pop((queue, kind), None), Cursor(0, places, 0)
        if cursor is None or cursor.revision < keys.compacted_revision:
            return beginning
        key, skipped = cursor.key, cursor.skipped
        changes_max = min(skipped, CURSOR_CHANGES_MAX)  # more would cost more than a new search
        if 2 * (keys.revision - cursor.revision) > changes_max:
            return beginning
        for number, change in enumerate(keys.records.changes(cursor.revision + 1, keys.revision)):
            if number >= changes_max:
                return beginning
            changed = change[KEY]
            if change[VERSION] == 1 and changed.startswith(places):
                key = min(key, changed)
            elif not change[VERSION] and changed.startswith(claims):
                skipped -= 1
                freed = places + changed[len(claims) :]
                if freed < key and keys.records.get(freed) is not None:
                    key = freed
        return Cursor(keys.revision, key, skipped)

"""Stores the versions and changes of all keys in three column families.

This module does not write to the database. The changes of a batch are kept in overlays over the
families. The store collects these changes with `take_writes` and writes them together with all its
other changes. Only the records of the last puts are kept in memory. An iterator exists only as long
as its caller uses the iterator.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import groupby, islice, repeat, takewhile
from operator import itemgetter
from typing import NamedTuple

from metastore.engines.contract import StorageDamaged
from metastore.engines.reading.range_counts import RangeCounts
from metastore.engines.records import (
    CREATE,
    KEY,
    MOD,
    ChangePosition,
    KeyValue,
    OldPage,
    Sliced,
    is_tombstone,
    record_bytes,
    tombstone,
)
from metastore.engines.rocksdb.binding import Binding, Row, Write
from metastore.engines.rocksdb.encoding import (
    UNKNOWN,
    Change,
    change_key,
    decode_changes,
    decode_record,
    encode_changes,
    encode_record,
    past_key,
    past_start,
    position_of,
    split_past_key,
)
from metastore.engines.rocksdb.overlay import MANY, OverlaidFamily
from metastore.transport.protocol import rules

CHANGES_PER_ROW = 128  # kept small, because reading one change decodes its whole row
# The page size for reads at old revisions. It fits several large values, because reading a page
# also loads the values that follow it.
OLD_PAGE_BYTES = 8 << 20
_NEWEST = 1 << 64
_LAST_REVISION = (0xFF << 56) - 1  # the largest revision for which `past_key` sorts correctly
# A put needs the previous record of its key. Keys that are written once are often written again
# soon, so their records stay in memory. The limits allow about 15 MB.
RECENT_KEYS_MAX = 16_384
RECENT_BYTES_MAX = 256  # larger encoded records are not kept in the cache of recent records


class ChangeList:
    """The changes of one generation. The caller appends new changes to `added`, in order.

    Each row costs much more than its bytes do, so the changes of a batch share their rows. The key
    of a row is the position of its last change. The first row at or after a position therefore
    contains the first change at or after this position."""

    def __init__(self, binding: Binding, name: str) -> None:
        self._family = OverlaidFamily(binding, name)
        self.added: list[Change] = []

    def take(self) -> list[Write]:
        """Returns the writes of the batch, as OverlaidFamily.take does."""
        self._make_rows()
        return self._family.take()

    def between(self, first: ChangePosition, last_revision: int) -> Iterator[Change]:
        """Returns the changes from the position `first` to the end of `last_revision`, as they are
        at this call."""
        changes = (change for _, row in self._rows(first) for change in decode_changes(row))
        wanted = (change for change in changes if position_of(change) >= first)
        return takewhile(lambda change: position_of(change) < (last_revision + 1, 0), wanted)

    def compact(self, processed: Sequence[Change], revision: int) -> None:
        """Removes adjacent changes, except those of `revision`. These are kept for watches that
        start there, but their keys have no older version any more."""
        first, last = position_of(processed[0]), position_of(processed[-1])
        kept = {
            (changed, position): (changed, position, key, 0, 0, is_deletion)
            for changed, position, key, _, _, is_deletion in processed
            if changed == revision
        }
        rewritten: dict[bytes, bytes | None] = {}
        for stored, row in self._rows(first):
            left = [
                kept.get(position_of(change), change)
                for change in decode_changes(row)
                if position_of(change) in kept or not first <= position_of(change) <= last
            ]
            rewritten[stored] = encode_changes(left) if left else None
            if stored >= change_key(*last):
                break
        self._family.set_all(rewritten)

    def remove_after(self, revision: int) -> Iterator[Change]:
        """Yields the changes after `revision`. A row is removed when all its changes were yielded.
        A batch must have ended with `revision`, so that no row has changes on both sides of it."""
        for stored, row in self._rows((revision + 1, 0)):
            yield from decode_changes(row)
            self._family.set(stored, None)

    def _rows(self, first: ChangePosition) -> Iterable[Row]:
        self._make_rows()
        return self._family.iter_snapshot(change_key(*first), None)

    def _make_rows(self) -> None:
        added = self.added
        for start in range(0, len(added), CHANGES_PER_ROW):
            changes = added[start : start + CHANGES_PER_ROW]
            self._family.set(change_key(*position_of(changes[-1])), encode_changes(changes))
        added.clear()


type _Version = tuple[bytes, int, bytes]
"""(key, mod_revision, encoded record). A live version has _NEWEST instead of its revision, which is
known only after the record is decoded."""


class FamilyNames(NamedTuple):
    """The names of the column families of one generation."""

    current: str  # newest versions of live keys
    past: str  # superseded versions and tombstones
    changes: str
    meta_rows: str  # the rest of the state, such as leases and sessions


def family_names(generation: int) -> FamilyNames:
    return FamilyNames(*(f"{kind}.{generation}" for kind in FamilyNames._fields))


class RocksRecords:
    """Implements records.Records for one generation. `live_keys` is its number of live keys."""

    # The number of past versions of one key that a read of an old revision passes. If there are
    # more, a search is faster.
    versions_passed = 8

    def __init__(self, binding: Binding, names: FamilyNames, live_keys: int = 0) -> None:
        self._current = OverlaidFamily(binding, names.current)
        self._past = OverlaidFamily(binding, names.past)
        self._changes = ChangeList(binding, names.changes)
        self._recent: dict[bytes, tuple[KeyValue, bytes]] = {}  # live records and their encodings
        self._live_keys = live_keys
        self._counts = RangeCounts()
        self._revision = 0  # revision of the last change
        self._next_position = 0  # the next change's position within `_revision`
        # The next slice of the compaction at revision `_compacting` starts at `_compact_from`. Both
        # values are lost at a restart. The first slice then checks changes again that have nothing
        # left to remove.
        self._compacting = 0
        self._compact_from: ChangePosition = (0, 0)

    def take_writes(self) -> list[Write]:
        """Returns the writes of the batch, which the caller must write to the database before the
        next read."""
        return [*self._current.take(), *self._past.take(), *self._changes.take()]

    def get(self, key: bytes, /) -> KeyValue | None:
        if (known := self._recent.get(key)) is not None:
            return known[0]
        data = self._current.get(key)
        return None if data is None else decode_record(data)

    def __len__(self) -> int:
        return self._live_keys

    def put(self, record: KeyValue, previous: KeyValue | None) -> None:
        key, revision, data = record[KEY], record[MOD], encode_record(record)
        self._current.set(key, data)
        recent = self._recent
        known = recent.pop(key, None)
        if len(data) <= RECENT_BYTES_MAX:
            if len(recent) >= RECENT_KEYS_MAX:
                recent.clear()
            recent[key] = (record, data)
        position = self._next_position if revision == self._revision else 0
        self._revision, self._next_position = revision, position + 1
        if previous is None:
            self._live_keys += 1
            self._counts.on_put(record[KEY])
            self._changes.added.append((revision, position, key, 0, 0, False))
        else:
            older = previous[MOD]
            self._past.set(past_key(key, older), known[1] if known else encode_record(previous))
            self._changes.added.append(
                (revision, position, key, older, record_bytes(previous), False)
            )

    def delete(self, deleted: Sequence[KeyValue], revision: int) -> Sequence[KeyValue]:
        keys = [record[KEY] for record in deleted]
        if revision == self._revision:
            self._current.look_for_tombstones(keys[0])
        tombstones = list(map(tombstone, keys, repeat(revision)))
        past: dict[bytes, bytes | None] = {}
        for key, record, newest in zip(keys, deleted, tombstones, strict=True):
            past[past_key(key, record[MOD])] = encode_record(record)
            past[past_key(key, revision)] = encode_record(newest)
            self._recent.pop(key, None)
        self._current.set_all(dict.fromkeys(keys))
        self._past.set_all(past)
        first = self._next_position if revision == self._revision else 0
        self._revision, self._next_position = revision, first + len(keys)
        self._changes.added += [
            (revision, position, record[KEY], record[MOD], record_bytes(record), True)
            for position, record in enumerate(deleted, first)
        ]
        self._live_keys -= len(keys)
        self._counts.on_delete(keys)
        return tombstones

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        newest = self.get(key)
        if newest is not None and newest[MOD] <= revision:
            return newest
        return self._newest_past(key, revision + 1)

    def has_tombstone(self, key: bytes, revision: int) -> bool:
        return self._past.get(past_key(key, revision)) == encode_record(tombstone(key, revision))

    def count(
        self,
        start: bytes,
        end: bytes | None,
        should_pause: Callable[[int], bool],
        cached_min: int = 0,
    ) -> Sliced[int]:
        if end is None and start <= b"\x00":
            return self._live_keys
        if end is not None and end <= start:
            return 0
        read = self._current.read
        return (yield from self._counts.count(start, end, read, should_pause, cached_min))

    def added_keys(
        self, start: bytes, end: bytes | None, first: ChangePosition, last: int, changes_max: int
    ) -> tuple[int, ChangePosition | None]:
        added = loaded = 0
        for number, change in enumerate(self._changes.between(first, last)):
            if number == changes_max or loaded >= rules.PAGE_BYTES:
                return added, position_of(change)
            changed, _, key, older_revision, _, is_deletion = change
            if start <= key and (end is None or key < end):
                is_creation = not older_revision
                # A change loaded from a snapshot does not say whether it created or deleted its
                # key, so read the record.
                if older_revision == UNKNOWN:
                    own = self._version(key, changed)
                    loaded += record_bytes(own)
                    is_creation, is_deletion = own[CREATE] == changed, is_tombstone(own)
                if is_deletion:
                    added -= 1
                elif is_creation:
                    added += 1
        return added, None

    def select(self, start: bytes, end: bytes | None, limit: int) -> list[KeyValue]:
        return [decode_record(data) for _, data in self._current.read(start, end, limit)]

    def select_encoded(self, start: bytes, end: bytes | None, limit: int) -> list[Row]:
        return self._current.read(start, end, limit)

    def select_at(
        self, start: bytes, end: bytes | None, revision: int, limit: int, visited_max: int = 0
    ) -> OldPage:
        found: list[KeyValue] = []
        visited = loaded = 0
        past = self._past_at(start, end, revision)
        merged = _merged(self._current.iter_live(start, end), past)
        for visited, (key, group) in enumerate(groupby(merged, itemgetter(0)), 1):
            versions = list(group)
            loaded += sum(map(len, map(itemgetter(2), versions)))
            record = _newest_or_none(versions, revision)
            if record is not None and not is_tombstone(record):
                found.append(record)
            if len(found) == limit > 0 or visited == visited_max or loaded >= OLD_PAGE_BYTES:
                return OldPage(found, key + b"\0", visited, loaded)
        return OldPage(found, None, visited, loaded)

    def changes(self, first: int, last: int, skipped: int = 0) -> Iterator[KeyValue]:
        """Raises StorageDamaged if a version is missing. The exception is raised during the
        iteration."""
        changes = self._changes.between((first, skipped), last)
        return (self._version(key, revision) for revision, _, key, _, _, _ in changes)

    def shared_revisions(self, first: int, last: int) -> Iterator[tuple[int, Sequence[bytes]]]:
        """Yields each revision from `first` to `last` that has several changes, with the changed
        keys in order. snapshot_format.py needs this order. No records are read."""
        for revision, changes in groupby(self._changes.between((first, 0), last), itemgetter(0)):
            keys = [key for _, _, key, _, _, _ in changes]
            if len(keys) > 1:
                yield revision, keys

    def versions(self) -> Iterator[KeyValue]:
        """Returns all versions as they are at this call, if the call is made between two batches.
        Another thread may then read the result."""
        # Both iterators are created during this call, so that both show the same moment.
        merged = _merged(
            self._current.iter_snapshot(b"", None), self._past.iter_snapshot(b"", None)
        )
        return (decode_record(data) for _, _, data in merged)

    def compact(self, revision: int, changes_max: int) -> tuple[bool, int]:
        """Processes the oldest changes first. When a change is processed, its key has at most one
        older version left, because earlier changes have already removed all others."""
        self._aim_compaction(revision)
        oldest = list(islice(self._changes.between(self._compact_from, revision), changes_max + 1))
        if len(oldest) > MANY:
            (first, _, key, *_), (last, *_) = oldest[0], oldest[-1]
            if first == last:  # many changes in one revision indicate a large delete
                self._past.look_for_tombstones(past_start(key))
        freed = 0
        if processed := list(map(self._detailed, oldest[:changes_max])):
            freed = sum(self._compact_change(change, revision) for change in processed)
            self._changes.compact(processed, revision)
        is_done = len(oldest) <= changes_max
        self._compact_from = (revision + 1, 0) if is_done else position_of(oldest[-1])
        return is_done, freed

    def undo_after(self, revision: int) -> Iterator[tuple[KeyValue | None, KeyValue | None]]:
        """Removes the changes after `revision`, one per step. Yields the live version that the step
        has removed, and the one that it has restored. The number of live keys is not changed.

        The first change of a key restores the key completely. So after a crash between two steps,
        another call continues correctly."""
        self._recent.clear()
        for changed, _, key, *_ in self._changes.remove_after(revision):
            self._past.set(past_key(key, changed), None)
            removed = self.get(key)
            if removed is not None and removed[MOD] <= revision:
                yield None, None
                continue
            restored = self._newest_past(key, revision + 1)
            if restored is None or is_tombstone(restored):
                self._current.set(key, None)
                yield removed, None
            else:
                self._past.set(past_key(key, restored[MOD]), None)
                self._current.set(key, encode_record(restored))
                yield removed, restored

    def _past_at(self, start: bytes, end: bytes | None, revision: int) -> Iterator[Row]:
        """Yields past versions of the keys in the range, in order. For each key, these include the
        newest past version with mod_revision <= `revision`. Skips most versions of a key that has
        many."""
        position: bytes | None = past_start(start) if start else b""
        last = None if end is None else past_start(end)
        while position is not None:
            rows, position = self._past.iter_live(position, last), None
            for key, versions in groupby(rows, lambda row: split_past_key(row[0])[0]):
                # One by one, because the caller's page can end before this key.
                passed = 0
                for row in islice(versions, self.versions_passed + 1):
                    passed += 1
                    yield row
                if passed > self.versions_passed:
                    newest = self._past.last(past_start(key), past_key(key, revision + 1))
                    if newest is not None:
                        yield newest
                    position = past_key(key, _LAST_REVISION)
                    break

    def _newest_past(self, key: bytes, before: int) -> KeyValue | None:
        row = self._past.last(past_start(key), past_key(key, before))
        return None if row is None else decode_record(row[1])

    def _version(self, key: bytes, revision: int) -> KeyValue:
        data = self._past.get(past_key(key, revision))
        record = self.get(key) if data is None else decode_record(data)
        if record is None or record[MOD] != revision:
            raise StorageDamaged(f"version {revision} of key {key!r} is missing from the database")
        return record

    def _aim_compaction(self, revision: int) -> None:
        if revision != self._compacting:
            # The previous compaction kept the changes of its own revision. Those changes must be
            # removed now.
            self._compact_from = min(self._compact_from, (self._compacting, 0))
            self._compacting = revision

    def _compact_change(self, change: Change, revision: int) -> int:
        """Deletes the versions that the change has made unreadable. Returns the freed bytes."""
        changed, _, key, older_revision, freed, is_deletion = change
        if older_revision:
            self._past.set(past_key(key, older_revision), None)
        if is_deletion and changed != revision:
            self._past.set(past_key(key, changed), None)
            freed += record_bytes(tombstone(key, changed))
        return freed

    def _detailed(self, change: Change) -> Change:
        """Returns the change with all its fields, even if it came with a snapshot."""
        changed, position, key, older_revision, _, _ = change
        if older_revision != UNKNOWN:
            return change
        own = self._version(key, changed)
        # A search without a result can visit many deleted rows. The first version of a key needs no
        # search, because this version has no older one. Any earlier tombstone was removed together
        # with its own change.
        older = None if own[CREATE] == changed else self._newest_past(key, changed)
        if older is None:
            return (changed, position, key, 0, 0, is_tombstone(own))
        return (changed, position, key, older[MOD], record_bytes(older), is_tombstone(own))


def _merged(current: Iterator[Row], past: Iterator[Row]) -> Iterator[_Version]:
    """Returns all versions in key order, and per key by ascending revision."""
    older = ((*split_past_key(stored), data) for stored, data in past)
    newest = ((key, _NEWEST, data) for key, data in current)
    return merge(older, newest, key=itemgetter(0, 1))


def _newest_or_none(versions: Iterable[_Version], revision: int) -> KeyValue | None:
    """Returns the newest of a key's versions with mod_revision <= revision, or None if there is
    none. Decodes at most two records, however many versions the key has."""
    older: bytes | None = None
    for _, changed, data in versions:
        if changed <= revision:
            older = data
        elif changed == _NEWEST:
            record = decode_record(data)
            if record[MOD] <= revision:
                return record
    return None if older is None else decode_record(older)

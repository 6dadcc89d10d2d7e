"""All versions of all keys in memory: a dict of live records, and a dict of the older versions.

Implements records.Records. This module does not use operations or leases. Records are shared tuples
and are never copied.

One thread owns the records. One other thread may read the result of `freeze` at the same time. This
is safe only because `put` and `delete` store the old version before they change the live record.
"""

import time
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, filterfalse, groupby, repeat
from operator import itemgetter
from typing import NamedTuple

from sortedcontainers import SortedList

from metastore.engines.leases.leased_keys import Attached
from metastore.engines.records import (
    KEY,
    MOD,
    VERSION,
    ChangePosition,
    KeyValue,
    OldPage,
    Sliced,
    record_bytes,
    tombstone,
    total_bytes,
)
from metastore.engines.snapshots.snapshot_format import Order

# New keys stay unsorted until a caller needs the order, or until there are this many. A put does
# not have to pay for an order that no caller reads. A read never has to sort more new keys than
# this.
UNSORTED_KEYS_MAX = 4096

# Records that `free_incrementally` frees per step; a step takes well under 1 ms.
FREED_AT_ONCE = 1000

_FORGOTTEN = tombstone(b"", 0)  # the placeholder for a change that compaction has removed


class KeyOrder:
    """Unique keys in byte order. `add` and `remove` do not check which keys the set contains."""

    __slots__ = ("_sorted", "_unsorted")

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self._sorted = SortedList(keys)
        self._unsorted: list[bytes] = []

    def add(self, *keys: bytes) -> None:
        """Adds keys that are not in the set yet."""
        self._unsorted += keys
        if len(self._unsorted) >= UNSORTED_KEYS_MAX:
            self._sort()

    def remove(self, keys: Sequence[bytes]) -> None:
        """Removes keys. `keys` must be in ascending order, and must contain at least one key. All
        keys must be in the set: a missing key raises ValueError only in some cases."""
        self._sort()
        if len(keys) > 3:  # the check costs as much as removing two keys
            low, high = self._sorted.bisect_left(keys[0]), self._sorted.bisect_right(keys[-1])
            if high - low == len(keys):  # the keys are adjacent, so delete them as one slice
                del self._sorted[low:high]
                return
        for key in keys:
            self._sorted.remove(key)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Returns the number of keys in [start, end), without an upper bound if `end` is None."""
        low, high = self._bounds(start, end)
        return high - low

    def select(self, start: bytes, end: bytes | None, limit: int = 0) -> Iterator[bytes]:
        """Returns an iterator over the keys in [start, end), in order. There is no upper bound if
        `end` is None, and no limit if `limit` is 0 or less. The set must not change while the
        iterator is in use."""
        low, high = self._bounds(start, end)
        if limit > 0:
            high = min(high, low + limit)
        keys: Iterator[bytes] = self._sorted.islice(low, high)
        return keys

    def remove_last(self, count: int) -> bool:
        """Removes up to `count` keys from the end. Returns whether any keys are left."""
        self._sort()
        keys = self._sorted
        for _ in range(min(count, len(keys))):
            keys.pop()
        return bool(keys)

    def _bounds(self, start: bytes, end: bytes | None) -> tuple[int, int]:
        self._sort()
        low = self._sorted.bisect_left(start)
        high = len(self._sorted) if end is None else self._sorted.bisect_left(end)
        return low, max(low, high)

    def _sort(self) -> None:
        if self._unsorted:
            # Sort the new keys first. Neighbouring keys are then inserted one after the other, into
            # a part of the list that is still in the CPU cache.
            self._unsorted.sort()
            self._sorted.update(self._unsorted)
            self._unsorted.clear()


_mod = itemgetter(MOD)


class MemoryRecords:
    """Implements records.Records. Without `versions`, the new object is empty.

    `versions` must be in key order, and per key by ascending revision. `order` contains (revision,
    keys): the order of the changes within one revision. Without an item in `order`, the changes of
    a revision are in key order. Versions older than `compacted` are not part of the list of
    changes."""

    __slots__ = ("_changes", "_first", "_gone", "_keys", "_live", "_looked_at", "_past", "get")

    def __init__(
        self,
        versions: Iterable[KeyValue] = (),
        order: Iterable[tuple[int, Sequence[bytes]]] = (),
        compacted: int = 0,
    ) -> None:
        self._live: dict[bytes, KeyValue] = {}
        # Key -> old versions and tombstones, oldest first.
        self._past: dict[bytes, list[KeyValue]] = {}
        self._changes: list[KeyValue] = []  # sorted by revision; valid from index `_first` on
        self._first = 0
        # The number of changes, from `_first` on, that compaction has processed but must keep.
        self._looked_at = 0
        self._load(versions, compacted)
        self._keys = KeyOrder(self._live)
        # The deleted keys that still have past versions.
        self._gone = KeyOrder(filterfalse(self._live.__contains__, self._past))
        self._changes.sort(key=_mod)
        self._put_in_order(order)
        self.get = self._live.get  # binding the dict's method saves a call on the hot path

    def _load(self, versions: Iterable[KeyValue], compacted: int) -> None:
        """Fills `_live`, `_past` and the unsorted `_changes`. This loop determines the startup time
        of a large store, so it calls no Python function."""
        live, past, changes = self._live, self._past, self._changes
        leases: dict[int, int] = {}
        last_key = None
        for key, value, created, revision, version, lease in versions:
            # A decoder creates a new object for every field. Sharing the equal ones saves 80 bytes
            # for a typical key with a lease.
            if revision == created:
                revision = created
            if key == last_key:
                key = last_key
                if key in live:
                    past.setdefault(key, []).append(live.pop(key))
            record = (key, value, created, revision, version, leases.setdefault(lease, lease))
            if version:
                live[key] = record
            else:
                past.setdefault(key, []).append(record)
            if revision >= compacted:
                changes.append(record)
            last_key = key

    def _put_in_order(self, order: Iterable[tuple[int, Sequence[bytes]]]) -> None:
        changes = self._changes
        for revision, keys in order:
            low = bisect_left(changes, revision, key=_mod)
            high = bisect_right(changes, revision, low, key=_mod)
            positions = {key: position for position, key in enumerate(keys)}
            changes[low:high] = sorted(changes[low:high], key=lambda kv: positions[kv[KEY]])

    def loaded_keys_by_lease(self) -> Attached:
        """Returns the live keys of each lease. Must be called before the first change, while
        `_live` is still in key order."""
        keys: defaultdict[int, list[bytes]] = defaultdict(list)
        for key, _, _, _, _, lease in self._live.values():
            if lease:
                keys[lease].append(key)
        return keys.items()

    def __len__(self) -> int:
        return len(self._live)

    @property
    def change_count(self) -> int:
        """The number of changes that compaction has not removed."""
        return len(self._changes) - self._first

    def put(self, record: KeyValue, previous: KeyValue | None) -> None:
        key = record[KEY]
        past = self._past
        if previous is None:
            if key in past:
                self._gone.remove((key,))
            self._keys.add(key)
        elif key in past:
            past[key].append(previous)
        else:
            past[key] = [previous]
        # `_live` must change after `_past`, because a thread with frozen records reads `_live`
        # first.
        self._live[key] = record
        self._changes.append(record)

    def delete(self, deleted: Sequence[KeyValue], revision: int) -> Sequence[KeyValue]:
        live, past = self._live, self._past
        keys, tombstones = [], []
        for record in deleted:
            keys.append(key := record[KEY])
            tombstones.append(last := tombstone(key, revision))
            # `_past` must change before `_live`, for the same reason as in `put`.
            if key in past:
                past[key] += (record, last)
            else:
                past[key] = [record, last]
            del live[key]
        self._keys.remove(keys)
        self._gone.add(*keys)
        self._changes += tombstones
        return tombstones

    def get_at(self, key: bytes, revision: int) -> KeyValue | None:
        record = self.get(key)
        if record is not None and record[MOD] <= revision:
            return record
        past = self._past.get(key, ())
        older = bisect_right(past, revision, key=_mod)
        return past[older - 1] if older else None

    def has_tombstone(self, key: bytes, revision: int) -> bool:
        return self.get_at(key, revision) == tombstone(key, revision)

    def count(
        self,
        start: bytes,
        end: bytes | None,
        should_pause: Callable[[int], bool],
        cached_min: int = 0,
    ) -> Sliced[int]:
        yield from ()
        return self._keys.count(start, end)

    def added_keys(
        self, start: bytes, end: bytes | None, first: ChangePosition, last: int, changes_max: int
    ) -> tuple[int, ChangePosition | None]:
        changes = self._changes
        revision, skipped = first
        low, stop = self._begin_of(revision) + skipped, self._begin_of(last + 1)
        high = min(low + changes_max, stop)
        added = 0
        for key, _, _, _, version, _ in changes[low:high]:
            # Version 1 was created by its change, and version 0 is a tombstone.
            if version < 2 and start <= key and (end is None or key < end):
                added += 1 if version else -1
        if high == stop:
            return added, None
        revision = changes[high][MOD]
        return added, (revision, high - self._begin_of(revision))

    def _begin_of(self, revision: int) -> int:
        return bisect_left(self._changes, revision, self._first, key=_mod)

    def select(self, start: bytes, end: bytes | None, limit: int) -> list[KeyValue]:
        live = self._live
        return [live[key] for key in self._keys.select(start, end, limit)]

    def select_encoded(self, start: bytes, end: bytes | None, limit: int) -> None:
        return None

    def select_at(
        self, start: bytes, end: bytes | None, revision: int, limit: int, visited_max: int = 0
    ) -> OldPage:
        found: list[KeyValue] = []
        visited = 0
        keys = merge(self._keys.select(start, end), self._gone.select(start, end))
        for visited, key in enumerate(keys, 1):
            record = self.get_at(key, revision)
            if record is not None and record[VERSION]:
                found.append(record)
            if len(found) == limit > 0 or visited == visited_max:
                return OldPage(found, key + b"\0", visited, total_bytes(found))
        return OldPage(found, None, visited, total_bytes(found))

    def changes(self, first: int, last: int, skipped: int = 0) -> Iterator[KeyValue]:
        changes = self._changes
        low = self._begin_of(first) + skipped
        for position in range(low, bisect_right(changes, last, low, key=_mod)):
            yield changes[position]

    def compact(self, revision: int, changes_max: int) -> tuple[bool, int]:
        """See records.Records. No result of `freeze` may be in use during the call."""
        changes = self._changes
        stays = bisect_left(changes, revision, self._first, key=_mod)
        end = bisect_right(changes, revision, stays, key=_mod)
        start = stays + self._looked_at if self._first == stays else self._first
        last = min(end, start + changes_max)
        # Compact each key only once. Each time, the rest of its list of versions is moved to the
        # front, however long the rest is.
        newest = {change[KEY]: change for change in changes[start:last]}
        freed = sum([self._compact_key(change, revision) for change in newest.values()])
        done, self._first = self._first, min(last, stays)
        # Free the records of these changes now. Freeing millions of them together with the list
        # would take seconds.
        changes[done : self._first] = repeat(_FORGOTTEN, self._first - done)
        self._looked_at = max(0, last - stays)
        self._forget()
        return last == end, freed

    def _compact_key(self, change: KeyValue, revision: int) -> int:
        """Removes the versions that `change` hides. Returns the number of bytes freed."""
        key = change[KEY]
        past = self._past.get(key)
        if past is None:
            return 0
        hidden = bisect_left(past, change[MOD], key=_mod)
        if not change[VERSION] and change[MOD] < revision:
            hidden += 1
        freed = sum(map(record_bytes, past[:hidden]))
        del past[:hidden]
        if not past:
            del self._past[key]
            if key not in self._live:
                self._gone.remove((key,))
        return freed

    def _forget(self) -> None:
        """Removes the unused start of `_changes`, if it is at least half of the list. Removing it
        moves the rest to the front, and the cost depends on the length of the rest."""
        if self._first * 2 >= len(self._changes):
            del self._changes[: self._first]
            self._first = 0

    def versions(self) -> Iterator[KeyValue]:
        if self._changes:
            return self.freeze(self._changes[-1][MOD]).versions()
        # All versions are older than the compacted revision, because the store was restored from a
        # backup.
        newest = max(map(_mod, chain(self._live.values(), *self._past.values())), default=0)
        return self.freeze(newest).versions()

    def free_incrementally(self) -> None:
        """Frees records that will never be read again, on any thread. Works in small steps, so that
        other threads can run in between. Freeing a million records at once would block every thread
        for that time."""
        live, past, changes = self._live, self._past, self._changes
        while self._keys.remove_last(FREED_AT_ONCE) or live or past or changes:
            for held in (live, past):
                for _ in range(min(len(held), FREED_AT_ONCE)):
                    held.popitem()
            del changes[-FREED_AT_ONCE:]
            self._gone.remove_last(FREED_AT_ONCE)
            time.sleep(0)

    def freeze(self, revision: int) -> FrozenRecords:
        """Returns a view of the current records that another thread can read. `revision` must be
        the newest revision. Copies only the list of the keys. The view is valid until the next
        compaction."""
        keys = [*self._keys.select(b"", None)], [*self._gone.select(b"", None)]
        changes = (self._changes, self._first, len(self._changes))
        return FrozenRecords(keys, self._live, self._past, changes, revision)


class FrozenRecords(NamedTuple):
    """The versions up to `revision`. One thread can read them while the owner makes changes."""

    keys: tuple[list[bytes], list[bytes]]  # (live keys, deleted keys)
    live: dict[bytes, KeyValue]
    past: dict[bytes, list[KeyValue]]
    # (changes, low, high); the frozen state includes only changes[low:high].
    changes: tuple[list[KeyValue], int, int]
    revision: int

    def versions(self) -> Iterator[KeyValue]:
        """Yields the same as Records.versions, but no version newer than the frozen revision."""
        revision, live, past = self.revision, self.live, self.past
        for key in merge(*self.keys):
            # `live` must be read before `past`. If the owner moves a record in between, the
            # record is then found twice. In the other order, it could be missed.
            newest = live.get(key)
            if newest is not None and key not in past:  # the usual case in a large store
                yield newest
                continue
            versions = past.get(key, [])[:]
            if newest is not None and (not versions or versions[-1][MOD] < newest[MOD]):
                versions.append(newest)
            while versions[-1][MOD] > revision:
                versions.pop()
            yield from versions

    def order(self, first: int) -> Iterator[Order]:
        """Yields the revisions from `first` on that changed more than one key, and those keys in
        the order of their changes."""
        changes, low, high = self.changes
        positions = range(bisect_left(changes, first, low, high, key=_mod), high)
        for revision, group in groupby((changes[position] for position in positions), key=_mod):
            keys = [record[KEY] for record in group]
            if len(keys) > 1:
                yield revision, keys

"""Wraps the records of an engine, and charges each access to a meter (meter.py).

LocalRecords serves a read-only request on one node, and ReplicatedRecords the requests in the log.
They differ in how they count keys and read old revisions: a local read takes the engine's fastest
way, whereas the log must charge the same on every replica, whatever its engine, its caches and the
progress of its compaction.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Protocol, TypeAlias

from sortedcontainers import SortedSet

from metastore.engines.meter import DELETE_PACE, LOOKUP_PACE, SEARCH_PACE, BudgetExceeded, Meter
from metastore.engines.reading.range_counts import OldCounts
from metastore.engines.records import (
    CREATE,
    KEY,
    MOD,
    VALUE,
    VERSION,
    ChangePosition,
    KeyValue,
    OldPage,
    Records,
    Sliced,
    end_of,
    next_page_keys,
    record_bytes,
    total_bytes,
)
from metastore.transport.protocol import rules

# The key count of an old revision is the newest count without the keys that were added since. If
# there are more than a few changes, visiting a few keys is faster.
FEW_CHANGES = 1_000
# The most keys to visit for a direct count at an old revision. This equals the largest page size
# that a client's scan requests.
FEW_KEYS = 2_000
FREE_COUNTS = 8  # how many times a read-only request may count keys without using its work budget
# Keys visited per step of a read at an old revision; most of them may be deleted keys.
VISITED_AT_ONCE = 1_000
DELETED_BYTE_PACE = 8

Pages: TypeAlias = Iterator[list[KeyValue]]
"""Records in key order. The caller should pause between pages, which can be empty."""


class Revisions(Protocol):
    """The part of mvcc.KeySpace that is read here."""

    records: Records
    revision: int
    put_count: int


class _Deletions:
    """The keys that were deleted after a revision, by the changes before `position`."""

    def __init__(self, revision: int) -> None:
        self.keys = SortedSet()
        self.position: ChangePosition = (revision + 1, 0)


class MeteredRecords(ABC):
    """The reads that both kinds of requests share. Ranges are given as in an operation, and the
    revision 0 stands for `revision`."""

    __slots__ = ("_keys", "_pinned", "_records", "meter")

    def __init__(self, keys: Revisions, meter: Meter) -> None:
        self.meter = meter
        self._keys = keys
        self._records = keys.records
        self._pinned = 0

    @property
    def revision(self) -> int:
        """The newest revision that the request sees."""
        return self._pinned or self._keys.revision

    def get(self, key: bytes, revision: int = 0) -> KeyValue | None:
        """Returns the live record of a key. Never raises."""
        record, revision = self._records.get(key), revision or self._pinned
        if revision and revision != self._keys.revision:
            # Count the seek towards the next pause, because RocksDB may load a large value of
            # another key.
            self.meter.charge_slice(SEARCH_PACE)
            record = self._version_at(key, record, revision)
        self.meter.charge_lookup(0 if record is None else len(key) + len(record[VALUE]))
        return record

    def get_checked(self, key: bytes) -> KeyValue | None:
        """Does the same as `get`, but raises BudgetExceeded if the budget is exhausted."""
        self.meter.check()
        return self.get(key)

    def get_and_reserve(self, key: bytes) -> KeyValue | None:
        """Gets a record that the request returns or copies, and reserves memory for it. Raises
        BudgetExceeded. A read-only request may call this method only before its first pause."""
        self.meter.check()
        if (record := self._records.get(key)) is not None:
            self.meter.reserve_bytes(len(key) + len(record[VALUE]) + rules.FRAMING_BYTES, 1)
        return record

    def pages(
        self, key: bytes, range_end: bytes, revision: int = 0, wanted: int = rules.LIMIT_MAX
    ) -> Pages:
        """Yields the first `wanted` records, so that a large range is never in memory as a whole.
        May raise BudgetExceeded."""
        if not range_end:
            record = self.get(key, revision)
            return iter(() if record is None else ([record],))
        self.meter.charge_slice(SEARCH_PACE)
        return self._pages(key, end_of(range_end), revision or self.revision, wanted)

    def encoded_or_none(self, key: bytes, range_end: bytes, wanted: int) -> list[bytes] | None:
        """Returns the records of `pages` in the encoding of a reply, if that is faster, and
        reserves memory for them. Raises BudgetExceeded."""
        return None

    @abstractmethod
    def count(self, key: bytes, range_end: bytes, revision: int, *, is_paging: bool) -> Sliced[int]:
        """Returns the number of keys in a range with an end. `is_paging` says that the client will
        probably request the rest of the range next. May raise BudgetExceeded."""

    @abstractmethod
    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages: ...

    @abstractmethod
    def _charge_history(self, work: int) -> None:
        """Counts work that is needed because the state has changed since the revision of a read."""

    def changes(self, first: int, skipped: int = 0) -> Iterator[KeyValue]:
        """Yields the same as Records.changes, up to the newest revision. Never raises."""
        for change in self._records.changes(first, self._keys.revision, skipped):
            self._charge_history(record_bytes(change) + rules.KEY_WORK)
            self.meter.charge_slice(LOOKUP_PACE)
            yield change

    def _charge(self, page: Sequence[KeyValue]) -> int:
        """Counts a page as work, and returns its size."""
        size_bytes = total_bytes(page)
        self.meter.charge_budget(size_bytes + len(page) * rules.KEY_WORK)
        return size_bytes

    def _recent_pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        """Reads the newest records, and undoes the changes since `revision`. Unlike
        Records.select_at, this never visits keys that were deleted earlier, of which each replica
        has compacted a different number."""
        limit, deletions = rules.FIRST_PAGE_KEYS, None
        while limit := min(limit, wanted):
            if revision == self._keys.revision:
                page = self._records.select(start, end, limit)
                last = page[-1][KEY] if len(page) == limit else None
            else:
                deletions = deletions or _Deletions(revision)
                while not self._catch_up(deletions):
                    yield []
                newest = {one[KEY]: one for one in self._records.select(start, end, limit)}
                self._charge_history(total_bytes([*newest.values()]))
                deleted = islice(deletions.keys.irange(start, end, (True, False)), limit)
                keys = sorted({*newest, *deleted})[:limit]
                # A key that was created since, and never deleted, has no older version. RocksDB's
                # search for one would load the preceding key's last value, which can be large.
                old = [k for k in keys if k in deletions.keys or newest[k][CREATE] <= revision]
                self._charge([newest[k] for k in set(keys).difference(old)])
                page = [*filter(None, (self._version_at(k, newest.get(k), revision) for k in old))]
                last = keys[-1] if len(keys) == limit else None
            limit, wanted = next_page_keys(self._charge(page)), wanted - len(page)
            yield page
            if last is None:
                return
            start = last + b"\0"  # the smallest key after the last one

    def _catch_up(self, deletions: _Deletions) -> bool:
        """Adds the next deleted keys, and returns whether no change is left."""
        revision, skipped = deletions.position
        for number, change in enumerate(self.changes(revision, skipped), 1):
            revision, skipped = change[MOD], skipped + 1 if change[MOD] == revision else 1
            deletions.position = (revision, skipped)
            if not change[VERSION]:
                deletions.keys.add(key := change[KEY])
                # At this price, the keys need no more memory than a reply.
                self._charge_history(len(key) * (rules.WORK_MAX // rules.READ_BYTES_MAX))
            if number == rules.SLICE_KEYS:
                return False
        return True

    def _version_at(self, key: bytes, newest: KeyValue | None, revision: int) -> KeyValue | None:
        if newest is not None and newest[MOD] <= revision:
            return newest
        # A version that is older than the request is skipped because of the operation's revision.
        is_old = newest is not None and newest[MOD] <= self._pinned
        charge = self.meter.charge_budget if is_old else self._charge_history
        charge(rules.KEY_WORK + (record_bytes(newest) if newest else 0))
        self.meter.charge_slice(LOOKUP_PACE)
        record = self._records.get_at(key, revision)
        return record if record is not None and record[VERSION] else None


class LocalRecords(MeteredRecords):
    """The records as they are when the object is created, even if entries are applied during a
    pause. The caller must abandon the read if a compaction passes its revision.

    Only an operation's own old revision adds to the budget. The changes during a pause do not,
    because the speed of the node decides when a read pauses."""

    __slots__ = ("_counts", "_free_counts")

    def __init__(self, keys: Revisions, meter: Meter, counts: OldCounts) -> None:
        self.meter, self._keys, self._records = meter, keys, keys.records
        self._pinned = keys.revision
        self._counts, self._free_counts = counts, FREE_COUNTS

    def _charge_history(self, work: int) -> None:
        self.meter.charge_slice(work)

    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        if revision == self._pinned:
            return self._pinned_pages(start, end, wanted)
        return self._old_pages(start, end, revision, wanted)

    def _pinned_pages(self, start: bytes, end: bytes | None, wanted: int) -> Pages:
        """Charges only the records that it yields, so that a pause does not change the cost."""
        rest: bytes | None = start
        limit, put_count = rules.FIRST_PAGE_KEYS, self._keys.put_count
        while rest is not None and (limit := min(limit, wanted)):
            if self._pinned == self._keys.revision:
                page = self._records.select(rest, end, limit)
                rest = page[-1][KEY] + b"\0" if len(page) == limit else None
            else:
                # Skip more keys than the pause has added, or a writer could stay ahead forever.
                visited_max = VISITED_AT_ONCE + self._keys.put_count - put_count
                old = self._records.select_at(rest, end, self._pinned, limit, visited_max)
                self.meter.charge_slice(SEARCH_PACE + old.visited * LOOKUP_PACE + old.loaded_bytes)
                page, rest, put_count = old.records, old.rest, self._keys.put_count
            limit, wanted = next_page_keys(self._charge(page)), wanted - len(page)
            yield page

    def _old_pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        rest: bytes | None = start
        limit = rules.FIRST_PAGE_KEYS
        while rest is not None and wanted:
            page, rest, *_ = self._select_at(rest, end, revision, min(limit, wanted))
            limit, wanted = next_page_keys(total_bytes(page)), wanted - len(page)
            yield page

    def _select_at(self, start: bytes, end: bytes | None, revision: int, limit: int) -> OldPage:
        page = self._records.select_at(start, end, revision, limit, VISITED_AT_ONCE)
        self.meter.charge_budget(page.loaded_bytes + page.visited * rules.KEY_WORK)
        self.meter.charge_slice(page.visited * LOOKUP_PACE)
        return page

    def encoded_or_none(self, key: bytes, range_end: bytes, wanted: int) -> list[bytes] | None:
        """Does not pause, because the size of a reply limits this work."""
        if self._pinned != self._keys.revision:
            return None
        found: list[bytes] = []
        while True:
            limit = min(rules.SLICE_KEYS, wanted - len(found))
            if (rows := self._records.select_encoded(key, end_of(range_end), limit)) is None:
                return None
            page = [data for _, data in rows]
            self.meter.charge_budget(sum(map(len, page)) + len(page) * rules.KEY_WORK)
            # The extra record is not returned; it only shows that more records exist.
            held = page[: wanted - 1 - len(found)]
            self.meter.reserve_bytes(sum(map(len, held)) + rules.FRAMING_BYTES, len(held))
            found += page
            if len(page) < limit or len(found) == wanted:
                self.meter.charge_slice(SEARCH_PACE)
                return found
            key = rows[-1][0] + b"\0"

    def count(self, key: bytes, range_end: bytes, revision: int, *, is_paging: bool) -> Sliced[int]:
        end, revision = end_of(range_end), revision or self._pinned
        if end is not None and end <= key:
            return 0
        self.meter.charge_slice(SEARCH_PACE)
        work_left = self.meter.work_left
        if revision == self._pinned:
            total = yield from self._count_before(key, end, (revision + 1, 0))
        else:
            total = yield from self._count_old(key, end, revision)
        if self._free_counts:
            self.meter.work_left, self._free_counts = work_left, self._free_counts - 1
        if is_paging or revision != self._pinned:
            self._counts.add(revision, key, end, total)
        return total

    def _count_old(self, start: bytes, end: bytes | None, revision: int) -> Sliced[int]:
        nearest, newest = self._counts.nearest_or_none(revision, start, end), self._keys.revision
        if nearest is not None and nearest[0] == start:
            return nearest[1]
        added, rest = self._records.added_keys(start, end, (revision + 1, 0), newest, FEW_CHANGES)
        is_old = rest is not None and rest[0] <= self._pinned
        (self.meter.charge_budget if is_old else self.meter.charge_slice)(
            FEW_CHANGES * rules.KEY_WORK
        )
        if rest is not None:
            # If the client reads page after page, only the previous page is read again.
            unknown = (start, end) if nearest is None else (nearest[0], start)
            if (found := (yield from self._count_few_or_none(*unknown, revision))) is not None:
                return found if nearest is None else nearest[1] - found
        return (yield from self._count_before(start, end, rest or (newest + 1, 0))) - added

    def _count_few_or_none(
        self, start: bytes, end: bytes | None, revision: int
    ) -> Sliced[int | None]:
        """Counts the keys at `revision`. Returns None if more than FEW_KEYS must be visited."""
        found, visits_left = 0, FEW_KEYS
        while visits_left > 0:
            page = self._select_at(start, end, revision, rules.SLICE_KEYS)
            found += len(page.records)
            if page.rest is None:
                return found
            start, visits_left = page.rest, visits_left - page.visited
            if self.meter.should_pause():
                yield
        return None

    def _count_before(self, start: bytes, end: bytes | None, first: ChangePosition) -> Sliced[int]:
        """Returns the number of keys before the change at `first`."""
        total = yield from self._records.count(start, end, self._on_counted)
        rest: ChangePosition | None = first
        last = self._keys.revision  # the revision at which `total` was counted
        while rest is not None and rest[0] <= last:
            added, rest = self._records.added_keys(start, end, rest, last, FEW_CHANGES)
            total -= added
            is_old = rest is not None and rest[0] <= self._pinned
            (self.meter.charge_budget if is_old else self.meter.charge_slice)(
                FEW_CHANGES * LOOKUP_PACE
            )
            if self.meter.should_pause():
                yield
        return total

    def _on_counted(self, work: int) -> bool:
        self.meter.charge_budget(work)
        return self.meter.should_pause()


class ReplicatedRecords(MeteredRecords):
    """The newest records, for the operations in the log. Deletes count only against the slice."""

    __slots__ = ()

    def _charge_history(self, work: int) -> None:
        self.meter.charge_budget(work)

    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        for page in self._recent_pages(start, end, revision, wanted):
            self.meter.check()
            yield page

    def select(self, start: bytes, end: bytes, limit: int) -> list[KeyValue]:
        """Returns the first few records of a range. Never raises."""
        page = self._records.select(start, end, limit)
        self._charge(page)
        self.meter.charge_slice(SEARCH_PACE // 2)
        return page

    def count(self, key: bytes, range_end: bytes, revision: int, *, is_paging: bool) -> Sliced[int]:
        """Visits the keys, because the work of an engine's own count differs between replicas. The
        count that exhausts the budget is still answered, unless it is at an old revision."""
        total = 0
        try:
            for page in self.pages(key, range_end, revision):
                total += len(page)
                if self.meter.should_pause():
                    yield
        except BudgetExceeded:
            if revision not in (0, self.revision):
                raise
            total = yield from self._records.count(key, end_of(range_end), self.meter.should_pause)
        return total

    def pages_to_delete(self, key: bytes, range_end: bytes) -> Pages:
        """Yields the records of a range, which the caller must delete page by page."""
        if not range_end:
            yield from [[record]] if (record := self._records.get(key)) else ()
            return
        self.meter.charge_slice(SEARCH_PACE)
        limit = min(rules.FIRST_PAGE_KEYS, self.meter.slice_keys)
        while page := self._records.select(key, end_of(range_end), limit):
            size_bytes = total_bytes(page)
            # A slice must be able to end between large records.
            yield from [page] if size_bytes <= rules.PAGE_BYTES else ([one] for one in page)
            if len(page) < limit:
                return
            key = page[-1][KEY] + b"\0"
            limit = min(next_page_keys(size_bytes), self.meter.slice_keys)

    def delete(self, deleted: Sequence[KeyValue], revision: int) -> Sequence[KeyValue]:
        self.meter.charge_slice(
            len(deleted) * DELETE_PACE + total_bytes(deleted) * DELETED_BYTE_PACE
        )
        return self._records.delete(deleted, revision)

"""Reads and deletes records for the requests in the log, at the same cost on every replica."""

from collections.abc import Iterator, Sequence
from itertools import islice

from sortedcontainers import SortedSet

from metastore.engines.meter import DELETE_PACE, LOOKUP_PACE, SEARCH_PACE, BudgetExceeded
from metastore.engines.reading.metered import MeteredRecords, Pages
from metastore.engines.records import (
    CREATE,
    KEY,
    MOD,
    VERSION,
    ChangePosition,
    KeyValue,
    Sliced,
    end_of,
    next_page_keys,
    record_bytes,
    total_bytes,
)
from metastore.transport.protocol import rules

DELETED_BYTE_PACE = 8


class _Deletions:
    """The keys that were deleted after a revision, by the changes before `position`."""

    def __init__(self, revision: int) -> None:
        self.keys = SortedSet()
        self.position: ChangePosition = (revision + 1, 0)


class ReplicatedRecords(MeteredRecords):
    """The newest records, for the operations in the log. Deletes count only against the slice."""

    __slots__ = ()

    def _charge_history(self, work: int, changed_at: int | None = None) -> None:
        self.meter.charge_budget(work)

    def _pages(self, start: bytes, end: bytes | None, revision: int, wanted: int) -> Pages:
        for page in self._recent_pages(start, end, revision, wanted):
            self.meter.check()
            yield page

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

    def changes(self, first: int, skipped: int = 0) -> Iterator[KeyValue]:
        """Yields the same as Records.changes, up to the newest revision. Never raises."""
        for change in self._records.changes(first, self._keys.revision, skipped):
            self._charge_history(record_bytes(change) + rules.KEY_WORK)
            self.meter.charge_slice(LOOKUP_PACE)
            yield change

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

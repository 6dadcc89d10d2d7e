"""Reads records for a read-only request on one node, at the revision at which the request began."""

from metastore.engines.meter import LOOKUP_PACE, SEARCH_PACE, Meter
from metastore.engines.reading.metered import MeteredRecords, Pages, Revisions
from metastore.engines.reading.range_counts import OldCounts
from metastore.engines.records import (
    KEY,
    ChangePosition,
    OldPage,
    Sliced,
    end_of,
    next_page_keys,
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

    def _charge_history(self, work: int, changed_at: int | None = None) -> None:
        if changed_at is not None and changed_at <= self._pinned:
            # The change is older than the request, so the operation's revision causes the work.
            self.meter.charge_budget(work)
        else:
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
        """An engine can count only its newest keys. A count at an old revision therefore uses the
        first of these strategies that applies. The request's own revision always uses the last.

        Strategy    Applies if                                  Result
        cached      the same range was counted at the revision  the cached count
        next page   many changes since, and a cached range      the cached count, minus the keys
                    with the same end starts few keys earlier   visited between the two starts
        visit       many changes since, no cached range with    the keys visited in the range
                    the same end contains it, and few keys
        undo        otherwise                                   the engine's count, minus the net
                                                                number of keys added since

        "Many" is more than FEW_CHANGES, and "few" is up to about FEW_KEYS."""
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
        self._charge_history(FEW_CHANGES * rules.KEY_WORK, rest[0] if rest else None)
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
            self._charge_history(FEW_CHANGES * LOOKUP_PACE, rest[0] if rest else None)
            if self.meter.should_pause():
                yield
        return total

    def _on_counted(self, work: int) -> bool:
        self.meter.charge_budget(work)
        return self.meter.should_pause()

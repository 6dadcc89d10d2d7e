"""The key-value semantics of etcd: the effect and the result of each operation, for all engines.

The largest parts are in ranges.py and transactions.py. The code is deterministic: it uses no clock,
no random numbers and no hash order. The space quota is not checked here; state.py refuses writes
while the alarm NOSPACE is set.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import itemgetter

from metastore.engines import transactions
from metastore.engines.contract import Event, KeySpan, StorageDamaged
from metastore.engines.leases import Leases
from metastore.engines.meta_rows import Scalars
from metastore.engines.reading.range_counts import OldCounts
from metastore.engines.reading.ranges import old_records, pages, read_range
from metastore.engines.reading.response_budget import (
    Kept,
    ReadUnfinished,
    ResponseBudget,
)
from metastore.engines.reading.write_costs import (
    PlainOperation,
    WriteBudget,
    first_records,
    records_read,
)
from metastore.engines.records import (
    CREATE,
    KEY,
    LEASE,
    MOD,
    SLICE_COST_OF_READ,
    SLICE_COST_OF_SEARCH,
    VALUE,
    VERSION,
    KeyValue,
    Records,
    Sliced,
    record_bytes,
    total_bytes,
)
from metastore.engines.validation import (
    COMPACTED_AWAY,
    IGNORES,
    IN_THE_FUTURE,
    NO_KEY,
    NO_SUCH_KEY,
    NO_SUCH_LEASE,
    put_refusal,
)
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    AtomicOperation,
    Compact,
    DeleteRange,
    ExtendedPut,
    Flag,
    Put,
    Range,
    Txn,
)
from metastore.transport.protocol.results import (
    DeleteOk,
    ExtendedPutOk,
    Failure,
    PutOk,
    RangeOk,
    Result,
    StoreOk,
)

# The number of changes that a physical Compact processes before its reply. The rest is processed in
# the background, because a long history would block the loop of every node.
COMPACT_AT_ONCE_CHANGES = 1_000
DELETED_AT_ONCE = 500  # keys in one slice; takes about 2 ms in memory, and 10 ms with RocksDB
BYTES_PER_KEY = 4096  # deleting values of this size counts as one more key of the slice
KEY_COPIES = 6  # how often RocksDB writes a key to delete it, which matters for very long keys
EVENTS_MAX = 1_000  # a delete adds no events beyond this number; see `unreported`
# Small operations can replace or delete large values, which the events and the unwritten changes of
# an engine then hold in memory. After so many bytes, both are released.
REPLACED_BYTES_MAX = 16 << 20


class KeySpace:
    """All versions of all keys under one revision counter. Owned by one thread.

    Methods with an `operation` return its result. The operation must have been checked by
    schema.decode_request. Methods that can take long work in slices. Between two slices, the key
    space can contain a part of a revision, which no client may see.

    A key changes at most once per revision. Snapshots, watches and the engines rely on that. All
    changes go through `put_at` and `delete_at`, which enforce it.

    Every new version is appended to `events`, unless `events` is None. The events of a large delete
    are left out, and so are events with many replaced bytes. `unreported` includes their keys."""

    def __init__(self, records: Records, leases: Leases, scalars: Scalars) -> None:
        self.records = records
        self.revision = scalars.revision
        self.compacted_revision = scalars.compacted_revision
        self.size_bytes = scalars.size_bytes
        self.live_bytes = scalars.live_bytes
        # The operations of this process, for metrics.
        self.put_count = self.delete_count = self.range_count = self.txn_count = 0
        self.events: list[Event] | None = None
        self.unreported: KeySpan | None = None
        self.compaction_pauses = 0  # the number of readers that still need the old versions
        # The limit of the read-only request that is being served; None while entries are applied.
        self.budget: ResponseBudget | None = None
        # The limit of the request that is being applied; None while reads are served.
        self.write_budget: WriteBudget | None = None
        self.replaceable_bytes = REPLACED_BYTES_MAX  # if negative, the caller must call `end_slice`
        self.left_in_slice: float = DELETED_AT_ONCE  # likewise if it is not positive
        # The attempts to change a key twice in one revision. Each one is a bug of an operation.
        self.repeated_changes = 0
        self._last_delete_revision = 0
        self.now_ms = 0  # the time in the entry that is being applied, if it has one
        self._physically_compacted = 0
        self._is_compaction_urgent = False
        self._slice_keys = DELETED_AT_ONCE
        self._old_counts = OldCounts()
        self._leases = leases
        self._get = records.get  # the hot path
        self._put = records.put

    def put(self, operation: Put) -> PutOk | Failure:
        if operation.flags or operation.lease or not operation.key:
            refusal = put_refusal(operation) or self._put_problem(operation)
            if refusal is not None:
                return refusal
            if operation.has_read_cost and self.write_budget is not None:
                self.write_budget.check()
                if (previous := self._get(operation.key)) is not None:
                    self.write_budget.take_one(previous)
        return self.put_at(operation, self.revision + 1)

    def charge(self, operations: Sequence[PlainOperation]) -> Sliced[None]:
        """Counts what the operations will read against `write_budget`. Must be called before they
        are carried out. Raises BudgetExceeded."""
        budget = self.write_budget
        if budget is None or not any(operation.has_read_cost for operation in operations):
            return
        budget.check_work()
        for item in records_read(budget, self.records, operations):
            if not isinstance(item, int):
                budget.take_one(item)
            self.left_in_slice -= SLICE_COST_OF_READ * (item if isinstance(item, int) else 1)
            if self.left_in_slice <= 0:
                yield from self.end_slice()
        puts_before = 0
        for operation in operations:
            if isinstance(operation, Range):
                yield from self._charge_unreturned(budget, operation, puts_before)
            puts_before += isinstance(operation, Put)

    def _charge_unreturned(
        self, budget: WriteBudget, operation: Range, puts_before: int
    ) -> Sliced[None]:
        """Counts the work of a range beyond the records that it returns: its count, and the record
        after its limit. RocksDB loads the values of these records, so they must be visited here."""
        key, end, flags = operation.key, operation.range_end, operation.flags
        is_old = bool(end) and operation.revision > 0
        is_limited = 0 < operation.limit < rules.LIMIT_MAX and not operation.reads_whole_range
        reads_more = bool(flags & Flag.COUNT_ONLY or (end and is_limited))
        if is_old or reads_more:
            budget.check_work()
            self.add_work(rules.OLD_RANGE_WORK if is_old else rules.COUNT_WORK + puts_before)
        if not reads_more:
            return
        items: Iterable[KeyValue | int]
        limit = operation.limit + 1 if flags & Flag.NO_COUNT and not flags & Flag.COUNT_ONLY else 0
        if operation.revision > 0:
            items = old_records(self.records, key, end, operation.revision)
        else:
            items = chain.from_iterable(pages(self.records, key, end, limit or rules.SLICE_KEYS))
        # Counted by record, because the pages of an old revision differ between replicas.
        key_bytes, size = rules.OLD_COUNTED_KEY_BYTES if is_old else rules.COUNTED_KEY_BYTES, 0
        for item in first_records(items, limit or rules.LIMIT_MAX):
            if not isinstance(item, int):
                units, size = divmod(
                    size + key_bytes + record_bytes(item), rules.BYTES_PER_WORK_UNIT
                )
                self.add_work(units)
            self.left_in_slice -= SLICE_COST_OF_READ * (item if isinstance(item, int) else 1)
            if self.left_in_slice <= 0:
                yield from self.end_slice()
            if budget.work_left < 0:
                return  # this range still gets its count, but no later one does

    def examine(self, key: bytes) -> KeyValue | None:
        """Returns the live record of a key that the operation neither returns nor replaces, and
        counts the read as work. Without this limit, each of thousands of small operations could
        read the same large value from the disk."""
        record = self._get(key)
        self.left_in_slice -= SLICE_COST_OF_READ
        if record is not None and (size := len(record[VALUE])) >= rules.BYTES_PER_WORK_UNIT:
            self.add_work(size // rules.BYTES_PER_WORK_UNIT)
        return record

    def examined(self, records: Sequence[KeyValue]) -> None:
        """Counts records that the caller has read, as `examine` does."""
        self.left_in_slice -= len(records) * SLICE_COST_OF_READ
        self.add_work(total_bytes(records) // rules.BYTES_PER_WORK_UNIT)

    def add_work(self, units: int) -> None:
        """Counts work against the slice and `write_budget`. Never raises."""
        self.left_in_slice -= units * SLICE_COST_OF_READ
        if self.write_budget is not None:
            self.write_budget.work_left -= units

    def check_work(self) -> None:
        """Raises BudgetExceeded if the request has used up its work. An operation may call this
        method only before its first change."""
        if self.write_budget is not None:
            self.write_budget.check_work()

    def put_at(self, operation: Put, revision: int) -> PutOk:
        """Carries out a put that was already found to be valid, at `revision`.

        `revision` is the next revision. Within a transaction, an earlier write can already have
        made this revision the newest one."""
        key, value, lease, flags = operation.key, operation.value, operation.lease, operation.flags
        previous = self._get(key)
        if revision <= self.revision:
            revision = self._revision_after(self._has_changed(key, previous))
        if previous is None:
            record: KeyValue = (key, value, revision, revision, 1, lease)
            self.live_bytes += len(key) + len(value) + rules.RECORD_OVERHEAD_BYTES
            if lease:
                self._leases.attach(lease, key)
        else:
            _, old_value, created, _, version, old_lease = previous
            if flags & Flag.IGNORE_VALUE:
                value = old_value
            if flags & Flag.IGNORE_LEASE:
                lease = old_lease
            elif lease != old_lease:
                self._move(key, old_lease, lease)
            record = (key, value, created, revision, version + 1, lease)
            self.live_bytes += len(value) - len(old_value)
            self.replaceable_bytes -= len(old_value)
        self._put(record, previous)
        self.put_count += 1
        self.revision = revision
        self.size_bytes += len(key) + len(value) + rules.RECORD_OVERHEAD_BYTES
        if self.events is not None:
            self.events.append((record, previous))
        return PutOk(revision, previous if flags & Flag.PREV_KV else None)

    def _has_changed(self, key: bytes, live: KeyValue | None) -> bool:
        """Returns whether the newest revision has changed the key, whose live record is given."""
        if live is None and self._last_delete_revision == self.revision:
            live = self.records.get_at(key, self.revision)
        return live is not None and live[MOD] == self.revision

    def _revision_after(self, is_repeated: bool) -> int:
        """Returns the revision for a further change of an operation that has already changed keys.

        No operation should change a key twice. If one does, it continues in a new revision, so the
        second change supersedes the first like any later write, and the state stays valid."""
        if not is_repeated:
            return self.revision
        self.repeated_changes += 1
        return self.revision + 1

    def _put_problem(self, operation: Put) -> Failure | None:
        """Returns an error if the current state does not allow a well-formed put, else None.

        In a transaction, etcd makes these two checks in the opposite order."""
        if operation.lease and not self._leases.exists(operation.lease):
            return NO_SUCH_LEASE
        if operation.flags & IGNORES and self._get(operation.key) is None:
            return NO_SUCH_KEY
        return None

    def _move(self, key: bytes, old: int, new: int) -> None:
        if old:
            self._leases.detach(old, key)
        if new:
            self._leases.attach(new, key)

    def begin_slice(self, keys_max: int) -> None:
        """Begins a slice. This one and all later ones end after about `keys_max` deleted keys, or
        after other work that takes as long.

        Operations share a slice, so many small deletes are interrupted like a large one."""
        self._slice_keys = self.left_in_slice = keys_max
        self.replaceable_bytes = REPLACED_BYTES_MAX

    def end_slice(self) -> Sliced[None]:
        """Pauses, so that the engine writes its changes and the node serves its peers. Drops the
        events if they hold too many replaced bytes."""
        if self.replaceable_bytes < 0:
            self.replaceable_bytes = REPLACED_BYTES_MAX
            if self.events:
                keys = [record[KEY] for record, _ in self.events]
                self._leave_unreported(min(keys), max(keys))
                self.events.clear()
        yield
        self.left_in_slice = self._slice_keys

    def _leave_unreported(self, first: bytes, last: bytes) -> None:
        lowest, highest = self.unreported or (first, last)
        self.unreported = (min(first, lowest), max(last, highest))

    def delete_range(self, operation: DeleteRange) -> Sliced[Result]:
        if not operation.key:
            return NO_KEY
        if operation.has_read_cost:
            yield from self.charge((operation,))
        return (yield from self.delete_range_at(operation, self.revision + 1))

    def delete_range_at(self, operation: DeleteRange, revision: int) -> Sliced[DeleteOk]:
        """Deletes all keys of the range at `revision`.

        If the range contains no key, the revision of the store does not change."""
        self.delete_count += 1
        self.left_in_slice -= SLICE_COST_OF_SEARCH if operation.range_end else 0
        deleted_count = 0
        previous: list[KeyValue] = []
        for deleted in pages(self.records, operation.key, operation.range_end, self._slice_keys):
            if total_bytes(deleted) <= rules.PAGE_BYTES:
                yield from self.delete_at(deleted, revision)
            else:  # a slice must be able to end between large records
                for record in deleted:
                    yield from self.delete_at([record], revision)
            deleted_count += len(deleted)
            if operation.flags & Flag.PREV_KV:
                previous += deleted
        return DeleteOk(self.revision, deleted_count, previous)

    def delete_leased(self, lease: int) -> Sliced[None]:
        """Deletes all keys of the lease, in key order and at one revision."""
        revision, limit = self.revision + 1, min(rules.SLICE_KEYS, self._slice_keys)
        while keys := self._leases.keys_of(lease)[:limit]:
            deleted, size = [], 0
            for record in map(self._get, keys):
                if record is None or record[LEASE] != lease:
                    raise StorageDamaged(
                        f"the lease {lease} lists a key that is not attached to it"
                    )
                deleted.append(record)
                if (size := size + record_bytes(record)) > rules.PAGE_BYTES:
                    break
            self.delete_count += len(deleted)  # etcd deletes them one by one
            yield from self.delete_at(deleted, revision)

    def delete_at(self, deleted: list[KeyValue], revision: int) -> Sliced[None]:
        """Deletes the keys of the given records, and pauses if the slice is then full.

        All other requests wait meanwhile, so the work for each key is as small as possible."""
        if revision <= self.revision:
            revision = self._revision_after(self.revision in map(itemgetter(MOD), deleted))
        self._last_delete_revision = revision
        tombstones = self.records.delete(deleted, revision)
        leased: dict[int, list[bytes]] = {}
        for record in deleted:
            if record[LEASE]:
                leased.setdefault(record[LEASE], []).append(record[KEY])
        for lease, keys in leased.items():
            self._leases.detach_all(lease, keys)
        key_bytes = total_bytes(tombstones)
        self.size_bytes += key_bytes
        deleted_bytes = total_bytes(deleted)
        self.live_bytes -= deleted_bytes
        self.revision = revision
        if self.events is not None and len(self.events) + len(deleted) <= EVENTS_MAX:
            self.events.extend(zip(tombstones, deleted, strict=True))
        elif self.events is not None:
            self._leave_unreported(deleted[0][KEY], deleted[-1][KEY])
        self.left_in_slice -= len(deleted) + deleted_bytes // BYTES_PER_KEY
        if key_bytes > len(deleted) * BYTES_PER_KEY:
            self.left_in_slice -= KEY_COPIES * key_bytes // BYTES_PER_KEY
        self.replaceable_bytes -= deleted_bytes
        if self.replaceable_bytes < 0 or self.left_in_slice <= 0:
            yield from self.end_slice()

    def range(
        self, operation: Range, *, may_encode: bool = False, kept: Kept | None = None
    ) -> RangeOk | Failure:
        """Carries out a range. The result contains the records, not copies.
        With `may_encode`, the result can contain EncodedRecords.

        Raises BudgetExceeded if the operation reads more than `budget` allows. With `kept`, which
        is for `range_in_slices`, raises ReadUnfinished instead."""
        self.range_count += 1
        key, revision = operation.key, operation.revision
        if (
            key
            and type(operation) is Range
            and not (operation.range_end or revision or operation.flags)
        ):
            record = self._get(key)
            if record is None:
                return RangeOk(self.revision, (), False, 0)
            if self.budget is not None:
                self.budget.take_one(record)
            return RangeOk(self.revision, (record,), False, 1)
        if not key:
            return NO_KEY
        if revision > self.revision:
            return IN_THE_FUTURE
        if 0 < revision < self.compacted_revision:
            return COMPACTED_AWAY
        budget = (
            self.budget if kept is None else ResponseBudget(rules.LIMIT_MAX, rules.LIMIT_MAX, kept)
        )
        result = read_range(
            self.records,
            operation,
            self.revision,
            self._old_counts,
            budget,
            may_encode=may_encode,
            is_writing=kept is not None,
        )
        self.left_in_slice -= SLICE_COST_OF_SEARCH + len(result.rows) * SLICE_COST_OF_READ
        return result

    def charged_range(self, operation: Range) -> Sliced[Result]:
        """Carries out a range outside of a transaction, within `write_budget`."""
        key, revision = operation.key, operation.revision
        if key and (revision <= 0 or self.compacted_revision <= revision <= self.revision):
            yield from self.charge((operation,))
        return (yield from self.range_in_slices(operation))

    def range_in_slices(self, operation: Range) -> Sliced[RangeOk | Failure]:
        """Carries out a range. In a write, which `charge` has accepted, pauses while the range
        counts or skips many keys."""
        kept: Kept | None = None if self.write_budget is None else {}
        while True:
            try:
                return self.range(operation, kept=kept)
            except ReadUnfinished:
                if kept is None:
                    raise
                self.range_count -= 1
                yield from self.end_slice()

    def txn(self, operation: Txn) -> Sliced[Result]:
        self.txn_count += 1
        return transactions.execute(self, self._leases, operation)

    def atomic(self, operation: AtomicOperation) -> Sliced[Result]:
        if (
            isinstance(operation, ExtendedPut)
            and operation.flags == Flag.HEADROOM
            and not operation.ttl_s
        ):
            # The put of a lock is the most frequent case, and needs no transaction.
            result = self.put(Put(operation.key, operation.value, operation.lease, 0))
            if isinstance(result, Failure):
                return result
            return ExtendedPutOk(result.revision, None, operation.key)
        return (yield from transactions.execute_atomic(self, self._leases, operation))

    def compact(self, operation: Compact) -> Result:
        """Makes all revisions before the given one unreadable.

        `compact_step` deletes the old versions later. If the operation requests a physical
        compaction, `compact_if_urgent` deletes the first ones."""
        revision = operation.revision
        # As in etcd, a store that was never compacted accepts the revision 0.
        if revision <= self.compacted_revision and (revision or self.compacted_revision):
            return COMPACTED_AWAY
        if revision > self.revision:
            return IN_THE_FUTURE
        self.compacted_revision = revision
        self._is_compaction_urgent |= operation.is_physical
        return StoreOk(self.revision)

    def compact_if_urgent(self) -> None:
        """Must be called after a group of entries. Within the group, all old versions must stay,
        because an engine needs them to undo an interrupted delete."""
        if self._is_compaction_urgent:
            self._is_compaction_urgent = False
            self.compact_step(COMPACT_AT_ONCE_CHANGES)

    def compact_step(self, changes_max: int) -> bool:
        """Runs one slice of the physical compaction, or nothing while `compaction_pauses` is not 0.
        Returns whether there is more to do."""
        if self._physically_compacted == self.compacted_revision:
            return False
        if self.compaction_pauses:
            return True
        revision = self.compacted_revision
        is_done, freed = self.records.compact(revision, changes_max)
        self.size_bytes -= freed
        if is_done:
            self._physically_compacted = revision
        return not is_done

    def history(self, first: int, last: int, skipped: int = 0) -> Iterator[Event]:
        """Yields the events with first <= revision <= last; see Store.

        The previous version in an event is None if the event is at or below the compacted revision.
        This holds even if the previous version is not yet physically deleted."""
        for record in self.records.changes(first, last, skipped):
            previous = None
            # The first version of a key has no previous version.
            if record[MOD] > self.compacted_revision and record[CREATE] != record[MOD]:
                previous = self.records.get_at(record[KEY], record[MOD] - 1)
            yield record, previous if previous is not None and previous[VERSION] else None

"""The key-value semantics of etcd: the effect and the result of each operation, for all engines.

The largest parts are in reading/ranges.py and transactions.py. The code is deterministic: it uses
no clock, no random numbers and no hash order. The space quota is not checked here; state.py refuses
writes while the alarm NOSPACE is set.
"""

from collections.abc import Iterator
from operator import itemgetter

from metastore.engines.contract import Event, KeySpan, StorageDamaged
from metastore.engines.leases.table import Leases
from metastore.engines.meta_rows import Scalars
from metastore.engines.meter import Meter
from metastore.engines.mvcc import transactions
from metastore.engines.reading.metered import MeteredRecords
from metastore.engines.reading.ranges import read_range
from metastore.engines.reading.replicated import ReplicatedRecords
from metastore.engines.records import (
    CREATE,
    KEY,
    LEASE,
    MOD,
    VERSION,
    KeyValue,
    Records,
    Sliced,
    record_bytes,
    total_bytes,
)
from metastore.engines.writing.validation import (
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
# If a delete would grow the buffer of watch events beyond this length, only the range of the
# deleted keys is recorded, in `unreported`.
EVENTS_MAX = 1_000


class KeySpace:
    """All versions of all keys under one revision counter. Owned by one thread.

    Methods with an `operation` return its result. The operation must have been checked by
    schema.decode_request. Methods that can take long work in slices. Between two slices, the key
    space can contain a part of a revision, which no client may see. Operations use the records
    through `metered`, and can raise BudgetExceeded before their first change (meter.py).

    A key changes at most once per revision. Snapshots, watches and the engines rely on that. All
    changes go through `put_at` and `delete_at`, which enforce it.

    Every new version is appended to `events`, unless `events` is None. The events of a large delete
    are left out, and `unreported` includes their keys."""

    def __init__(self, records: Records, leases: Leases, scalars: Scalars) -> None:
        self.records = records
        self.meter = Meter()
        self.metered = ReplicatedRecords(self, self.meter)
        self.revision = scalars.revision
        self.compacted_revision = scalars.compacted_revision
        self.size_bytes = scalars.size_bytes
        self.live_bytes = scalars.live_bytes
        # The operations of this process, for metrics.
        self.put_count = self.delete_count = self.range_count = self.txn_count = 0
        self.deleted_key_count = 0
        # The prefixes of rate limits that were near their maximum at their last hit: (counters,
        # maximum). Only for the status, and not part of the replicated state.
        self.crowded_counters: dict[bytes, tuple[int, int]] = {}
        self.events: list[Event] | None = None
        self.unreported: KeySpan | None = None
        self.compaction_pauses = 0  # how many background jobs have paused physical compaction
        # The attempts to change a key twice in one revision. Each one is a bug of an operation.
        self.repeated_changes = 0
        self._last_delete_revision = 0
        self.has_tags = False  # whether queues respect tags; stored as TAGS_ROW (meta_rows.py)
        self.has_properties = False  # the same for properties and PROPERTIES_ROW; implies has_tags
        self.now_ms = 0  # the timestamp of the entry being applied, if the entry has one
        # The sender of the request being applied, who owns the leases and sessions that it creates.
        # The values are as for StoredLease.owner.
        self.caller: str | None = None
        self._physically_compacted = 0
        self._is_compaction_urgent = False
        self._leases = leases
        self._get = records.get  # saves an attribute lookup on the hot path
        self._put = records.put

    def put(self, operation: Put) -> PutOk | Failure:
        if operation.flags or operation.lease or not 0 < len(operation.key) <= rules.KEY_BYTES_MAX:
            refusal = put_refusal(operation) or self._put_problem(operation)
            if refusal is not None:
                return refusal
        return self.put_at(operation, self.revision + 1)

    def put_at(self, operation: Put, revision: int) -> PutOk:
        """Carries out a put that was already found to be valid, at `revision`.

        `revision` is the next revision. Within a transaction, an earlier write can already have
        made this revision the newest one."""
        key = operation.key
        value = operation.value
        lease = operation.lease
        flags = operation.flags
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
            # Count the old value, because it stays in memory until the next pause.
            self.meter.slice_left -= len(old_value)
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
            return self.records.has_tombstone(key, self.revision)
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
        Charges what the put returns or copies, and so may raise BudgetExceeded.

        In a transaction, etcd makes these two checks in the opposite order."""
        if operation.lease and not self._leases.exists(operation.lease):
            return NO_SUCH_LEASE
        if operation.has_read_cost:
            is_missing = self.metered.get_and_reserve(operation.key) is None
        else:  # bypass the meter, because `put_at` already counts the replaced value's size
            is_missing = bool(operation.flags & IGNORES) and self._get(operation.key) is None
        return NO_SUCH_KEY if is_missing and operation.flags & IGNORES else None

    def _move(self, key: bytes, old: int, new: int) -> None:
        if old:
            self._leases.detach(old, (key,))
        if new:
            self._leases.attach(new, key)

    def drop_events(self) -> None:
        """Frees the events, which keep replaced values in memory."""
        if self.events:
            keys = [record[KEY] for record, _ in self.events]
            self._leave_unreported(min(keys), max(keys))
            self.events.clear()

    def _leave_unreported(self, first: bytes, last: bytes) -> None:
        lowest, highest = self.unreported or (first, last)
        self.unreported = (min(first, lowest), max(last, highest))

    def delete_range(self, operation: DeleteRange) -> Sliced[Result]:
        if not operation.key:
            return NO_KEY
        if operation.has_read_cost:
            yield from read_range(self.metered, transactions.previous_range(operation))
        return (yield from self.delete_range_at(operation, self.revision + 1))

    def delete_range_at(self, operation: DeleteRange, revision: int) -> Sliced[DeleteOk]:
        """Deletes all keys of the range at `revision`.

        If the range contains no key, the revision of the store does not change."""
        self.delete_count += 1
        deleted_count = 0
        previous: list[KeyValue] = []
        for deleted in self.metered.pages_to_delete(operation.key, operation.range_end):
            yield from self.delete_at(deleted, revision)
            deleted_count += len(deleted)
            if operation.flags & Flag.PREV_KV:
                previous += deleted
        return DeleteOk(self.revision, deleted_count, previous)

    def delete_leased(self, lease: int) -> Sliced[None]:
        """Deletes all keys of the lease, in key order and at one revision."""
        revision = self.revision + 1
        limit = min(rules.SLICE_KEYS, self.meter.slice_keys)
        start = b""  # each page resumes here, so that RocksDB does not rescan deleted rows
        while keys := self._leases.keys_of(lease, start, limit):
            deleted = []
            size = 0
            for record in map(self._get, keys):
                if record is None or record[LEASE] != lease:
                    raise StorageDamaged(
                        f"the lease {lease} lists a key that is not attached to it"
                    )
                deleted.append(record)
                if (size := size + record_bytes(record)) > rules.PAGE_BYTES:
                    break
            self.delete_count += len(deleted)  # etcd counts each key as a separate delete
            start = deleted[-1][KEY] + b"\0"
            yield from self.delete_at(deleted, revision)

    def delete_at(self, deleted: list[KeyValue], revision: int) -> Sliced[None]:
        """Deletes the keys of the given records, and pauses if the slice is then full.

        All other requests wait meanwhile, so the work for each key is as small as possible."""
        if revision <= self.revision:
            revision = self._revision_after(self.revision in map(itemgetter(MOD), deleted))
        self._last_delete_revision = revision
        self.deleted_key_count += len(deleted)
        tombstones = self.metered.delete(deleted, revision)
        leased: dict[int, list[bytes]] = {}
        for record in deleted:
            if record[LEASE]:
                leased.setdefault(record[LEASE], []).append(record[KEY])
        for lease, keys in leased.items():
            self._leases.detach(lease, keys)
        self.size_bytes += total_bytes(tombstones)
        self.live_bytes -= total_bytes(deleted)
        self.revision = revision
        if self.events is not None and len(self.events) + len(deleted) <= EVENTS_MAX:
            self.events.extend(zip(tombstones, deleted, strict=True))
        elif self.events is not None:
            self._leave_unreported(deleted[0][KEY], deleted[-1][KEY])
        if self.meter.should_pause():
            yield

    def range(
        self, operation: Range, records: MeteredRecords | None = None
    ) -> RangeOk | Failure | Sliced[RangeOk]:
        """Carries out a range in the log, or for a read-only request with its own `records`. The
        result contains the records, not copies. A single key needs no generator."""
        self.range_count += 1
        key = operation.key
        revision = operation.revision
        records = records or self.metered
        if not key:
            return NO_KEY
        if type(operation) is Range and not (operation.range_end or revision or operation.flags):
            rows = () if (record := records.get_and_reserve(key)) is None else (record,)
            return RangeOk(self.revision, rows, False, len(rows))
        if revision > self.revision:
            return IN_THE_FUTURE
        if 0 < revision < self.compacted_revision:
            return COMPACTED_AWAY
        return read_range(records, operation, may_encode=True)

    def txn(self, operation: Txn, records: MeteredRecords | None = None) -> Sliced[Result]:
        """Carries out a transaction; `records` is as in `range`."""
        self.txn_count += 1
        return transactions.execute(self, self._leases, operation, records or self.metered)

    def atomic(self, operation: AtomicOperation) -> Sliced[Result]:
        if (
            isinstance(operation, ExtendedPut)
            and operation.flags == Flag.EXEMPT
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

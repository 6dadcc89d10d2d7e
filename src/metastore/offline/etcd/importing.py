"""Converts an etcd snapshot to a backup: keys with their revisions and history, leases, and users.

The result is an ordinary backup of a cluster without members, and is restored like every other
backup. etcd stores changes by revision, but a backup contains them by key. Data that do not fit
into memory are sorted in files.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError

from metastore.activity.queues import extended_queue, tagged_queue
from metastore.base.external_sort import ExternalSorter
from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.disk.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.meta_rows import MetaRow
from metastore.engines.records import (
    CREATE,
    KEY,
    LEASE,
    MOD,
    VALUE,
    VERSION,
    KeyValue,
    is_tombstone,
    mark_newest,
    record_bytes,
    tombstone,
)
from metastore.engines.snapshots.snapshot_format import Order, SnapshotHeader, write_snapshot
from metastore.engines.state import State
from metastore.etcd.protocol.messages import leasepb, mvcc
from metastore.node.member_record import Membership
from metastore.offline.contents import Progress
from metastore.offline.etcd import buckets
from metastore.offline.etcd.auth import read_auth
from metastore.offline.etcd.bolt import BoltReader
from metastore.transport.protocol.rules import (
    FIRST_REVISION,
    KEY_BYTES_MAX,
    LEASE_TTL_MAX_S,
    LEASE_TTL_MIN_S,
    LEASES_MAX,
)

_PROGRESS_CHANGES = 1000
_META = {buckets.CONSISTENT_INDEX, buckets.TERM, buckets.FINISHED_COMPACT}
_META.add(buckets.SCHEDULED_COMPACT)


class Imported(NamedTuple):
    header: SnapshotHeader
    keys_without_lease: int  # the number of keys whose lease is missing from the etcd snapshot


def import_snapshot(snapshot: Path, target: Path, progress: Progress) -> Imported:
    """Writes the content of the etcd snapshot to `target` as a backup. The caller must check the
    hash of the snapshot.

    The directory of `target` temporarily needs additional space for a copy of all data. Raises
    StorageDamaged or OSError. In this case, there is no file at `target`.
    """
    with (
        BoltReader(snapshot) as reader,
        ExternalSorter(target.parent) as by_key,
        ExternalSorter(target.parent) as by_revision,
    ):
        content = _EtcdContent(reader, snapshot, progress)
        for revision, records in content.revisions():
            for record in records:
                size_bytes = len(record[KEY]) + len(record[VALUE])
                by_key.add((record[KEY], revision, record), size_bytes)
            if len(records) > 1 and revision >= content.compacted_revision:
                for position, record in enumerate(records):
                    by_revision.add((revision, position, record[KEY]), len(record[KEY]))
        header = content.header()
        versions = content.versions(by_key.sorted())
        order, meta_rows = _order(by_revision.sorted()), content.meta_rows()
        write_snapshot(target, Files(), header, versions, order, meta_rows)
    return Imported(header, content.keys_without_lease)


def check_snapshot(snapshot: Path, progress: Progress) -> SnapshotHeader:
    """Reads the same data as `import_snapshot`, but writes nothing. Raises the same exceptions."""
    with BoltReader(snapshot) as reader:
        content = _EtcdContent(reader, snapshot, progress)
        for _ in content.revisions():
            pass
        return content.header()


class _EtcdContent:
    """The content of one database. First read all `revisions`, then call `header` and read all
    `versions`. After that, read the `meta_rows`."""

    def __init__(self, reader: BoltReader, snapshot: Path, progress: Progress) -> None:
        if buckets.KEY not in reader.buckets:
            raise StorageDamaged(f"{snapshot}: not an etcd database: the key bucket is missing")
        self._reader = reader
        self._snapshot = snapshot
        self._progress = progress
        self._meta = {key: value for key, value in reader.items(buckets.META) if key in _META}
        self._newest = FIRST_REVISION
        self.compacted_revision = self._find_compacted()
        self.keys_without_lease = 0
        self.state = State(MemoryRecords())
        self._read_leases()
        try:
            read_auth(reader, self.state.auth)
        except (DecodeError, ValueError) as error:
            raise StorageDamaged(f"{snapshot}: {error}") from None

    def revisions(self) -> Iterator[tuple[int, Sequence[KeyValue]]]:
        """Yields every revision with its changes in order. If a revision changes a key twice, only
        the last change is included."""
        for revision, group in groupby(self._changes(), key=itemgetter(MOD)):
            by_key: dict[bytes, KeyValue] = {}
            for record in group:
                by_key.pop(record[KEY], None)
                by_key[record[KEY]] = record
            self._newest = revision
            yield revision, list(by_key.values())

    def header(self) -> SnapshotHeader:
        index = self._number(buckets.CONSISTENT_INDEX)
        meta = SnapshotMeta(index, max(1, self._number(buckets.TERM)), Membership().encode())
        revision = max(self._newest, self.compacted_revision)
        self.state.keys.revision = revision
        self.state.keys.compacted_revision = self.compacted_revision
        return SnapshotHeader(meta, revision, self.compacted_revision)

    def versions(self, rows: Iterable[tuple[Any, ...]]) -> Iterator[KeyValue]:
        """Yields the version at the end of each row. Detaches live keys from missing leases."""
        leases = self.state.leases
        for record, is_newest in mark_newest(row[-1] for row in rows):
            is_live = is_newest and not is_tombstone(record)
            if is_live:
                self.state.keys.live_bytes += record_bytes(record)
                # etcd's format has no place for TAGS_ROW and PROPERTIES_ROW, without which groups
                # stay stuck, and properties are ignored.
                keys = self.state.keys
                keys.has_properties |= bool(extended_queue(record[KEY], record[VALUE]))
                keys.has_tags |= bool(tagged_queue(record[KEY], record[VALUE]))
                keys.has_tags |= keys.has_properties
            if not is_live or not record[LEASE] or leases.exists(record[LEASE]):
                yield record
            else:
                self.keys_without_lease += 1
                yield (*record[:LEASE], 0)

    def meta_rows(self) -> Iterator[MetaRow]:
        """Yields all rows. The size of the live keys is known only after all `versions`."""
        yield from self.state.snapshot_rows()

    def _changes(self) -> Iterator[KeyValue]:
        reader = self._reader
        for count, (name, value) in enumerate(reader.items(buckets.KEY)):
            try:
                revision, _, is_deletion = buckets.decode_revision(name)
                if not value and not is_deletion and revision <= self.compacted_revision:
                    continue  # the marker of `etcdutl snapshot restore --bump-revision`
                record = _decode_record(value)
            except (DecodeError, ValueError) as error:
                raise self._damaged(name, str(error)) from None
            if is_deletion:
                record = tombstone(record[KEY], revision)
            elif record[MOD] != revision or not 0 < record[CREATE] <= revision:
                raise self._damaged(name, f"its value has revision {record[MOD]}")
            elif record[VERSION] < 1:
                raise self._damaged(name, f"invalid key version {record[VERSION]}")
            if count % _PROGRESS_CHANGES == 0:
                self._progress("reading", reader.pages_read, reader.page_count)
            yield record

    def _read_leases(self) -> None:
        """Adds the leases with their full time to live, as etcd does after a restore."""
        for name, value in self._reader.items(buckets.LEASE):
            try:
                stored = leasepb.Lease.FromString(value)
            except DecodeError as error:
                raise self._damaged(name, str(error)) from None
            lease, ttl_s = stored.ID, stored.TTL
            if buckets.LEASE_ID.pack(lease) != name or not lease:
                raise self._damaged(name, f"lease {lease:x} is stored under a different id")
            if len(self.state.leases) >= LEASES_MAX:
                raise self._damaged(name, f"more than {LEASES_MAX} leases")
            self.state.leases.add(lease, min(max(ttl_s, LEASE_TTL_MIN_S), LEASE_TTL_MAX_S))

    def _find_compacted(self) -> int:
        """Returns the compacted revision. A requested compaction counts even if it was not
        finished, because clients can no longer read below its revision."""
        revisions = [0]
        for name in (buckets.FINISHED_COMPACT, buckets.SCHEDULED_COMPACT):
            if name in self._meta:
                try:
                    revisions.append(buckets.decode_revision(self._meta[name])[0])
                except ValueError as error:
                    raise self._damaged(name, str(error)) from None
        return max(revisions)

    def _number(self, name: bytes) -> int:
        """Returns a number of the meta bucket, or 0 if it is absent. Versions of etcd before 3.5
        store no term."""
        value = self._meta.get(name)
        if value is None:
            return 0
        if len(value) != buckets.U64.size or value[0] & 0x80:
            raise self._damaged(name, "not a valid integer")
        number: int = buckets.U64.unpack(value)[0]
        return number

    def _damaged(self, name: bytes, problem: str) -> StorageDamaged:
        return StorageDamaged(f"{self._snapshot}: entry {name!r}: {problem}")


def _decode_record(data: bytes) -> KeyValue:
    """Raises DecodeError, or ValueError if the record has values that etcd never writes, or a key
    that is too long."""
    kv = mvcc.KeyValue.FromString(data)
    if not kv.key:
        raise ValueError("empty key")
    if len(kv.key) > KEY_BYTES_MAX:
        raise ValueError(
            f"the key that begins with {kv.key[:64]!r} has {len(kv.key)} bytes, but MetaStore "
            f"allows {KEY_BYTES_MAX}; delete it in etcd, compact at a later revision, and save a "
            "new snapshot"
        )
    if min(kv.create_revision, kv.mod_revision, kv.version) < 0:
        raise ValueError("negative revision")
    return (kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)


def _order(rows: Iterable[tuple[Any, ...]]) -> Iterator[Order]:
    for revision, group in groupby(rows, key=itemgetter(0)):
        yield revision, [key for _, _, key in group]

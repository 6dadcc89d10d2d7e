"""Converts a backup to an etcd snapshot: all readable versions, the leases and the users.

A backup is sorted by key, and etcd's bucket is sorted by revision. Data that do not fit into memory
are sorted in files. Only the index and the term are copied from the Raft state. The new cluster has
its own members and alarms.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from metastore.base.atomic_files import Target
from metastore.base.external_sort import ExternalSorter
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.meta_rows import MetaRow
from metastore.engines.records import KEY as RECORD_KEY
from metastore.engines.records import VALUE, KeyValue, is_tombstone
from metastore.engines.sessions import REPLY_ROW, SESSION_ROW
from metastore.engines.snapshots.snapshot_format import Order, SnapshotHeader, SnapshotReader
from metastore.engines.state import State
from metastore.etcd.protocol.messages import leasepb, mvcc
from metastore.offline.contents import Progress, ReadingFiles
from metastore.offline.etcd import buckets
from metastore.offline.etcd.auth import write_auth
from metastore.offline.etcd.bolt import BoltWriter, new_snapshot_file

_PROGRESS_CHANGES = 1000  # the number of changes between two progress reports
type _Row = tuple[int, KeyValue]


class Exported(NamedTuple):
    revision: int
    compacted_revision: int
    change_count: int
    size_bytes: int


def export_snapshot(backup: Path, target: Target, progress: Progress) -> Exported:
    """Reads the whole backup and writes the snapshot `target`, which gets its name when it is
    complete.

    The directory of `target` temporarily needs additional space for a copy of the backup. Raises
    StorageDamaged or OSError.
    """
    with (
        SnapshotReader(backup, ReadingFiles(progress)) as reader,
        ExternalSorter(target.parent) as sorter,
    ):
        for record in reader.versions():
            sorter.add((record[3], record), len(record[RECORD_KEY]) + len(record[VALUE]))
        total = reader.footer.version_count
        with new_snapshot_file(target) as file:
            writer = BoltWriter(file)
            writer.bucket(buckets.KEY, _changes(sorter.sorted(), reader.order(), total, progress))
            _write_meta_rows(writer, reader.meta_rows())
            writer.bucket(buckets.META, _meta(reader.header))
            for name in buckets.EMPTY:
                writer.bucket(name, ())
            writer.finish()
        header = reader.header
    size_bytes = target.stat().st_size
    return Exported(header.revision, header.compacted_revision, total, size_bytes)


def _changes(
    rows: Iterable[_Row], order: Iterator[Order], total: int, progress: Progress
) -> Iterator[tuple[bytes, bytes]]:
    """Yields the changes by ascending revision, and within a revision in the order in which they
    were made. `rows` and `order` are both ascending, so each of them is read only once."""
    count = 0
    key_order: Order | None = next(order, None)
    for revision, group in groupby(rows, key=itemgetter(0)):
        records = [record for _, record in group]
        while key_order is not None and key_order[0] < revision:
            key_order = next(order, None)
        if len(records) > 1 and key_order is not None and key_order[0] == revision:
            positions = {key: position for position, key in enumerate(key_order[1])}
            records.sort(key=lambda record: positions.get(record[RECORD_KEY], len(positions)))
        for position, record in enumerate(records):
            yield _change(revision, position, record)
            if count % _PROGRESS_CHANGES == 0:
                progress("writing", count, total)
            count += 1
    for _ in order:  # exhaust `order`, because SnapshotReader must read each section to its end
        pass


def _change(revision: int, position: int, record: KeyValue) -> tuple[bytes, bytes]:
    """Returns the name and the value of a change in etcd's bucket. For a deletion, etcd stores only
    the key."""
    key, value, create, mod, version, lease = record
    if is_tombstone(record):
        name = buckets.encode_revision(revision, position, is_deletion=True)
        return name, mvcc.KeyValue(key=key).SerializeToString()
    stored = mvcc.KeyValue(
        key=key, value=value, create_revision=create, mod_revision=mod, version=version, lease=lease
    )
    return buckets.encode_revision(revision, position), stored.SerializeToString()


def _meta(header: SnapshotHeader) -> Iterator[tuple[bytes, bytes]]:
    values = {
        buckets.CONSISTENT_INDEX: buckets.U64.pack(header.meta.index),
        buckets.TERM: buckets.U64.pack(header.meta.term),
    }
    if header.compacted_revision:
        compacted = buckets.encode_revision(header.compacted_revision, 0)
        values |= {buckets.SCHEDULED_COMPACT: compacted, buckets.FINISHED_COMPACT: compacted}
    yield from sorted(values.items())


def _write_meta_rows(writer: BoltWriter, meta_rows: Iterable[MetaRow]) -> None:
    # Leave out the sessions, because etcd has none.
    kept = (row for row in meta_rows if not row[0].startswith((SESSION_ROW, REPLY_ROW)))
    state = State(MemoryRecords(), kept)
    writer.bucket(buckets.LEASE, _leases(state))
    write_auth(writer, state.auth)


def _leases(state: State) -> Iterator[tuple[bytes, bytes]]:
    leases = state.leases
    for name, lease in sorted((buckets.LEASE_ID.pack(lease), lease) for lease in leases.ids()):
        found = leases.get(lease)
        if found is not None:
            stored = leasepb.Lease(ID=lease, TTL=found.ttl_s, RemainingTTL=found.remaining_s)
            yield name, stored.SerializeToString()

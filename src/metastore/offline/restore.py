"""Restores a backup or an etcd snapshot to the data directory of one member of a new cluster.

Every member is restored from the same file and gets the same state. The result is a new bootstrap
of the cluster, which refuses the old nodes. Its first leader starts a new timeline
(engines/timeline.py). recover.py takes the same steps, with a surviving disk as the source.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from metastore.base import clock
from metastore.base.trusted_paths import open_to_read
from metastore.engines.contract import SnapshotMeta, StorageDamaged
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.disk.files import Files
from metastore.engines.memory.records import MemoryRecords
from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.engines.meta_rows import MetaRow
from metastore.engines.records import KEY, VALUE, KeyValue
from metastore.engines.rocksdb.store import RocksStore
from metastore.engines.sessions import REPLY_ROW, SESSION_ROW
from metastore.engines.snapshots.snapshot_format import (
    SnapshotHeader,
    SnapshotReader,
    write_snapshot,
)
from metastore.engines.snapshots.verification import verify
from metastore.engines.state import State
from metastore.engines.store import Store
from metastore.engines.timeline import Timeline
from metastore.node.member_record import MemberRecord, Membership, first_membership, membership_of
from metastore.node.membership.address_book import to_record
from metastore.node.raft.model import NO_NODE
from metastore.node.settings.values import NODE_ID_MAX, number_from, parse_member, split_list
from metastore.node.storage.identity import DataDirectory, Identity, new_data_directory
from metastore.offline.contents import Progress, ReadingFiles
from metastore.offline.directory import LOG_FOLDERS, check_protobuf
from metastore.offline.etcd.bolt import check_hash, is_etcd_snapshot
from metastore.transport.protocol.member_ops import Role
from metastore.transport.protocol.rules import TIME_US_MAX
from metastore.transport.snapshots.partial_file import digest_of

START_MAX = 1 << 62
# Temporary files in the data directory, until the store has installed their contents.
_RESTORED = "restored.state"
_IMPORTED = "adopted.state"


class RestoreRefused(Exception):
    """Raised if the request does not describe a valid member of a cluster. Nothing was restored."""


class TimelineStart(NamedTuple):
    """Describes the start of a new timeline. `meta` contains its first index, term and member
    list."""

    meta: SnapshotMeta
    bump_revision: int = 0
    keeps_revision: bool = False


class Restored(NamedTuple):
    meta: SnapshotMeta
    revision: int
    compacted_revision: int
    key_count: int
    largest_bytes: int  # the size of the largest current key-value pair
    has_tokens: bool
    # The number of keys restored without a lease, because the etcd snapshot lacks their lease.
    keys_without_lease: int = 0


def new_identity(
    cluster_id: int, node_id: int, engine: str, *, has_secret: bool = False
) -> Identity:
    """Returns the identity of a node that has not started yet, but already has a log."""
    return Identity(cluster_id, node_id, engine, has_log=True, has_secret=has_secret)


def initial_members_in(value: str | Sequence[str]) -> list[MemberRecord]:
    """Returns the members of the new cluster. `value` is the setting `members`, in which a member
    can also be only a node id. Raises ValueError."""
    return [
        MemberRecord(number_from(1, NODE_ID_MAX)(text), Role.VOTER.value)
        if text.isdecimal()
        else to_record(parse_member(text, position))
        for position, text in enumerate(split_list(value), 1)
    ]


def restore(
    backup: Path,
    data_dir: Path,
    identity: Identity,
    members: Sequence[MemberRecord],
    progress: Progress,
    *,
    bump_revision: int = 0,
    skip_hash_check: bool = False,
) -> Restored:
    """Fills a new data directory for the node in `identity`.

    The revision jumps at the first start, by at least `bump_revision`. With 0, an etcd snapshot
    keeps its revision and its old versions, as in etcd's own restore.

    Raises RestoreRefused, StorageDamaged if the backup is damaged or incomplete, StorageFailed,
    EngineMissing, ProtobufMissing, OSError, and what new_data_directory raises. After an error the
    directory is as it was before."""
    _check_listed(identity.node_id, members)
    if not is_etcd_snapshot(backup):
        start = _new_start(check_backup(backup, progress), backup, members, bump_revision)
        with new_data_directory(data_dir, identity) as directory:
            return _fill(directory, backup, start, progress)
    check_protobuf()
    from metastore.offline.etcd.importing import import_snapshot

    if not skip_hash_check:
        check_hash(backup, progress)
    with new_data_directory(data_dir, identity) as directory:
        imported_file = data_dir / _IMPORTED
        imported = import_snapshot(backup, imported_file, progress)
        check_header(imported.header, backup)
        start = _new_start(imported.header, backup, members, bump_revision)
        start = start._replace(keeps_revision=not bump_revision)
        filled = _fill(directory, imported_file, start, progress)
        imported_file.unlink()
        return filled._replace(keys_without_lease=imported.keys_without_lease)


def _fill(
    directory: DataDirectory, backup: Path, start: TimelineStart, progress: Progress
) -> Restored:
    restored = directory.path / _RESTORED
    with SnapshotReader(backup, ReadingFiles(progress)) as reader:
        largest_bytes = write_new_timeline(reader, restored, Files(), start)
    with opened_engine(directory.path, directory.identity) as (store, log):
        install_state(store, log, start.meta, restored)
        if store.has_tokens:  # only a cluster with a secret has tokens
            directory.identity = replace(directory.identity, has_secret=True)
        return Restored(
            start.meta,
            store.revision,
            store.compacted_revision,
            store.key_count,
            largest_bytes,
            store.has_tokens,
        )


def _check_listed(node_id: int, members: Sequence[MemberRecord]) -> None:
    """Raises RestoreRefused if `members` does not contain this id."""
    if any(member.node_id == node_id for member in members):
        return
    listed = ", ".join(str(member.node_id) for member in members)
    raise RestoreRefused(f"node {node_id} is not one of the members ({listed})")


def _removed(old_membership: Membership, members: Sequence[MemberRecord]) -> tuple[int, ...]:
    """Returns the nodes that were removed from the old cluster. The same nodes are removed from the
    new cluster. Otherwise a removed node whose disk still exists could return because of the
    restore. Raises RestoreRefused if `members` contains one of them."""
    for member in members:
        if member.node_id in (*old_membership.removed, *old_membership.leaving):
            usable = {one.node_id for one in old_membership.members} - {*old_membership.leaving}
            raise RestoreRefused(
                f"node {member.node_id} was removed from the backed-up cluster, and its disk may "
                "still exist; use the ID of a remaining member instead: "
                + ", ".join(map(str, sorted(usable)))
            )
    return tuple(sorted({*old_membership.removed, *old_membership.leaving}))


def _new_start(
    old: SnapshotHeader, backup: Path, members: Sequence[MemberRecord], bump_revision: int
) -> TimelineStart:
    """Raises RestoreRefused if the members or numbers are not valid."""
    if bump_revision and old.revision + bump_revision > TIME_US_MAX:
        raise RestoreRefused(f"revision {old.revision} + {bump_revision} does not fit in 53 bits")
    if old.revision < clock.real_time() * 1_000_000 < old.revision + bump_revision:
        raise RestoreRefused(
            f"revision {old.revision} + {bump_revision} is ahead of the clock, so a later restore "
            "could repeat revisions; use --bump-revision 1, which jumps to the current time. "
            "All members need the same value, so also repeat the restores that have succeeded"
        )
    # All members must be restored from the same file. Otherwise their states would differ
    # unnoticed, so the digest of the file becomes part of the identity of the new cluster.
    with open_to_read(backup) as file:
        source = b"%d/%s" % (bump_revision, digest_of(file, lambda: False)[1])
    return TimelineStart(restored_meta(old.meta, members, source), bump_revision)


def restored_meta(
    old: SnapshotMeta, members: Sequence[MemberRecord], source: bytes
) -> SnapshotMeta:
    """Returns the start of the log after a backup, which `source` identifies. Raises
    RestoreRefused."""
    index, removed = old.index + 1, _removed(membership_of(old), members)
    membership = replace(first_membership(members, index, source), removed=removed)
    return SnapshotMeta(index, old.term + 1, membership.encode())


def write_new_timeline(
    reader: SnapshotReader, target: Path, files: Files, start: TimelineStart
) -> int:
    """Copies a snapshot as a stream, and makes it the first state of a new timeline. Returns the
    size in bytes of the largest existing key with its value."""
    old = reader.header
    revision = old.revision + start.bump_revision
    compacted_revision = old.compacted_revision if start.keeps_revision else revision
    header = SnapshotHeader(start.meta, revision, compacted_revision)
    order = (entry for entry in reader.order() if entry[0] >= compacted_revision)
    # A snapshot of etcd has no origin.
    origin = membership_of(old.meta).bootstrap.origin or membership_of(start.meta).bootstrap.origin
    meta_rows = _restored_rows(reader.meta_rows(), header, origin, start.keeps_revision)
    largest_bytes = 0

    def measured_versions() -> Iterator[KeyValue]:
        nonlocal largest_bytes
        for key, versions in groupby(reader.versions(), itemgetter(KEY)):
            for version in versions:
                yield version
            largest_bytes = max(largest_bytes, len(key) + len(version[VALUE]))

    write_snapshot(target, files, header, measured_versions(), order, meta_rows)
    return largest_bytes


def _restored_rows(
    meta_rows: Iterable[MetaRow], header: SnapshotHeader, origin: int, keeps_revision: bool
) -> Iterator[MetaRow]:
    """Removes all sessions, because the writes of their clients belong to the old timeline. Resets
    each lease to its full time to live."""
    kept = (row for row in meta_rows if not row[0].startswith((SESSION_ROW, REPLY_ROW)))
    state = State(MemoryRecords(), kept)
    state.keys.revision = header.revision
    state.keys.compacted_revision = header.compacted_revision
    lineage, began_us = state.timeline.lineage or origin, state.timeline.began_us
    state.timeline = Timeline(lineage, began_us, is_pending=True, keeps_revision=keeps_revision)
    for lease in state.leases.ids():
        if (details := state.leases.get(lease)) is not None:
            details.remaining_s, details.stamp = 0, None
    for alarm in state.alarms.active:
        state.alarms.change(alarm, False)  # the new leader raises the alarm again if necessary
    for node_id, _ in state.alarms.quarantined:
        state.alarms.unquarantine(node_id)  # the quarantine applied to the old cluster's replica
    yield from state.meta_rows()


@contextmanager
def opened_engine(data_dir: Path, identity: Identity) -> Iterator[tuple[Store, DurableLog]]:
    """Opens the engine in a data directory that the caller has locked. Raises StorageDamaged,
    StorageFailed or EngineMissing."""
    folder = data_dir / LOG_FOLDERS[identity.engine]
    if identity.engine == "rocksdb":
        with closing(RocksStore(folder, node_id=identity.node_id)) as database:
            yield database, database.raft_log
    else:
        store = MemoryStore(data_dir / "snapshots", node_id=identity.node_id)
        with closing(store), closing(WriteAheadLog(folder)) as log:
            yield store, log


def install_state(store: Store, log: DurableLog, meta: SnapshotMeta, file: Path) -> None:
    """Replaces the state and the log with a snapshot file, as if it came from a leader."""
    log.recover()
    # Two states may not fit in memory. Avoiding that costs a second pass over the file.
    store.prepare_snapshot(meta, file, has_room=not store.size_bytes)
    store.install_snapshot(meta, file)  # from here on the directory has the new state
    log.append((), (meta.term, NO_NODE, meta.index), meta)
    log.sync()


def check_backup(path: Path, progress: Progress) -> SnapshotHeader:
    """Reads a whole backup and returns its header. Raises OSError, and StorageDamaged unless this
    release can restore the backup."""
    header = verify(path, ReadingFiles(progress))
    check_header(header, path)
    return header


def check_header(header: SnapshotHeader, path: Path) -> None:
    """Raises StorageDamaged unless a new cluster can start from the file with this header."""
    membership_of(header.meta, path)
    numbers = (header.meta.index, header.meta.term, header.revision, header.compacted_revision)
    if not all(0 <= number <= START_MAX for number in numbers):
        raise StorageDamaged(
            f"{path}: the log index, the term or a revision is negative or too close to the 64-bit "
            "limit"
        )

"""Checks a data directory: its identity, log, snapshots and state, and that they fit together.

The command formats the findings for display. The module reads everything once and changes nothing.
If one part cannot be read, the other parts are still checked.
"""

from collections.abc import Callable, Iterator
from enum import Enum
from pathlib import Path
from typing import NamedTuple, cast

from metastore.engines.contract import (
    EntryUnreadable,
    FromLaterRelease,
    RecoveredLog,
    SnapshotMeta,
    StorageDamaged,
)
from metastore.engines.disk.durable_log import DurableLog
from metastore.engines.records import KEY, LEASE, MOD, KeyValue, is_tombstone, mark_newest
from metastore.engines.snapshots.digests import hash_versions
from metastore.engines.state import State, decode_entry
from metastore.engines.store import Store
from metastore.node.member_record import MemberRecord, Membership, decode_change, membership_of
from metastore.node.raft.model import EntryType
from metastore.node.storage.identity import DataDirectoryForeign, Identity
from metastore.node.storage.recovery import recover
from metastore.offline.contents import (
    Contents,
    KeptSnapshot,
    Progress,
    StoredState,
)
from metastore.offline.directory import (
    DATA_ERRORS,
    check_protobuf,
    error_message,
    identity_of,
    is_damage,
    locked,
    log_of,
    open_contents,
)
from metastore.offline.etcd.bolt import check_hash, is_etcd_snapshot
from metastore.offline.restore import check_backup, check_header


class Integrity(Enum):
    """The result of a check, from best to worst."""

    OK = "ok"
    WARNING = "warning"  # the node can start, but the operator should investigate
    UNREADABLE = "unreadable"  # the part could not be read, so its state is unknown
    NEWER = "newer"  # a later release wrote the part, and only such a release can verify it
    DAMAGED = "damaged"


class CheckedPart(NamedTuple):
    verdict: Integrity
    part: str  # "identity", "log", ...
    message: str  # describes the result, with the location of a problem if it is known


def verify_directory(
    path: Path,
    progress: Progress,
    *,
    cluster_id: int | None = None,
    node_id: int | None = None,
    is_quick: bool = False,
) -> Iterator[CheckedPart]:
    """Yields the findings for a data directory. `cluster_id` and `node_id` are the expected ids, or
    None to accept any id. With `is_quick`, only the identity and the log are checked, and not the
    snapshots and the state, which can be much larger.

    Raises DataDirectoryLocked, DataDirectoryUnusable, EngineMissing or OSError if nothing could be
    verified."""
    with locked(path):
        try:
            identity = identity_of(path)
        except (DataDirectoryForeign, FromLaterRelease) as error:
            yield _failure("identity", error)
            return
        yield from _check_identity(identity, cluster_id, node_id)
        if not identity.has_log and not log_of(path, identity).exists():
            yield CheckedPart(Integrity.OK, "log", "nothing has been written yet")
            return
        try:
            with open_contents(path, identity.engine, progress) as contents:
                if is_quick:
                    yield from _check_log(contents.log())
                else:
                    yield from _check_contents(contents, identity, progress)
        except DATA_ERRORS as error:
            yield _failure("database", error)


def verify_file(path: Path, progress: Progress) -> Iterator[CheckedPart]:
    """Checks one file: a snapshot, a backup or an etcd snapshot. The checks are the same as in a
    restore. Raises ProtobufMissing."""
    try:
        if is_etcd_snapshot(path):
            check_protobuf()
            from metastore.offline.etcd.importing import check_snapshot

            check_hash(path, progress)
            origin, header = "from etcd, ", check_snapshot(path, progress)
            check_header(header, path)
        else:
            origin, header = "", check_backup(path, progress)
    except DATA_ERRORS as error:
        yield _failure("snapshot", error)
        return
    yield CheckedPart(
        Integrity.OK,
        "snapshot",
        f"{path.name}: {origin}index {header.meta.index}, term {header.meta.term}, "
        f"revision {header.revision}, compacted {header.compacted_revision}",
    )


def _check_identity(
    identity: Identity, cluster_id: int | None, node_id: int | None
) -> Iterator[CheckedPart]:
    for name, value, expected in (
        ("cluster_id", identity.cluster_id, cluster_id),
        ("node_id", identity.node_id, node_id),
    ):
        if expected is not None and expected != value:
            yield CheckedPart(
                Integrity.DAMAGED, "identity", f"belongs to {name} {value}, not {expected}"
            )
    yield CheckedPart(
        Integrity.OK,
        "identity",
        f"node {identity.node_id} of cluster {identity.cluster_id}, engine {identity.engine}, "
        f"incarnation {identity.incarnation}",
    )


def _check_contents(
    contents: Contents, identity: Identity, progress: Progress
) -> Iterator[CheckedPart]:
    log = None
    try:
        log = contents.log()
        yield from _check_log(log)
    except DATA_ERRORS as error:
        log = None
        yield _failure("log", error)
    saved = SnapshotMeta()
    for snapshot in contents.snapshots():
        finding, meta = _check_snapshot(snapshot)
        yield finding
        saved = max(saved, meta, key=lambda candidate: candidate.index)
    state = None
    try:
        state = contents.stored()
        yield CheckedPart(Integrity.OK, "state", check_state(state, progress))
    except DATA_ERRORS as error:
        yield _failure("state", error)
    if log is not None and state is not None:
        yield from _check_consistency(log, state, saved, identity)


def _check_log(log: RecoveredLog) -> Iterator[CheckedPart]:
    for warning in log.warnings:
        # _check_consistency reports a wrong commit index in more detail.
        if not warning.startswith("commit index"):
            yield CheckedPart(
                Integrity.WARNING,
                "log",
                warning.replace("truncated a", "the next start will truncate a"),
            )
    for entry in log.entries:
        if entry.type not in tuple(EntryType):
            raise EntryUnreadable(entry, f"unknown type {entry.type}")
        (decode_entry if entry.type == EntryType.NORMAL else decode_change)(entry)
    term, voted_for, commit = log.hard_state
    entries = f"{len(log.entries)} entries" + (
        f" ({log.entries[0].index} to {log.entries[-1].index})" if log.entries else ""
    )
    yield CheckedPart(
        Integrity.OK,
        "log",
        f"{entries} after snapshot {log.snapshot.index}; term {term}, voted for {voted_for}, "
        f"committed {commit}",
    )


def _check_snapshot(snapshot: KeptSnapshot) -> tuple[CheckedPart, SnapshotMeta]:
    try:
        header = snapshot.check()
        membership_of(header.meta, snapshot.path)
    except DATA_ERRORS as error:
        return _failure("snapshot", error), SnapshotMeta()
    message = f"{snapshot.path.name}: index {header.meta.index}, revision {header.revision}"
    return CheckedPart(Integrity.OK, "snapshot", message), header.meta


def _check_consistency(
    log: RecoveredLog, state: StoredState, saved: SnapshotMeta, identity: Identity
) -> Iterator[CheckedPart]:
    """Checks log and state together, with the same code as the start of a node."""
    is_empty = not log.snapshot.index and not log.entries and not state.applied.index
    # The log of an initial member is never empty after its first start. A joining node gets its log
    # from the leader.
    if is_empty and (identity.joined or not identity.has_log):
        yield CheckedPart(Integrity.OK, "consistency", "nothing has been written yet")
        return
    initial_members: tuple[MemberRecord, ...] | None = None if identity.joined else ()
    store = _StoreStandIn(state.applied, saved if saved.index else None)
    try:
        result = recover(
            cast(DurableLog, _LogStandIn(log)),
            cast(Store, store),
            initial_members,
            has_log=identity.has_log,
        )
    except StorageDamaged as error:
        yield _failure("consistency", error)
        return
    committed, last_index = result.durable_commit_index, result.in_memory_log.last_index()
    if committed > last_index:
        message = f"entries {last_index + 1} to {committed} were committed and are missing"
        yield CheckedPart(Integrity.DAMAGED, "log", message)
    yield from _check_members(result.membership, identity.node_id)
    message = f"log and state are consistent: state at {result.last_applied}, log to {last_index}"
    yield CheckedPart(Integrity.OK, "consistency", message)


def _check_members(membership: Membership, node_id: int) -> Iterator[CheckedPart]:
    if node_id in membership.removed:
        message = f"node {node_id} was removed from the cluster"
        yield CheckedPart(Integrity.WARNING, "members", message)
    elif node_id not in membership.active_ids:
        message = f"node {node_id} is not a member of the configuration in its log"
        yield CheckedPart(Integrity.WARNING, "members", message)
    members = (
        f"{member.node_id} ({member.role}, {membership.state_of(member)})"
        for member in membership.members
    )
    message = f"as of index {membership.index}: {', '.join(members) or 'none known'}"
    yield CheckedPart(Integrity.OK, "members", message)


def _failure(part: str, error: BaseException) -> CheckedPart:
    if isinstance(error, FromLaterRelease):
        return CheckedPart(Integrity.NEWER, part, str(error))
    verdict = Integrity.DAMAGED if is_damage(error) else Integrity.UNREADABLE
    return CheckedPart(verdict, part, error_message(error))


class _LogStandIn:
    """Replaces the log during recovery: returns the log that was read, and writes nothing."""

    def __init__(self, log: RecoveredLog) -> None:
        self.recover: Callable[[], RecoveredLog] = lambda: log

    def append(self, *_: object) -> None:
        pass

    def remove_obsolete(self) -> None:
        pass

    def sync(self) -> None:
        pass


class _StoreStandIn:
    """Replaces the store during recovery: reports only how far the state has been applied."""

    def __init__(self, applied: SnapshotMeta, saved: SnapshotMeta | None) -> None:
        self.applied = applied
        self._saved = saved

    @property
    def last_applied(self) -> int:
        return self.applied.index

    def latest_snapshot(self) -> SnapshotMeta | None:
        return self._saved

    def skip(self, index: int, term: int, configuration: bytes) -> None:
        self.applied = SnapshotMeta(index, term, configuration)


# The state: the order of versions, the counts, and the keys of leases

_PROGRESS_KEYS = 1000  # number of keys between two progress reports


def check_state(stored: StoredState, progress: Progress) -> str:
    """Returns a message that describes the state. The message contains a hash, which is equal on
    all nodes with the same state. Raises StorageDamaged with the key and the revision if the state
    is not consistent."""
    state = stored.state
    keys = state.keys
    if keys.compacted_revision > keys.revision:
        raise StorageDamaged(f"compacted at {keys.compacted_revision}, newest is {keys.revision}")
    walk = _Walk(state, progress)
    state_hash = hash_versions(walk.versions(), keys.compacted_revision, keys.revision)
    walk.check_counts()
    return (
        f"as of index {stored.applied.index}: revision {keys.revision}, compacted "
        f"{keys.compacted_revision}, {walk.live_count} keys, {len(state.leases)} leases, "
        f"{len(state.sessions)} sessions, hash {state_hash:08x}"
    )


class _Walk:
    def __init__(self, state: State, progress: Progress) -> None:
        self._state = state
        self._progress = progress
        self.live_count = 0
        self._leased_count = 0
        self._change_count = 0  # the number of key versions newer than the compacted revision

    def versions(self) -> Iterator[KeyValue]:
        """Yields all versions and checks each of them."""
        keys = self._state.keys
        last_key: bytes | None = None
        last_revision = count = 0
        for record, is_newest in mark_newest(keys.records.versions()):
            key, revision = record[KEY], record[MOD]
            if key != last_key:
                if last_key is not None and key < last_key:
                    raise StorageDamaged(
                        f"keys are out of order: the key {key!r} comes after {last_key!r}"
                    )
                last_key, last_revision = key, 0
                if count % _PROGRESS_KEYS == 0:
                    self._progress("keys", count, len(keys.records))
                count += 1
            if not last_revision < revision <= keys.revision:
                raise StorageDamaged(
                    f"the key {key!r} has a version of revision {revision} after {last_revision}; "
                    f"the newest revision is {keys.revision}"
                )
            last_revision = revision
            self._change_count += revision > keys.compacted_revision
            if is_newest and not is_tombstone(record):
                self._check_live(record)
            yield record

    def check_counts(self) -> None:
        keys = self._state.keys
        expected = len(keys.records)
        if self.live_count != expected:
            raise StorageDamaged(f"expected {expected} keys, found {self.live_count}")
        leases = self._state.leases
        attached = sum(len(leases.keys_of(lease)) for lease in leases.ids())
        if attached != self._leased_count:
            raise StorageDamaged(
                f"the lease table has {attached} keys, but {self._leased_count} keys have a lease"
            )
        changes = sum(1 for _ in keys.records.changes(keys.compacted_revision + 1, keys.revision))
        if changes != self._change_count:
            raise StorageDamaged(
                f"the history has {changes} changes after revision {keys.compacted_revision}, but "
                f"the keys have {self._change_count} versions"
            )

    def _check_live(self, record: KeyValue) -> None:
        self.live_count += 1
        if record[LEASE]:
            if not self._state.leases.is_attached(record[LEASE], record[KEY]):
                raise StorageDamaged(
                    f"the key {record[KEY]!r} refers to lease {record[LEASE]:x}, which does not "
                    "list it"
                )
            self._leased_count += 1

"""Lists the contents of a data directory piece by piece, as plain values for JSON or for display.

Every piece has a kind and fields. The descriptions of entries come from formatting.py. The module
only reads, and stops at the first piece that cannot be read.
"""

from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from metastore.engines.contract import LogRecord, RecoveredLog, SnapshotMeta
from metastore.engines.records import KeyValue
from metastore.engines.sessions import SESSION_FACT
from metastore.engines.state import State
from metastore.node.offline.contents.data_directory import Contents, Held
from metastore.node.offline.contents.opening import open_contents
from metastore.node.offline.contents.read_only_files import Progress
from metastore.node.offline.directory import held as held_directory
from metastore.node.offline.directory import identity_of
from metastore.node.offline.formatting import requests_of, shown, type_of
from metastore.node.offline.members import membership_after, membership_of, shown_members
from metastore.node.raft.model import EntryType


class Piece(NamedTuple):
    kind: str  # "identity", "hard_state", "snapshot", "entry", "member", "scalars", "lease", ...
    fields: dict[str, Any]


class Wanted(NamedTuple):
    """Selects what to list in addition to the fixed pieces. Entries from `first_index` to
    `last_index` are listed, both included. A `last_index` of 0 means the end of the log. `keys`
    adds all live keys."""

    first_index: int = 0
    last_index: int = 0
    keys: bool = False


def inspect_directory(path: Path, wanted: Wanted, progress: Progress) -> Iterator[Piece]:
    """Yields the pieces of the data directory at `path`. Raises DataDirectoryLocked,
    DataDirectoryUnusable, DataDirectoryForeign, EngineMissing, StorageDamaged, StorageFailed or
    OSError."""
    with held_directory(path):
        identity = identity_of(path)
        yield Piece("identity", asdict(identity))
        with open_contents(path, identity.engine, progress) as contents:
            log = contents.log()
            yield from _log_pieces(contents, log, wanted)
            yield from _state_pieces(_apply_committed(contents.stored(), log), wanted)


def _log_pieces(contents: Contents, log: RecoveredLog, wanted: Wanted) -> Iterator[Piece]:
    term, voted_for, commit = log.hard_state
    yield Piece("hard_state", {"term": term, "voted_for": voted_for, "commit_index": commit})
    yield Piece("log_base", _meta(log.snapshot))
    for warning in log.warnings:
        yield Piece("warning", {"what": warning})
    for snapshot in contents.snapshots():
        header = snapshot.check()
        revisions = {"revision": header.revision, "compacted_revision": header.compacted_revision}
        yield Piece("snapshot", {"file": snapshot.path.name, **_meta(header.meta), **revisions})
    for entry in log.entries:
        if wanted.first_index <= entry.index and not 0 < wanted.last_index < entry.index:
            yield Piece("entry", _entry(entry, commit))


def _entry(entry: LogRecord, commit: int) -> dict[str, Any]:
    return {
        "index": entry.index,
        "term": entry.term,
        "type": type_of(entry),
        "bytes": len(entry.data),
        "is_committed": entry.index <= commit,
        "requests": requests_of(entry),
    }


def _meta(meta: SnapshotMeta) -> dict[str, Any]:
    fields: dict[str, Any] = {"index": meta.index, "term": meta.term}
    if meta.configuration:
        membership = membership_of(meta, f"the record of the members at index {meta.index}")
        parts = asdict(membership.configuration)
        fields |= {name: value for name, value in parts.items() if value}
    return fields


def _apply_committed(stored: Held, log: RecoveredLog) -> Held:
    """Applies the committed entries that follow the stored state. This happens in memory only."""
    applied, state = stored
    if not applied.index:  # a store does not save the initial members, because the log has them
        applied = log.snapshot
    membership = membership_of(applied, "the state")
    for entry in log.entries:
        if applied.index < entry.index <= log.hard_state[2]:
            if entry.type == EntryType.NORMAL:
                state.apply(entry)
            else:
                membership = membership_after(membership, entry)
            applied = SnapshotMeta(entry.index, entry.term, membership.encode())
    return Held(applied, state)


def _state_pieces(stored: Held, wanted: Wanted) -> Iterator[Piece]:
    applied, state = stored
    yield from _member_pieces(applied)
    keys = state.keys
    yield Piece(
        "scalars",
        {
            "as_of_index": applied.index,
            "revision": keys.revision,
            "compacted_revision": keys.compacted_revision,
            "size_bytes": keys.size_bytes,
            "keys": len(keys.records),
            "alarms": list(state.alarms.as_tuple()),
            "fenced": [list(replica) for replica in state.alarms.fenced()],
        },
    )
    for token in sorted(state.auth.tokens.values()):
        yield Piece("token", token._asdict())
    yield from _lease_pieces(state)
    for name, _ in state.sessions.facts():
        session = int.from_bytes(name[len(SESSION_FACT) :], "big", signed=True)
        yield Piece("session", {"session": f"{session:x}"})
    if wanted.keys:
        for record in _live_keys(state):
            yield Piece("key", _key(record))


def _member_pieces(applied: SnapshotMeta) -> Iterator[Piece]:
    membership = membership_of(applied, "the state")
    for fields in shown_members(membership):
        yield Piece("member", fields)
    if membership.removed:
        yield Piece("removed", {"node_ids": list(membership.removed)})


def _lease_pieces(state: State) -> Iterator[Piece]:
    for lease in state.leases.ids():
        details = state.leases.get(lease)
        if details is not None:
            fields = {
                "lease": f"{lease:x}",
                "ttl_s": details.ttl_s,
                "remaining_s": details.to_live_s,
                "renewed_at": details.renewed_at,
                "keys": [shown(key) for key in sorted(details.keys)],
            }
            yield Piece("lease", fields | ({"user": details.owner} if details.owner else {}))


_PAGE_KEYS = 1000


def _live_keys(state: State) -> Iterator[KeyValue]:
    """Reads the keys in pages, because the store can be larger than the memory."""
    start = b""
    while page := state.keys.records.select(start, None, _PAGE_KEYS):
        yield from page
        start = page[-1][0] + b"\0"


def _key(record: KeyValue) -> dict[str, Any]:
    key, value, create, mod, version, lease = record
    fields: dict[str, Any] = {"key": shown(key), "value": shown(value)}
    fields |= {"create_revision": create, "mod_revision": mod, "version": version}
    return fields | ({"lease": f"{lease:x}"} if lease else {})

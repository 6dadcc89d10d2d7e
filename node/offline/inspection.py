"""Lists the contents of a data directory piece by piece, as plain values for JSON or for display.

Every piece has a kind and fields. The listing stops at the first piece that cannot be read.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import asdict

from metastore.engines.contract import LogRecord, RecoveredLog, SnapshotMeta
from metastore.engines.records import KeyValue
from metastore.engines.sessions import SESSION_ROW
from metastore.engines.state import State
from metastore.node.member_record import (
    RecordDamaged,
    decode_edits,
    membership_after,
    membership_of,
)
from metastore.node.offline.contents import Contents, Progress, StoredState
from metastore.node.offline.directory import held, identity_of, open_contents
from metastore.node.raft.model import ChangeType, ConfigurationChange, EntryType
from metastore.transport.protocol.auth_ops import AuthAction, Need, Permission
from metastore.transport.protocol.schema import (
    Alarm,
    CompareResult,
    CompareTarget,
    Flag,
    Op,
    decode_batch,
    decode_internal_or_none,
    decode_request,
)


class Listed(NamedTuple):
    kind: str  # "identity", "hard_state", "snapshot", "entry", "member", "scalars", "lease", ...
    fields: dict[str, Any]


class Selection(NamedTuple):
    """Selects what to list in addition to the fixed pieces. Entries from `first_index` to
    `last_index` are listed, both included. A `last_index` of 0 means the end of the log. `keys`
    adds all live keys."""

    first_index: int = 0
    last_index: int = 0
    keys: bool = False


def inspect_directory(path: Path, selection: Selection, progress: Progress) -> Iterator[Listed]:
    """Yields the pieces of the data directory at `path`. Raises DataDirectoryLocked,
    DataDirectoryUnusable, DataDirectoryForeign, EngineMissing, StorageDamaged, StorageFailed or
    OSError."""
    with held(path):
        identity = identity_of(path)
        yield Listed("identity", asdict(identity))
        with open_contents(path, identity.engine, progress) as contents:
            log = contents.log()
            yield from _log_pieces(contents, log, selection)
            yield from _state_pieces(_apply_committed(contents.stored(), log), selection)


def _log_pieces(contents: Contents, log: RecoveredLog, selection: Selection) -> Iterator[Listed]:
    term, voted_for, commit = log.hard_state
    yield Listed("hard_state", {"term": term, "voted_for": voted_for, "commit_index": commit})
    yield Listed("log_base", _meta(log.snapshot))
    for warning in log.warnings:
        yield Listed("warning", {"what": warning})
    for snapshot in contents.snapshots():
        header = snapshot.check()
        revisions = {"revision": header.revision, "compacted_revision": header.compacted_revision}
        yield Listed("snapshot", {"file": snapshot.path.name, **_meta(header.meta), **revisions})
    for entry in log.entries:
        if selection.first_index <= entry.index and not 0 < selection.last_index < entry.index:
            yield Listed("entry", _entry(entry, commit))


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
        membership = membership_of(meta)
        parts = asdict(membership.configuration)
        fields |= {name: value for name, value in parts.items() if value}
    return fields


def _apply_committed(stored: StoredState, log: RecoveredLog) -> StoredState:
    """Applies the committed entries that follow the stored state. This happens in memory only."""
    applied, state = stored
    if not applied.index:  # a store does not save the initial members, because the log has them
        applied = log.snapshot
    membership = membership_of(applied)
    for entry in log.entries:
        if applied.index < entry.index <= log.hard_state[2]:
            if entry.type == EntryType.NORMAL:
                state.apply(entry)
            else:
                membership = membership_after(membership, entry)
            applied = SnapshotMeta(entry.index, entry.term, membership.encode())
    return StoredState(applied, state)


def _state_pieces(stored: StoredState, selection: Selection) -> Iterator[Listed]:
    applied, state = stored
    yield from _member_pieces(applied)
    keys = state.keys
    yield Listed(
        "scalars",
        {
            "as_of_index": applied.index,
            "revision": keys.revision,
            "compacted_revision": keys.compacted_revision,
            "size_bytes": keys.size_bytes,
            "keys": len(keys.records),
            "alarms": list(state.alarms.active),
            "quarantined": [list(replica) for replica in state.alarms.quarantined],
        },
    )
    for token in sorted(state.auth.tokens.values()):
        yield Listed("token", token._asdict())
    yield from _lease_pieces(state)
    for name, _ in state.sessions.meta_rows():
        session = int.from_bytes(name[len(SESSION_ROW) :], "big", signed=True)
        yield Listed("session", {"session": f"{session:x}"})
    if selection.keys:
        for record in _live_keys(state):
            yield Listed("key", _key(record))


def _member_pieces(applied: SnapshotMeta) -> Iterator[Listed]:
    membership = membership_of(applied)
    for info in membership.infos():
        yield Listed("member", info._asdict() | {"directory_id": f"{info.directory_id:x}"})
    if membership.removed:
        yield Listed("removed", {"node_ids": list(membership.removed)})


def _lease_pieces(state: State) -> Iterator[Listed]:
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
            yield Listed("lease", fields | ({"user": details.owner} if details.owner else {}))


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


# Entries in words. These functions return a text for any bytes, and raise no exception.

BYTES_SHOWN_MAX = 64  # the longest part of a key or value that is shown

_SIGNS = {
    CompareResult.EQUAL: "=",
    CompareResult.GREATER: ">",
    CompareResult.LESS: "<",
    CompareResult.NOT_EQUAL: "!=",
}


def type_of(entry: LogRecord) -> str:
    try:
        return EntryType(entry.type).name.lower()
    except ValueError:
        return f"unknown type {entry.type}"


def requests_of(entry: LogRecord) -> list[list[str]]:
    """Returns one list for each request of the entry, with a description of each operation."""
    if entry.type in (EntryType.CONFIGURATION, EntryType.CONFIGURATION_V1):
        return [[configuration_change(entry.data)]]
    if not entry.data:
        return []
    try:
        batch = decode_batch(entry.data)
        internal = decode_internal_or_none(batch)
    except Exception as error:
        return [[f"{len(entry.data)} bytes that are no batch of requests ({error})"]]
    if internal is not None:
        term, operations = internal
        return [[f"the leader of term {term}: " + "; ".join(map(in_words, operations))]]
    return [_request(request) for request in batch]


def _request(data: Any) -> list[str]:
    try:
        return [in_words(operation) for operation in decode_request(data)]
    except Exception as error:
        return [f"a request that is refused ({error})"]


def configuration_change(data: bytes) -> str:
    try:
        change = ConfigurationChange.decode(data)
    except ValueError as error:
        return f"a change of members that cannot be read ({error})"
    if change.is_leave_joint:
        return "leave the joint configuration" + _edits(change.context)
    words = [
        f"{ChangeType(part.type).name.lower().replace('_', ' ')} {part.node_id}"
        for part in change.changes
    ]
    return "members: " + (", ".join(words) or "no change") + _edits(change.context)


def _edits(context: bytes) -> str:
    """Describes the other changes to the member list in an entry: addresses, roles and removed
    members."""
    try:
        put, removed, _ = decode_edits(context)
    except RecordDamaged as error:
        return f"; edits that cannot be read ({error})"
    words = [
        f"; {member.node_id} is a {member.role} at {', '.join(member.addresses)} "
        f"(directory {member.directory_id:x}, priority {member.priority})"
        for member in put
    ]
    words += [f"; {node_id} is removed permanently" for node_id in removed]
    return "".join(words)


def in_words(operation: Sequence[Any]) -> str:
    """Describes an operation of schema.py."""
    code, *fields = operation
    describe = _WORDS.get(code)
    return f"operation {code}" if describe is None else describe(*fields)


def shown(data: bytes) -> str:
    """Returns the bytes as text if they are text, else as a bytes literal. Long values are
    truncated."""
    start = data[:BYTES_SHOWN_MAX]
    try:
        text = repr(start.decode())
    except UnicodeDecodeError:
        text = repr(start)
    return text if len(start) == len(data) else f"{text}… ({len(data)} bytes)"


def keys_shown(key: bytes, range_end: bytes) -> str:
    if not range_end:
        return shown(key)
    if range_end == b"\0":
        return f"all keys from {shown(key)}" if key not in (b"", b"\0") else "all keys"
    return f"{shown(key)} to {shown(range_end)}"


def _put(key: bytes, value: bytes, lease: int, flags: int) -> str:
    stored = "the value it has" if flags & Flag.IGNORE_VALUE else shown(value)
    lease_text = f" under lease {lease:x}" if lease else ""
    lease_text = " under the lease it has" if flags & Flag.IGNORE_LEASE else lease_text
    return f"put {shown(key)} = {stored}{lease_text}"


def _extended_put(key: bytes, value: bytes, lease: int, flags: int, ttl_s: int) -> str:
    words = [_put(key, value, lease, 0)]
    words += ["with the next number"] * bool(flags & Flag.SEQUENTIAL)
    words += [f"for {ttl_s} s"] * bool(ttl_s) + ["if it is absent"] * bool(flags & Flag.IF_ABSENT)
    return " ".join(words)


def _delete(key: bytes, range_end: bytes, flags: int) -> str:
    return f"delete {keys_shown(key, range_end)}"


def _range(key: bytes, range_end: bytes, limit: int, revision: int, *_: int) -> str:
    bound = f", at most {limit}" if limit else ""
    at = f", at revision {revision}" if revision else ""
    return f"read {keys_shown(key, range_end)}{bound}{at}"


def _txn(compares: Any, success: Any, failure: Any) -> str:
    conditions = " and ".join(_compare(*compare) for compare in compares) or "always"
    branches = ["; ".join(map(in_words, branch)) or "nothing" for branch in (success, failure)]
    return f"if {conditions} then [{branches[0]}] else [{branches[1]}]"


def _compare(result: int, target: int, key: bytes, range_end: bytes, operand: Any) -> str:
    value = shown(operand) if isinstance(operand, bytes) else str(operand)
    name = CompareTarget(target).name.lower()
    return f"{name} of {keys_shown(key, range_end)} {_SIGNS[CompareResult(result)]} {value}"


def _grant(lease: int, ttl_s: int) -> str:
    return f"grant lease {f'{lease:x}' if lease else 'of any id'} for {ttl_s} s"


def _moment(boot_id: int, uptime_ms: int, wall_ms: int) -> str:
    return f"{wall_ms / 1000:.3f} s after 1970 ({uptime_ms / 1000:.3f} s after boot {boot_id:x})"


def _alarm(alarm: int, is_on: bool) -> str:
    name = Alarm(alarm).name if alarm in tuple(Alarm) else str(alarm)
    return f"{'raise' if is_on else 'clear'} the alarm {name}"


def _auth(action: int, *fields: Any) -> str:
    """Describes an operation on users or roles without passwords and secrets."""
    words = AuthAction(action).name.lower().replace("_", " ")
    names = [repr(field) for field in fields if isinstance(field, str)]
    if action in (AuthAction.ROLE_GRANT, AuthAction.ROLE_REVOKE):
        names.append(keys_shown(*fields[-2:]))
    if action == AuthAction.ROLE_GRANT:
        names.append(Permission(fields[1]).name.lower())
    if action == AuthAction.TOKEN_ADD:
        names += (
            f"{Permission(kind).name.lower()} {keys_shown(*keys)}" for kind, *keys in fields[2]
        )
    if action == AuthAction.TOKEN_REVOKE:
        names.append(str(fields[1] or "all"))
    if action == AuthAction.CHECK:
        need, *span = fields
        names = [Need(need).name.lower(), keys_shown(*span)]
    return f"auth: {' '.join([words, *names])}"


_WORDS: dict[int, Callable[..., str]] = {
    Op.PUT: _put,
    Op.DELETE_RANGE: _delete,
    Op.RANGE: _range,
    Op.FILTERED_RANGE: _range,
    Op.TXN: _txn,
    Op.COMPACT: lambda revision, physical: f"compact at revision {revision}",
    Op.EXTENDED_PUT: _extended_put,
    Op.ADD: lambda key, amount, flags: f"add {amount} to {shown(key)}",
    Op.CLAIM: lambda prefix, claims, counts, lease: (
        f"claim the first free key of {shown(prefix)} in {shown(claims)} under lease {lease:x}"
    ),
    Op.LEASE_GRANT: _grant,
    Op.SHARED_LEASE_GRANT: _grant,
    Op.LEASE_REVOKE: lambda lease: f"revoke lease {lease:x}",
    Op.LEASE_KEEP_ALIVE: lambda lease: f"keep lease {lease:x} alive",
    Op.LEASE_TIME_TO_LIVE: lambda lease, keys: f"time to live of lease {lease:x}",
    Op.LEASES: lambda: "list leases",
    Op.HASH: lambda revision: f"hash at revision {revision}",
    Op.SESSION: lambda session, sequence, below: f"as command {sequence} of session {session:x}",
    Op.SESSION_OPEN: lambda session: f"open session {session:x}",
    Op.SESSION_CLOSE: lambda session: f"close session {session:x}",
    Op.ALARMS: lambda: "list alarms",
    Op.AS: lambda user, revision: f"as user {user!r} of auth revision {revision}",
    Op.AS_TOKEN: lambda key: f"as the token with the public key {key}",
    Op.AUTH: _auth,
    Op.LEASE_EXPIRE: lambda lease, renewed_at: (
        f"let lease {lease:x} expire if it was last renewed at {renewed_at}"
    ),
    Op.LEASE_CHECKPOINT: lambda lease, renewed_at, left_s: f"lease {lease:x} has {left_s} s left",
    Op.LEASE_STAMP: lambda *stamp: f"new and renewed leases count from {_moment(*stamp)}",
    Op.NEW_HISTORY: lambda wall_ms: f"begin a new history at {wall_ms} ms since 1970",
    Op.LEASE_RESUME: lambda *stamp: f"count the time of leases until {_moment(*stamp)}",
    Op.ALARM: _alarm,
    Op.ALARM_CHANGE: _alarm,
    Op.QUARANTINE: lambda node_id, directory_id, is_on: (
        f"{'quarantine' if is_on else 'unquarantine'} node {node_id} with directory {directory_id}"
    ),
    Op.UNQUARANTINE: lambda node_id: f"unquarantine node {node_id}",
    Op.CHECK: lambda: "compare the replicas as of here",
}

"""Lists the contents of a data directory piece by piece, as plain values for JSON or for display.

Every piece has a kind and fields. The listing stops at the first piece that cannot be read.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import asdict, astuple, replace

from metastore.activity.content import Content
from metastore.activity.queues import NAME_END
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
from metastore.node.raft.model import ChangeType, ConfigurationChange, EntryType
from metastore.node.storage.recovery import is_log_replaced
from metastore.offline.contents import Contents, Progress, StoredState
from metastore.offline.directory import DATA_ERRORS, identity_of, locked, open_contents
from metastore.transport.protocol.auth_ops import (
    AuthChange,
    AuthRead,
    Need,
    Permission,
    PermissionCheck,
    RoleGrant,
    RoleRevoke,
    TokenAdd,
    TokenHeader,
    TokenRevoke,
    UserHeader,
)
from metastore.transport.protocol.operations import (
    Add,
    Alarm,
    AlarmChange,
    Cancel,
    CancelFlag,
    Claim,
    Compact,
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRange,
    Enqueue,
    ExtendedCancel,
    ExtendedEnqueue,
    ExtendedPut,
    Flag,
    Hash,
    Hit,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    LeaseTimeToLive,
    Operation,
    Put,
    Range,
    Requeue,
    SessionClose,
    SessionHeader,
    SessionOpen,
    Settle,
    TaggedEnqueue,
    Txn,
    Unquarantine,
)
from metastore.transport.protocol.properties import PROPERTIES, Properties
from metastore.transport.protocol.schema import (
    decode_batch,
    decode_internal_or_none,
    decode_request,
    split_time,
)

BYTES_SHOWN_MAX = 64
_PROPERTIES_KEY = re.compile(rb"%s%s[0-9]{20}\Z" % (NAME_END, PROPERTIES))

type Formatter = Callable[[bytes], str]  # formats a key or a value


def literal(data: bytes) -> str:
    """Returns the bytes as a Python string literal if they are text, else as a bytes literal."""
    try:
        return repr(data.decode())
    except UnicodeDecodeError:
        return repr(data)


def abbreviated(data: bytes) -> str:
    """Returns the literal of short data, or the beginning and the length of long data."""
    text = literal(data[:BYTES_SHOWN_MAX])
    return text if len(data) <= BYTES_SHOWN_MAX else f"{text}… ({len(data)} bytes)"


class Listed(NamedTuple):
    kind: str  # "identity", "hard_state", "snapshot", "entry", "member", "scalars", "lease", ...
    fields: dict[str, Any]


class Selection(NamedTuple):
    """Selects what to list in addition to the fixed pieces. Entries from `first_index` to
    `last_index` are listed, both included. A `last_index` of 0 means the end of the log. `keys`
    adds all live keys. `formatter` decides how much of each key and value is listed."""

    first_index: int = 0
    last_index: int = 0
    keys: bool = False
    formatter: Formatter = abbreviated


def inspect_directory(path: Path, selection: Selection, progress: Progress) -> Iterator[Listed]:
    """Yields the pieces of the data directory at `path`. Raises DataDirectoryLocked,
    DataDirectoryUnusable, DataDirectoryForeign, EngineMissing, StorageDamaged, StorageFailed or
    OSError."""
    with locked(path):
        identity = identity_of(path)
        yield Listed("identity", asdict(identity))
        with open_contents(path, identity.engine, progress) as contents:
            log = contents.log()
            yield from _log_pieces(contents, log)
            try:
                stored = contents.stored()
            except DATA_ERRORS:
                yield from _entry_pieces(log, selection)  # a damaged state must not hide the log
                raise
            if is_log_replaced(log.snapshot, log.entries, stored.applied):
                yield _replacement_warning(stored.applied)
                log = replace(log, entries=())
            yield from _entry_pieces(log, selection)
            yield from _state_pieces(_apply_committed(stored, log), selection)


def _log_pieces(contents: Contents, log: RecoveredLog) -> Iterator[Listed]:
    term, voted_for, commit = log.hard_state
    yield Listed("hard_state", {"term": term, "voted_for": voted_for, "commit_index": commit})
    yield Listed("log_base", _meta(log.snapshot))
    for warning in log.warnings:
        yield Listed("warning", {"what": warning})
    for snapshot in contents.snapshots():
        header = snapshot.check()
        revisions = {"revision": header.revision, "compacted_revision": header.compacted_revision}
        yield Listed("snapshot", {"file": snapshot.path.name, **_meta(header.meta), **revisions})


def _replacement_warning(applied: SnapshotMeta) -> Listed:
    end = f"index {applied.index} of term {applied.term}"
    return Listed("warning", {"what": f"a snapshot has replaced the log, which now ends at {end}"})


def _entry_pieces(log: RecoveredLog, selection: Selection) -> Iterator[Listed]:
    _, _, commit = log.hard_state
    for entry in log.entries:
        if selection.first_index <= entry.index and not 0 < selection.last_index < entry.index:
            yield Listed("entry", _entry(entry, commit, selection.formatter))


def _entry(entry: LogRecord, commit: int, shown: Formatter) -> dict[str, Any]:
    return {
        "index": entry.index,
        "term": entry.term,
        "type": type_of(entry),
        "bytes": len(entry.data),
        "is_committed": entry.index <= commit,
        "requests": requests_of(entry, shown),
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
    if not applied.index:  # nothing is applied yet, so take the initial members from the log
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
    yield from _lease_pieces(state, selection.formatter)
    for name, _ in state.sessions.meta_rows():
        session = int.from_bytes(name[len(SESSION_ROW) :], "big", signed=True)
        yield Listed("session", {"session": f"{session:x}"})
    if selection.keys:
        for record in _live_keys(state):
            yield Listed("key", _key(record, selection.formatter))


def _member_pieces(applied: SnapshotMeta) -> Iterator[Listed]:
    membership = membership_of(applied)
    for info in membership.infos():
        yield Listed("member", info._asdict() | {"directory_id": f"{info.directory_id:x}"})
    if membership.removed:
        yield Listed("removed", {"node_ids": list(membership.removed)})


def _lease_pieces(state: State, shown: Formatter) -> Iterator[Listed]:
    for lease in state.leases.ids():
        details = state.leases.get(lease)
        if details is not None:
            fields = {
                "lease": f"{lease:x}",
                "ttl_s": details.ttl_s,
                "remaining_s": details.to_live_s,
                "renewed_at": details.renewed_at,
                "keys": [shown(key) for key in state.leases.keys_of(lease)],
            }
            yield Listed("lease", fields | ({"user": details.owner} if details.owner else {}))


_PAGE_KEYS = 1000


def _live_keys(state: State) -> Iterator[KeyValue]:
    """Reads the keys in pages, because the store can be larger than the memory."""
    start = b""
    while page := state.keys.records.select(start, None, _PAGE_KEYS):
        yield from page
        start = page[-1][0] + b"\0"


def _key(record: KeyValue, shown: Formatter) -> dict[str, Any]:
    key, value, create, mod, version, lease = record
    fields: dict[str, Any] = {"key": shown(key), "value": _value(key, value, shown)}
    fields |= {"create_revision": create, "mod_revision": mod, "version": version}
    return fields | ({"lease": f"{lease:x}"} if lease else {})


# Entries in words. These functions return a text for any bytes, and raise no exception.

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


def requests_of(entry: LogRecord, shown: Formatter = abbreviated) -> list[list[str]]:
    """Returns one list for each request of the entry, with a description of each operation."""
    if entry.type in (EntryType.CONFIGURATION, EntryType.CONFIGURATION_V1):
        return [[configuration_change(entry.data)]]
    if not entry.data:
        return []
    try:
        batch = decode_batch(entry.data)
        internal = decode_internal_or_none(batch)
    except Exception as error:
        return [[f"{len(entry.data)} bytes that are not a batch of requests ({error})"]]
    if internal is not None:
        term, operations = internal
        return [[f"the leader of term {term}: " + _steps(operations, shown)]]
    return [_request(request, shown) for request in split_time(batch)[0]]


def _request(data: Any, shown: Formatter) -> list[str]:
    try:
        return [in_words(operation, shown) for operation in decode_request(data)]
    except Exception as error:
        return [f"an invalid request ({error})"]


def configuration_change(data: bytes) -> str:
    try:
        change = ConfigurationChange.decode(data)
    except ValueError as error:
        return f"a membership change that cannot be read ({error})"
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


def keys_shown(key: bytes, range_end: bytes, shown: Formatter) -> str:
    if not range_end:
        return shown(key)
    if range_end == b"\0":
        return f"all keys from {shown(key)}" if key not in (b"", b"\0") else "all keys"
    return f"{shown(key)} to {shown(range_end)}"


def in_words(operation: Operation, shown: Formatter = abbreviated) -> str:
    """Describes an operation, without passwords and secrets."""
    if isinstance(operation, AuthRead | AuthChange):
        return _auth(operation, shown)
    return _of_keys(operation, shown) or _of_leases(operation) or _other(operation, shown)


def _of_keys(operation: Operation, shown: Formatter) -> str:
    match operation:
        case Put():
            return _put(operation, shown)
        case ExtendedPut():
            return _extended_put(operation, shown)
        case DeleteRange(key=key, range_end=range_end):
            return f"delete {keys_shown(key, range_end, shown)}"
        case Range(key=key, range_end=range_end, limit=limit, revision=revision):
            bound = f", at most {limit}" if limit else ""
            at = f", at revision {revision}" if revision else ""
            return f"read {keys_shown(key, range_end, shown)}{bound}{at}"
        case Txn():
            return _txn(operation, shown)
        case Add(key=key, amount=amount):
            return f"add {amount} to {shown(key)}"
        case Enqueue(queue=queue, value=value):
            options = {name: getattr(operation, name) for name in ("delay_ms", "at_ms", "priority")}
            if isinstance(operation, TaggedEnqueue):
                tags = {"group": operation.group, "unique": operation.unique}
                options |= {name: shown(tag) for name, tag in tags.items() if tag}
                options["unique_ms"] = operation.unique_ms
            if isinstance(operation, ExtendedEnqueue):
                terms = operation.expires_ms, operation.group_limit, operation.content
                options |= _properties(Properties(0, *terms), shown)
                options["replace"] = operation.replaces
            given = "".join(f", {name}={number}" for name, number in options.items() if number)
            return f"add the message {shown(value)} to {shown(queue)}{given}"
        case Claim(queue=queue, count=count, lease=lease, limit=limit):
            bound = f", with the limit {limit}" if limit else ""
            return f"claim at most {count} messages of {shown(queue)} under lease {lease:x}{bound}"
        case Cancel(queue=queue, message_id=message_id):
            return f"cancel the message {shown(message_id)} of {shown(queue)}"
        case ExtendedCancel():
            return _extended_cancel(operation, shown)
        case Requeue(queue=queue, message_id=message_id):
            return f"requeue the dead letter {shown(message_id)} of {shown(queue)}"
        case Settle(queue=queue, index_key=index_key, ending=ending):
            return f"settle the message at {shown(queue + index_key)}: {ending.name.lower()}"
        case Hit(prefix=prefix, name=name, amount=amount):
            return f"count {amount} hits of the rate limit {shown(prefix + name)}"
        case Compact(revision=revision):
            return f"compact at revision {revision}"
        case Hash(revision=revision):
            return f"hash at revision {revision}"
    return ""


def _extended_cancel(cancel: ExtendedCancel, shown: Formatter) -> str:
    if not cancel.message_id and not cancel.unique:
        return f"enable the properties of messages, for {shown(cancel.queue)}"
    what = "the messages with the name" if cancel.unique else "the message"
    running = ", also if running" if cancel.flags & CancelFlag.RUNNING else ""
    target = shown(cancel.unique or cancel.message_id)
    return f"cancel {what} {target} of {shown(cancel.queue)}{running}"


def _properties(properties: Properties, shown: Formatter) -> dict[str, object]:
    """Returns the fields with the names of the headers, whose values can hold secrets."""
    content = Content.of(properties)
    names = " ".join(shown(name.encode()) for name in content.headers)
    attempts = "unlimited" if content.max_attempts is None else content.max_attempts
    numbers = {name: getattr(properties, name) for name in ("due_ms", "expires_ms", "group_limit")}
    return numbers | {"max_attempts": attempts, "header_names": names and f"[{names}]"}


def _value(key: bytes, value: bytes, shown: Formatter) -> str:
    """Formats the value of a key, but not the headers in the properties of a message."""
    if not _PROPERTIES_KEY.search(key):
        return shown(value)
    fields = _properties(parsed, shown) if (parsed := Properties.parse(value)) else {}
    return "<properties" + "".join(f" {name}={one}" for name, one in fields.items() if one) + ">"


def _of_leases(operation: Operation) -> str:
    match operation:
        case LeaseGrant(lease=lease, ttl_s=ttl_s):
            return f"grant lease {f'{lease:x}' if lease else 'of any id'} for {ttl_s} s"
        case LeaseRevoke(lease=lease):
            return f"revoke lease {lease:x}"
        case LeaseKeepAlive(lease=lease):
            return f"keep lease {lease:x} alive"
        case LeaseTimeToLive(lease=lease):
            return f"time to live of lease {lease:x}"
    return ""


def _other(operation: Operation, shown: Formatter) -> str:
    match operation:
        case SessionHeader(session=session, sequence=sequence):
            return f"as command {sequence} of session {session:x}"
        case SessionOpen(session=session):
            return f"open session {session:x}"
        case SessionClose(session=session):
            return f"close session {session:x}"
        case UserHeader(user=user, auth_revision=revision):
            return f"as user {user!r} of auth revision {revision}"
        case TokenHeader(key=key):
            return f"as the token with the public key {key}"
        case AlarmChange(alarm=alarm, is_on=is_on):
            return f"{'raise' if is_on else 'clear'} the alarm {Alarm(alarm).name}"
        case Unquarantine(node_id=node_id):
            return f"unquarantine node {node_id}"
    fields = [_field(name, value, shown) for name, value in asdict(operation).items()]
    return " ".join([_name_of(operation), *fields])


def _field(name: str, value: Any, shown: Formatter) -> str:
    if name in ("lease", "session"):  # as in all other entries, so that one search finds an ID
        return f"{name}={value:x}"
    return f"{name}={shown(value) if isinstance(value, bytes) else value}"


def _name_of(operation: Operation) -> str:
    """Returns the name of the class in words, such as "list leases"."""
    return " ".join(re.findall("[A-Z][a-z]*", type(operation).__name__)).lower()


def _put(put: Put, shown: Formatter) -> str:
    stored = (
        "its current value" if put.flags & Flag.IGNORE_VALUE else _value(put.key, put.value, shown)
    )
    lease_text = f" under lease {put.lease:x}" if put.lease else ""
    lease_text = " under its current lease" if put.flags & Flag.IGNORE_LEASE else lease_text
    return f"put {shown(put.key)} = {stored}{lease_text}"


def _extended_put(put: ExtendedPut, shown: Formatter) -> str:
    words = _put(Put(put.key, put.value, put.lease, flags=0), shown)
    if put.flags & Flag.SEQUENTIAL:
        words += " with the next sequence number"
    if put.ttl_s:
        words += f" for {put.ttl_s} s"
    if put.flags & Flag.IF_ABSENT:
        words += " if it is absent"
    return words


def _txn(txn: Txn, shown: Formatter) -> str:
    conditions = " and ".join(_compare(compare, shown) for compare in txn.compares) or "always"
    success = _steps(txn.success, shown)
    failure = _steps(txn.failure, shown)
    return f"if {conditions} then [{success}] else [{failure}]"


def _steps(operations: Iterable[Operation], shown: Formatter) -> str:
    return "; ".join(in_words(operation, shown) for operation in operations) or "nothing"


def _compare(compare: Compare, shown: Formatter) -> str:
    operand = compare.operand
    value = _value(compare.key, operand, shown) if isinstance(operand, bytes) else str(operand)
    keys = keys_shown(compare.key, compare.range_end, shown)
    return (
        f"{CompareTarget(compare.target).name.lower()} of {keys} {_SIGNS[compare.result]} {value}"
    )


def _auth(operation: AuthRead | AuthChange, shown: Formatter) -> str:
    # Hashes of passwords and secrets are bytes, so the fields of text are safe to show.
    words = [repr(field) for field in astuple(operation) if isinstance(field, str)]
    match operation:
        case RoleGrant(permission=permission, key=key, range_end=range_end):
            words += keys_shown(key, range_end, shown), Permission(permission).name.lower()
        case RoleRevoke(key=key, range_end=range_end):
            words.append(keys_shown(key, range_end, shown))
        case TokenAdd(grants=grants):
            for permission, key, range_end in grants:
                words += Permission(permission).name.lower(), keys_shown(key, range_end, shown)
        case TokenRevoke(token_id=token_id):
            words.append(str(token_id or "all"))
        case PermissionCheck(need=need, key=key, range_end=range_end):
            words += Need(need).name.lower(), keys_shown(key, range_end, shown)
    return " ".join(["auth:", _name_of(operation).removeprefix("auth "), *words])

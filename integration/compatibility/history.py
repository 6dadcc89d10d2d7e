"""A fixed log that uses every operation which changes the state.

Replicas of different releases must compute the same replies and the same state from it. Never
change an entry: a new operation gets new entries at the end.
"""

from collections.abc import Sequence

from metastore.engines.contract import LogRecord
from metastore.transport.protocol import auth_ops as auth
from metastore.transport.protocol import operations as op
from metastore.transport.protocol import queue_keys, rules, schema

TERM, NOW_MS = 2, 1_800_000_000_000
_TOKEN, _REVOKED = "t" * rules.KEY_CHARACTERS, "r" * rules.KEY_CHARACTERS
_EVERYTHING = schema.range_(b"\0", b"\0")
_LEASE = 7


def _clients(*operations: op.Operation) -> bytes:
    now_ms = NOW_MS if any(one.needs_time for one in operations) else None
    return schema.encode_batch([schema.encode_request(operations)], now_ms)


def _without_time(*operations: op.Operation) -> bytes:
    """Logs of cluster version 1 have no time for a Cancel."""
    return schema.encode_batch([schema.encode_request(operations)])


def _leader(*operations: op.Operation) -> bytes:
    return schema.encode_internal(TERM, operations)


def _enqueue(value: bytes, delay_ms: int = 0, priority: int = 0) -> op.Operation:
    return op.Enqueue(b"queue/", value, delay_ms, 0, priority, 0)


def _settle(revision: int, ending: op.Ending, delay_ms: int = 0) -> op.Operation:
    """Settles the message that was added at this revision."""
    index_key = queue_keys.ready_key(b"%020d" % (revision * 10_000), NOW_MS)
    return op.Settle(b"queue/", index_key, _LEASE, 1000, ending, delay_ms, b"note")


_READ_WRITE = ((auth.Permission.READWRITE, b"app/", b"app0"),)
_IS_OLD = schema.compare(op.CompareTarget.VALUE, op.CompareResult.EQUAL, b"a", b"old")
STEPS = {
    "empty entry": b"",
    "lease": _clients(op.LeaseGrant(_LEASE, 60), op.LeaseGrant(0, 30), op.SharedLeaseGrant(8, 9)),
    "enqueue": _clients(*(_enqueue(b"%d" % number) for number in range(5))),
    "enqueue later": _clients(_enqueue(b"late", 5000), _enqueue(b"low", priority=-3)),
    "claim": _clients(op.Claim(b"queue/", 5, _LEASE, None)),
    "settle": _clients(
        _settle(2, op.Ending.DONE),
        _settle(3, op.Ending.RELEASE),
        _settle(4, op.Ending.RETRY, 9000),
        _settle(5, op.Ending.DEAD),
    ),
    "cancel": _without_time(op.Cancel(b"queue/", b"%020d" % 30_000)),
    "put": _clients(schema.put(b"a", b"old"), schema.put(b"b\0", b"leased", lease=_LEASE)),
    "txn": _clients(
        schema.txn([_IS_OLD], [schema.put(b"z", b"1"), schema.put(b"a", b"new", prev_kv=True)])
    ),
    "delete": _clients(schema.delete_range(b"z", prev_kv=True)),
    "extended put": _clients(
        op.ExtendedPut(b"next/", b"1", 0, op.Flag.SEQUENTIAL, 0),
        op.ExtendedPut(b"expiring", b"1", 0, op.Flag.IF_ABSENT, 40),
    ),
    "add": _clients(op.Add(b"counter", -5, 0)),
    "hit": _clients(*(op.Hit(b"limits/", b"ip", 2, 60_000, 3, 100, 0) for _ in range(2))),
    "open sessions": _clients(op.SessionOpen(5), op.SessionOpen(6), op.SessionClose(6)),
    "use session": _clients(op.SessionHeader(5, 1, 0), op.Add(b"counter", 1, 0)),
    "repeat request": _clients(op.SessionHeader(5, 1, 0), op.Add(b"counter", 1, 0)),
    "users": _clients(
        auth.UserAdd("root", b"hash"),
        auth.UserGrant("root", "root"),
        auth.UserChangePassword("root", b"another hash"),
        auth.UserAdd("gone", b""),
        auth.RoleAdd("reader"),
        auth.RoleAdd("gone"),
        auth.RoleGrant("reader", auth.Permission.READ, b"a", b"c"),
        auth.RoleGrant("gone", auth.Permission.WRITE, b"a", b""),
        auth.RoleRevoke("gone", b"a", b""),
        auth.UserGrant("gone", "gone"),
        auth.UserRevoke("gone", "gone"),
        auth.RoleDelete("gone"),
        auth.UserDelete("gone"),
    ),
    "auth": _clients(auth.AuthEnable(b"1" * 32), auth.AuthDisable(), auth.AuthEnable(b"2" * 32)),
    "tokens": _clients(
        auth.TokenAdd("app", _TOKEN, _READ_WRITE, ("0123abcd",)),
        auth.TokenAdd("former", _REVOKED, _READ_WRITE, ()),
        auth.TokenRevoke("former", 0),
    ),
    "use token": _clients(auth.TokenHeader(_TOKEN), op.LeaseGrant(9, 50), schema.put(b"app/", b"")),
    "stale user": _clients(auth.UserHeader("root", 1, 0), schema.put(b"a", b"refused")),
    "end leases": _clients(op.LeaseKeepAlive(9), op.LeaseGrant(10, 5), op.LeaseRevoke(10)),
    "lease clock": _leader(
        op.LeaseCheckpoint(_LEASE, 2, 45),
        op.LeaseExpire(8, 2),
        op.LeaseStamp(1, 1000, NOW_MS),
        op.LeaseResume(1, 4000, NOW_MS + 3000, (8,)),
        op.LeaseEvict(8, 2, b"a"),
        op.SessionTrim(6),
    ),
    "compact": _clients(op.Compact(4, False)),
    "quarantine": _leader(op.QuarantineChange(2, 22, True), op.QuarantineChange(3, 33, True)),
    "lift": _clients(op.Unquarantine(2), op.AlarmChange(op.Alarm.CORRUPT, False)),
    "alarm": _leader(op.LeaderAlarm(op.Alarm.NOSPACE, True), op.NewTimeline(NOW_MS)),
    "digest": _leader(op.ComputeDigest()),
    "read everything": _clients(_EVERYTHING, op.ListLeases(), op.ListAlarms(), auth.ListTokens()),
    # Cluster version 2
    "make space": _leader(op.LeaderAlarm(op.Alarm.NOSPACE, False)),
    "enqueue with tags": _clients(
        op.TaggedEnqueue(b"groups/", b"first", 0, 0, 0, 0, b"group", b"name", 60_000),
        op.TaggedEnqueue(b"groups/", b"duplicate", 0, 0, 0, 0, b"", b"name", 0),
        op.TaggedEnqueue(b"groups/", b"blocked", 0, 0, 5, 0, b"group", b"", 0),
    ),
    "claim of a group": _clients(op.Claim(b"groups/", 2, 0, None)),
    "requeue": _clients(op.Requeue(b"groups/", b"0" * 20)),
    "read the groups": _clients(schema.range_(b"groups/", b"groups0")),
    # Cluster version 3
    "enqueue with properties": _clients(
        op.ExtendedEnqueue(b"more/", b"old", 0, 0, 0, 0, b"g", b"name", 0, 9000, 2, 0, b"headers"),
        op.ExtendedEnqueue(b"more/", b"new", 0, 0, 0, 0, b"g", b"name", 0, 0, 2, 1, b"headers"),
        op.ExtendedEnqueue(b"more/", b"second slot", 0, 0, 0, 0, b"g", b"", 0, 9000, 2, 0, b""),
        op.ExtendedEnqueue(b"more/", b"no slot", 500, 0, 0, 0, b"g", b"", 0, 0, 2, 0, b""),
        op.ExtendedEnqueue(b"more/", b"blocked", 500, 0, 0, 0, b"g", b"", 0, 0, 0, 0, b""),
    ),
    "claim with properties": _clients(op.Claim(b"more/", 2, _LEASE, None)),
    "cancel a run": _clients(
        op.TaggedEnqueue(b"more/", b"same name", 0, 0, 0, 0, b"", b"name", 0),
        op.ExtendedCancel(b"more/", b"", b"name", op.CancelFlag.RUNNING),
    ),
    "read the properties": _clients(schema.range_(b"more/", b"more0")),
}


def entries() -> Sequence[LogRecord]:
    return [LogRecord(TERM, index, 0, data) for index, data in enumerate(STEPS.values(), 1)]


def first_version_entries() -> Sequence[LogRecord]:
    """Returns the entries of cluster version 1. The examples of the disk formats use only these,
    so that a new operation does not change them."""
    return entries()[: list(STEPS).index("read everything") + 1]

"""The golden log: entries whose replies and final state must be the same in every release.

Each part starts with an empty store. The ORDINARY parts stay far below the budget of a request, so
their results do not depend on how work is counted. Each EXHAUSTING part uses up one budget. Never
change a released part; add another one.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from hashlib import blake2b
from pathlib import Path

from integration.compatibility import history
from integration.compatibility.formats import GOLDEN
from metastore.base.decoding import pack, unpack
from metastore.engines.snapshots.digests import DIGEST_FORMAT
from metastore.engines.tests.engines_under_test import ENGINES, apply_data, digest_of
from metastore.engines.timeline import Timeline
from metastore.transport.protocol import auth_ops as auth
from metastore.transport.protocol import operations as op
from metastore.transport.protocol import queue_keys
from metastore.transport.protocol.operations import CompareResult, CompareTarget, Flag
from metastore.transport.protocol.results import Code
from metastore.transport.protocol.schema import (
    compare,
    delete_range,
    encode_batch,
    encode_internal,
    encode_request,
    filtered_range,
    put,
    range_,
    txn,
)
from metastore.transport.protocol.versions import CLUSTER_VERSION_MAX

RESULTS_FILE = GOLDEN / "log" / f"cluster-{CLUSTER_VERSION_MAX}-digest-{DIGEST_FORMAT}.json"
type Entries = Iterator[bytes]

_KEYS = (b"k/", b"k0")
_QUEUE = b"q/"
_MIB = bytes(1 << 20)


def _request(*operations: op.Operation, after_ms: int = 0) -> bytes:
    return encode_batch([encode_request(operations)], history.NOW_MS + after_ms)


def _leader(*operations: op.Operation) -> bytes:
    return encode_internal(history.TERM, operations)


def _key(number: int) -> bytes:
    return b"k/%05d" % number


def _fill(count: int, value: bytes = b"v") -> bytes:
    return _request(*(put(_key(number), value) for number in range(count)))


def _exists(key: bytes, range_end: bytes = b"") -> op.Compare:
    return compare(CompareTarget.VERSION, CompareResult.GREATER, key, 0, range_end)


def _enqueue(value: bytes = b"m", delay_ms: int = 0, priority: int = 0) -> op.Operation:
    return op.Enqueue(_QUEUE, value, delay_ms, 0, priority, 0)


def _settle(revision: int, ending: op.Ending, delay_ms: int = 0, note: bytes = b"n") -> op.Settle:
    """Settles the claim, with the lease 1, of the message that was added at this revision."""
    index_key = queue_keys.ready_key(b"%020d" % (revision * 10_000), history.NOW_MS)
    return op.Settle(_QUEUE, index_key, 1, 1 << 40, ending, delay_ms, note)


def _keys() -> Entries:
    yield _fill(150)
    yield _request(op.LeaseGrant(1, 60), put(_key(1), b"z", lease=1, prev_kv=True))
    yield _request(put(_key(1), b"", ignore_value=True, ignore_lease=True), put(_key(1), b"y"))
    everything = range_(*_KEYS, limit=5)
    yield _request(
        delete_range(_key(20), _key(40), prev_kv=True),
        delete_range(b"missing"),
        everything,
        range_(*_KEYS, revision=30, limit=3),
        range_(*_KEYS, count_only=True),
        range_(*_KEYS, limit=2, keys_only=True, no_count=True),
        filtered_range(everything, min_mod_revision=100, max_create_revision=120),
        *(
            filtered_range(everything, sort_order=order, sort_target=target)
            for order in op.SortOrder
            for target in op.SortTarget
        ),
    )
    for target in CompareTarget:
        operand = b"v" if target == CompareTarget.VALUE else 1
        yield _request(
            *(
                txn([compare(target, result, key, operand, end)], [op.Add(b"held", 1, 0)])
                for result in CompareResult
                for key, end in ((_key(1), b""), (b"missing", b""), _KEYS)
            )
        )
    nested = txn([_exists(b"new")], [], [delete_range(_key(2), prev_kv=True), everything])
    yield _request(txn([_exists(_key(1))], [put(b"new", b"1"), nested, _enqueue()]))
    sequential = op.ExtendedPut(b"s/", b"", 0, Flag.SEQUENTIAL, 0)
    absent = op.ExtendedPut(b"new", b"2", 0, Flag.IF_ABSENT | Flag.PREV_KV, 0)
    yield _request(sequential, txn([], [sequential, sequential]), absent)
    yield _request(op.Compact(100, False), range_(*_KEYS, revision=100), put(_key(3), b"w"))
    yield _request(op.Compact(160, True), delete_range(_key(100), b"\0"))
    yield _leader(op.Compact(165, False))


def _refusals() -> Entries:
    yield _request(op.SessionOpen(1), op.LeaseGrant(1, 60), put(b"a", b"text"))
    yield _request(op.Add(b"n", (1 << 63) - 1, 0), op.Compact(3, False))
    refused = (
        *(put(b"", b""), delete_range(b""), range_(b""), put(b"a", b"", lease=9)),
        *(put(b"b", b"", ignore_value=True), put(b"a", b"v", ignore_value=True)),
        put(b"a", b"", lease=1, ignore_lease=True),
        *(range_(b"a", revision=2), range_(b"a", revision=99)),
        *(op.Compact(3, False), op.Compact(99, False), op.Hash(0)),
        *(txn([], [put(b"a", b""), delete_range(b"a")]), txn([], [op.Add(b"b", 1, 0)] * 2)),
        *(op.Add(b"a", 1, 0), op.Add(b"n", 1, 0), op.ExtendedPut(b"a", b"", 1, 0, 5)),
        *(op.LeaseGrant(1, 60), op.LeaseGrant(2, 9_000_000_001), op.LeaseRevoke(9)),
        *(op.Claim(b"", 1, 0, None), op.Claim(_QUEUE, 1, 9, None)),
        op.Settle(_QUEUE, b"other", 1, 1, op.Ending.DONE, 0, b""),
        op.Hit(b"r/", b"~", 1, 1000, None, 9, 0),
    )
    for _ in range(2):
        yield _request(op.SessionHeader(1, 1, 0), *refused, op.Add(b"once", 1, 0))
    for sequence, alarm in enumerate(op.Alarm, 2):
        yield _leader(op.LeaderAlarm(alarm, True))
        yield _request(
            op.SessionHeader(1, sequence, 0),
            *(put(b"b", b""), _enqueue(), op.LeaseGrant(0, 9), op.SharedLeaseGrant(0, 9)),
            *(op.Add(b"b", 1, Flag.EXEMPT), op.Claim(_QUEUE, 1, 1, None), delete_range(b"a")),
            *(op.Hit(b"r/", b"a", 1, 1000, None, 9, flags) for flags in (0, Flag.EXEMPT)),
            *(op.LeaseKeepAlive(1), op.ListAlarms()),
        )


def _long_keys() -> Entries:
    for size in (16_384, 16_385):
        key = b"k" * size
        yield _request(
            *(put(key, b"1"), txn([], [put(b"a", b"")], [put(key, b"")]), op.Add(key, 1, 0)),
            op.ExtendedPut(key[:-20], b"", 0, Flag.SEQUENTIAL, 0),
            *(op.Enqueue(key[:-52], b"", 0, 0, 0, 0), op.Claim(key[:-52], 1, 0, None)),
            *(range_(key), delete_range(key)),
        )


def _sessions() -> Entries:
    def numbered(session: int, sequence: int, answered_below: int = 0) -> bytes:
        return encode_request(
            [op.SessionHeader(session, sequence, answered_below), op.Add(b"n", 1, 0)]
        )

    yield _request(op.SessionOpen(1), op.SessionOpen(2), put(b"large", bytes(70_000)))
    yield encode_batch([numbered(1, 1), numbered(1, 1), numbered(1, 2, 2), numbered(1, 1)])
    for _ in range(2):
        yield _request(op.SessionHeader(1, 3, 0), put(b"large", b"", prev_kv=True))
    yield encode_batch([numbered(2, sequence) for sequence in (*range(1030), 5, 6)])
    for first in range(3, 10_002, 3_333):  # evicts the session 1
        yield _request(*map(op.SessionOpen, range(first, first + 3_333)))
    yield encode_batch([numbered(1, 4), numbered(2, 1029)])
    yield _leader(op.SessionTrim(1), op.SessionTrim(2))
    yield encode_batch([numbered(2, 1029), numbered(2, 1030)])
    yield _request(op.SessionHeader(3, 1, 0), op.SessionClose(3))


def _leases() -> Entries:
    yield _request(*(op.LeaseGrant(lease, lease * 10 - 9) for lease in range(5)))
    yield _request(*(put(_key(number), b"", lease=number % 5) for number in range(20)))
    yield _request(put(_key(1), b"", lease=2), op.LeaseKeepAlive(3), op.LeaseKeepAlive(9))
    yield _leader(op.LeaseExpire(1, 1), op.LeaseExpire(3, 1), op.LeaseCheckpoint(4, 1, 20))
    yield _request(op.LeaseRevoke(2), op.LeaseTimeToLive(4, True), op.LeaseTimeToLive(2, False))
    yield _request(*(op.ExtendedPut(b"t/%d" % (n % 2100), b"", 0, 0, 8) for n in range(2110)))
    yield _request(delete_range(b"t/1", b"t0"), delete_range(b"t/0"), op.ListLeases())
    yield _request(op.ListLeases(), op.ExtendedPut(b"t/", b"", 0, 0, 25))
    yield _leader(op.LeaseStamp(1, 1000, history.NOW_MS))
    yield _leader(op.LeaseResume(1, 10_000, history.NOW_MS, ()))
    yield _leader(op.LeaseResume(2, 500, history.NOW_MS + 60_000, ()))
    yield _leader(op.LeaseEvict(4, 1, _key(4)), op.LeaseEvict(4, 2, _key(9)))
    yield _leader(op.LeaseResume(2, 100_000, history.NOW_MS + 160_000, (4,)))


def _queues() -> Entries:
    yield _request(op.LeaseGrant(1, 60), op.LeaseGrant(2, 60), *[_enqueue()] * 300)
    yield _request(op.Claim(_QUEUE, 5, 1, None))
    yield _request(op.Claim(_QUEUE, 195, 1, None), op.Claim(_QUEUE, 20, 2, None))
    yield _request(
        *(_settle(2 + ending, ending) for ending in op.Ending),
        *(_settle(2, op.Ending.DONE), _settle(6, op.Ending.RETRY, 500)),
        _settle(7, op.Ending.RETRY, note=_MIB + b"."),
        *(_settle(revision, op.Ending.RELEASE) for revision in range(10, 80)),
    )
    yield _request(op.Claim(_QUEUE, 10, 1, None), op.LeaseRevoke(2), op.Claim(_QUEUE, 0, 1, None))
    yield _request(*(_enqueue(b"late", 100, number % 3 - 1) for number in range(260)))
    yield _request(put(_QUEUE + b"ready/0", b"foreign"), op.Claim(_QUEUE, 30, 1, None), after_ms=50)
    yield _request(op.Claim(_QUEUE, 100, 0, None), after_ms=1000)
    yield _request(*[_enqueue(bytes(400_000), priority=100)] * 3, op.Claim(_QUEUE, 3, 1, None))
    yield _request(op.Claim(_QUEUE, 20, 1, None), after_ms=2000)
    yield _request(*(op.Claim(_QUEUE, 20, 1, limit) for limit in (1, *range(250, 400, 7), 10_000)))
    yield _request(*(op.Cancel(_QUEUE, b"%020d" % (number * 10_000)) for number in range(700)))


def _paused_queues() -> Entries:
    paused = _QUEUE + queue_keys.PAUSED
    claims = [op.Claim(_QUEUE, count, 1, limit) for count in (0, 2) for limit in (None, 9)]
    yield _request(op.LeaseGrant(1, 60), *[_enqueue()] * 4, op.Claim(_QUEUE, 2, 1, None))
    yield _request(put(paused, b""), _enqueue(b"late", 100), *claims, op.Claim(_QUEUE, 1, 9, None))
    yield _request(_settle(2, op.Ending.DONE), _settle(3, op.Ending.RETRY, 50))
    yield _request(op.Cancel(_QUEUE, b"%020d" % 40_000), *claims, after_ms=1000)
    yield _leader(op.LeaderAlarm(op.Alarm.NOSPACE, True))
    yield _request(*claims, delete_range(paused), *claims, after_ms=2000)


def _tagged(group: bytes, name: bytes = b"", window_ms: int = 0, priority: int = 0) -> op.Operation:
    return op.TaggedEnqueue(_QUEUE, b"m", 0, 0, priority, 0, group, name, window_ms)


def _groups() -> Entries:
    """The transaction adds the messages 20000 to 20007."""

    def id_(number: int) -> bytes:
        return b"%020d" % (20_000 + number)

    def settle(index_key: bytes, ending: op.Ending, delay_ms: int = 0) -> op.Operation:
        return op.Settle(_QUEUE, index_key, 1, 1 << 40, ending, delay_ms, b"n")

    def promoted(number: int) -> bytes:
        return queue_keys.due_key(id_(number), history.NOW_MS + 1)

    def first(number: int) -> bytes:
        return queue_keys.ready_key(id_(number), history.NOW_MS)

    def delete(*keys: bytes) -> op.Operation:
        return txn([], [delete_range(_QUEUE + key) for key in keys])

    claim, dead = op.Claim(_QUEUE, 9, 1, None), queue_keys.dead_key(id_(3))
    messages = [*[_tagged(b"a")] * 5, _tagged(b"b", b"name"), _tagged(b"b", priority=3), _enqueue()]
    yield _request(op.LeaseGrant(1, 60), txn([], messages), claim)
    yield _request(op.Cancel(_QUEUE, id_(1)), settle(first(0), op.Ending.DEAD), claim)
    yield _request(op.Requeue(_QUEUE, id_(0)), settle(promoted(2), op.Ending.DONE), claim)
    yield _request(settle(promoted(3), op.Ending.DEAD), op.LeaseRevoke(1), op.LeaseGrant(1, 60))
    yield _request(claim, settle(first(5), op.Ending.RETRY), _tagged(b"", b"name"))
    # A late success, and the requeue and the purge of release 0.1
    yield _request(delete(queue_keys.BODIES + id_(5), dead), put(_QUEUE + first(3), b"0"), claim)
    yield _request(settle(promoted(4), op.Ending.DONE))
    yield _request(delete(promoted(0), queue_keys.BODIES + id_(0)), _tagged(b"a"), claim)


def _unique_names() -> Entries:
    def send(count: int, window_ms: int) -> list[op.Operation]:
        return [_tagged(b"", b"%d" % number, window_ms) for number in range(count)]

    yield _request(txn([], [*send(300, 1000), *send(2, 0)]), op.Claim(_QUEUE, 20, 0, None))
    yield _request(*(op.Cancel(_QUEUE, b"%020d" % number) for number in range(20_020, 20_290)))
    for after_ms in (999, 500, 1500):  # the clock goes back once
        yield _request(*send(2, 700), after_ms=after_ms)
    yield _leader(op.LeaderAlarm(op.Alarm.NOSPACE, True))
    yield _request(op.Cancel(_QUEUE, b""), after_ms=8000)
    yield _request(txn([], send(2, 0)), after_ms=9000)


def _extended(
    group: bytes = b"",
    name: bytes = b"",
    *,
    delay_ms: int = 0,
    window_ms: int = 0,
    expires_ms: int = 0,
    limit: int = 0,
    flags: int = 0,
) -> op.Operation:
    tagged = _QUEUE, b"m", delay_ms, 0, 0, 0, group, name, window_ms
    return op.ExtendedEnqueue(*tagged, expires_ms, limit, flags, b"content")


def _id(number: int) -> bytes:
    """Returns the ID of a message that the first transaction of a part has added."""
    return b"%020d" % (20_000 + number)


def _end(number: int, ending: op.Ending, delay_ms: int = 0, attempts: int = 1) -> op.Operation:
    """Settles such a message, if it has not moved since."""
    index_key = queue_keys.ready_key(_id(number), history.NOW_MS)
    return op.Settle(
        _QUEUE, index_key, 1, 1 << 40, ending, delay_ms, b'{"attempts":%d,}' % attempts
    )


def _claim(count: int = 250) -> op.Operation:
    return op.Claim(_QUEUE, count, 1, None)


def _expiry() -> Entries:
    retry, brief = op.Ending.RETRY, _extended(expires_ms=100)
    named = [_extended(name=name, expires_ms=100) for name in (b"a", b"b", b"c")]
    window = _extended(name=b"d", window_ms=9000, expires_ms=100)
    backlog = [*[_extended(b"g", expires_ms=100)] * 260, _tagged(b"g"), *[brief] * 260]
    yield _request(op.LeaseGrant(1, 60), txn([], [*[brief] * 7, *named, window]), _claim(7))
    yield _request(_end(0, retry, 9000), _end(1, retry, 9000, 0), _end(2, op.Ending.DEAD), *backlog)
    longer = [_extended(name=b"a", expires_ms=expires_ms) for expires_ms in (900, 500)]
    yield _request(txn([], longer), _tagged(b"", b"b"), _extended(delay_ms=50, expires_ms=51))
    late = _end(3, retry), _end(4, retry, 5, 0), _end(5, op.Ending.RELEASE)
    yield _request(*late, *named, window, op.LeaseRevoke(1), op.LeaseGrant(1, 60), after_ms=100)
    yield _request(*[_claim(1)] * 3, *[_claim()] * 4, after_ms=100)


def _group_limits() -> Entries:
    retry, done = op.Ending.RETRY, op.Ending.DONE
    first = [_extended(b"a", limit=limit) for limit in (4, 4, 4, 4, 3, 0, 9, 9)]
    delayed = [_extended(b"b"), *[_extended(group, delay_ms=500) for group in (b"b", b"c")]]
    yield _request(op.LeaseGrant(1, 60), txn([], [*first, *delayed]), _claim())
    yield _request(_end(0, retry, 100), _end(1, retry), _end(2, op.Ending.DEAD), _end(8, done))
    yield _request(_claim(), op.Requeue(_QUEUE, _id(2)), _claim(), after_ms=100)
    yield _request(op.Cancel(_QUEUE, _id(5)), _claim(), _end(3, retry, 9000), after_ms=200)
    late = [_extended(b"d", delay_ms=100, limit=100)] * 260
    yield _request(op.Cancel(_QUEUE, _id(3)), *late, after_ms=300)
    yield _request(*[_claim(1)] * 3, _claim(), after_ms=500)


def _replacements() -> Entries:
    def replace(group: bytes, name: bytes, delay_ms: int = 0, limit: int = 0) -> op.Operation:
        return _extended(group, name, delay_ms=delay_ms, limit=limit, flags=op.MessageFlag.REPLACE)

    terms = (b"", b"a"), (b"", b"b"), (b"g", b"c"), (b"g", b"d"), (b"h", b"e"), (b"", b"f")
    old, new = [_extended(*one) for one in terms], [replace(*one) for one in terms]
    yield _request(op.LeaseGrant(1, 60), txn([], [*old, _tagged(b"g")]), _claim(2))
    yield _request(_end(1, op.Ending.RETRY, 9000), txn([], [*new, *new, old[0]]), after_ms=10)
    yield _request(_end(0, op.Ending.DEAD), replace(b"h", b"e", limit=2), after_ms=20)
    yield _request(replace(b"g", b"d", 500), replace(b"g", b"d"), _claim(), after_ms=30)
    yield _request(op.LeaseRevoke(1), op.LeaseGrant(1, 60), _claim(), *old, *new, after_ms=40)


def _cancellations() -> Entries:
    def cancel(message_id: bytes = b"", name: bytes = b"", flags: int = 1) -> op.Operation:
        return op.ExtendedCancel(_QUEUE, message_id, name, flags)

    named = _tagged(b"", b"name")
    messages = [*[_enqueue()] * 3, _tagged(b"g"), named, _tagged(b"g")]
    yield _request(op.LeaseGrant(1, 60), txn([], messages), _claim(), cancel())
    yield _request(cancel(_id(0), flags=0), *(cancel(_id(number)) for number in (0, 0, 1, 2, 3)))
    yield _request(_end(0, op.Ending.RETRY, 50), _end(1, op.Ending.DEAD), _claim())
    yield _request(
        _end(3, op.Ending.RELEASE), named, _claim(), named, cancel(name=b"name", flags=0)
    )
    yield _leader(op.LeaderAlarm(op.Alarm.NOSPACE, True))
    yield _request(_extended(), cancel(name=b"name"), range_(_QUEUE, b"r"), op.LeaseRevoke(1))
    yield _request(op.Claim(_QUEUE, 9, 0, None))


def _rate_limits() -> Entries:
    def hit(name: bytes, amount: int = 1, limit: int | None = None) -> op.Operation:
        return op.Hit(b"r/", name, amount, 1000, limit, 25, 0)

    yield _request(*(hit(b"%d" % number) for number in range(26)))
    yield _request(put(b"r/1", b"foreign"), hit(b"1"), hit(b"2", (1 << 63) - 1), hit(b"3", 0))
    for after_ms in (1000, 1500, 2200, 900, 9000):  # the clock goes back once
        yield _request(hit(b"a", 2, 3), hit(b"a", 1, 3), after_ms=after_ms)
    yield _request(*[hit(b"a", 0)] * 2, after_ms=20_000)


def _auth() -> Entries:
    key, secret = "t" * 40, b"s" * 32
    grants = ((auth.Permission.READWRITE, *_KEYS),)
    yield _request(op.SessionOpen(1), op.LeaseGrant(1, 60))
    yield _request(
        op.SessionHeader(1, 1, 0),
        *(auth.AuthEnable(secret), auth.UserAdd("root", b"h"), auth.AuthEnable(secret)),
        *(auth.UserGrant("root", "root"), auth.AuthEnable(secret), auth.UserDelete("root")),
        *(auth.UserAdd(name, b"h") for name in ("", "ann", "ann")),
        *(auth.RoleAdd(name) for name in ("", "readers", "readers")),
        *(auth.UserGrant("bob", "readers"), auth.UserGrant("ann", "writers")),
        *(auth.UserRevoke("ann", "readers"), auth.RoleRevoke("readers", *_KEYS)),
        auth.RoleGrant("readers", auth.Permission.READ, *_KEYS),
        auth.RoleGrant("readers", auth.Permission.READ, _MIB, b""),
        auth.UserGrant("ann", "readers"),
        *(auth.TokenAdd(user, key, grants, ()) for user in ("root", "ann", "app", "app")),
        *(auth.TokenAdd("bob", "b" * 40, (), ()), auth.TokenRevoke("bob", 0)),
        *(auth.AuthStatus(), auth.ListUsers(), auth.ListRoles(), auth.TokenGet(key)),
        *(auth.UserGet("ann"), auth.RoleGet("readers"), auth.CredentialsGet("ann")),
    )
    yield _request(auth.TokenHeader(key), op.SessionOpen(2), op.LeaseGrant(2, 60))
    attempts = (
        *(put(_key(0), b""), put(b"other", b""), put(b"", b""), range_(*_KEYS)),
        *(put(_key(1), b"", lease=2), op.LeaseRevoke(1), op.LeaseGrant(0, 9), op.ListLeases()),
        *(op.Compact(2, False), auth.ListUsers(), auth.PermissionCheck(auth.Need.READ, *_KEYS)),
    )
    callers = (
        *(auth.TokenHeader(key), auth.TokenHeader("u" * 40), auth.UserHeader("ann", 1, 0)),
        *(auth.UserHeader(user, 99, flags) for user in ("ann", "") for flags in (1, 3)),
    )
    for number, attempt in enumerate(attempts, 1):
        yield _request(auth.TokenHeader(key), op.SessionHeader(2, number, 0), attempt)
        for sequence, caller in enumerate(callers, 10 * number):
            yield _request(op.SessionHeader(1, sequence, 0), caller, attempt)


def _new_timeline() -> Entries:
    """A gateway's write names an auth revision, so the jump of that revision decides its fate."""
    yield _fill(3)
    yield _request(auth.UserAdd("root", b"h"), auth.UserGrant("root", "root"))
    yield _request(auth.AuthEnable(b"s" * 32))
    yield _leader(op.NewTimeline(history.NOW_MS))
    yield _request(auth.UserChangePassword("root", b"new"), auth.AuthStatus())
    for revision in (99, history.NOW_MS * 1000 + 99):
        yield _request(auth.UserHeader("root", revision, 0), put(_key(revision), b""))
    yield _request(range_(*_KEYS, revision=2), op.LeaseGrant(0, 9))


def _returned_bytes() -> Entries:
    yield _fill(4, _MIB[:-1000])
    yield _request(*[range_(*_KEYS)] * 3, *[put(_key(0), b"", ignore_value=True)] * 6)
    yield _request(txn([], [range_(*_KEYS)] * 4 + [delete_range(*_KEYS, prev_kv=True)]))


def _returned_keys() -> Entries:
    yield _fill(1000)
    yield _request(*[txn([], [op.Add(b"n", 1, 0), range_(*_KEYS)])] * 102)


def _comparisons() -> Entries:
    yield _fill(30, bytes(100_000))
    yield _request(*[txn([_exists(*_KEYS)], [op.Add(b"ranges", 1, 0)])] * 120)
    yield _request(*[txn([_exists(_key(0))], [op.Add(b"keys", 1, 0)])] * 3500)


def _counts() -> Entries:
    yield _fill(500)
    for revision in (0, 400):
        count = range_(*_KEYS, revision=revision, limit=1)
        yield _request(*[txn([], [count, op.Add(b"%d" % revision, 1, 0)])] * 600)


def _claims() -> Entries:
    yield _request(op.LeaseGrant(1, 60))
    for _ in range(2):
        yield _request(*[_enqueue()] * 2700)
    yield _request(*[op.Claim(_QUEUE, 250, 1, None)] * 21)
    yield _request(op.Claim(_QUEUE, 10, 1, None))


def _expired_messages() -> Entries:
    yield _request(op.LeaseGrant(1, 60))
    for group in (b"", b"g"):
        yield _request(*[_extended(group, expires_ms=1)] * 2700)
    yield _request(*[_claim(1)] * 23, after_ms=1)


def _freed_slots() -> Entries:
    groups = [b"%d" % number for number in range(27)]
    firsts = [_extended(group, limit=1) for group in groups * 2]
    yield _request(op.LeaseGrant(1, 60), txn([], firsts), _claim())
    yield _request(*(_extended(group, limit=100) for group in groups * 99))
    yield _request(*(_end(number, op.Ending.DONE) for number in range(len(groups))))


def _bypassed_messages() -> Entries:
    for number in range(5200):  # each has expired when the next one is sent
        yield _request(_extended(name=b"name", expires_ms=1), after_ms=number)
    yield _request(*[op.ExtendedCancel(_QUEUE, b"", b"name", 0)] * 2)


# The parts whose store starts as a restore leaves it
_RESTORED = {
    "restored backup": Timeline(7, is_pending=True),
    "restored snapshot of etcd": Timeline(7, is_pending=True, keeps_revision=True),
}
type _Parts = dict[str, Callable[[], Entries]]
ORDINARY: _Parts = {
    "every operation": lambda: (entry.data for entry in history.first_version_entries()),
    "keys": _keys,
    "refusals": _refusals,
    "long keys": _long_keys,
    "sessions": _sessions,
    "leases": _leases,
    "queues": _queues,
    "paused queues": _paused_queues,
    "rate limits": _rate_limits,
    "auth": _auth,
    **dict.fromkeys(_RESTORED, _new_timeline),
    "groups": _groups,
    "unique names": _unique_names,
    "expiry": _expiry,
    "group limits": _group_limits,
    "replacements": _replacements,
    "cancellations": _cancellations,
}
EXHAUSTING: _Parts = {
    "too many returned bytes": _returned_bytes,
    "too many returned keys": _returned_keys,
    "too many comparisons": _comparisons,
    "too many counts": _counts,
    "too many claims": _claims,
    "too many expired messages": _expired_messages,
    "too many freed slots": _freed_slots,
    "too many bypassed messages": _bypassed_messages,
}
PARTS = ORDINARY | EXHAUSTING


def results_of(part: str, engine: str, folder: Path) -> dict[str, str]:
    """Applies a part to a new store. Returns a hash of the replies, and the digest of the state."""
    replies = blake2b(digest_size=16)
    with closing(ENGINES[engine](folder, node_id=1)) as store:
        if part in _RESTORED:
            store._state.timeline = _RESTORED[part]
        for data in PARTS[part]():
            for reply in apply_data(store, data, history.TERM):
                replies.update(pack(without_messages(reply)))
        return {"replies": replies.hexdigest(), "state": digest_of(store).value.hex()}


def without_messages(reply: bytes) -> list[object]:
    results = unpack(reply)
    return [result if result[0] == Code.OK else result[:2] for result in results]


def all_results(empty_folder: Callable[[], Path]) -> bytes:
    """Returns the contents of RESULTS_FILE."""
    results = {part: results_of(part, "memory", empty_folder()) for part in PARTS}
    return json.dumps(results, indent=1).encode() + b"\n"

"""The encoding of client requests and their results, shared by engines, node and client.

A *request* is a sequence of operations. The client encodes the request once as msgpack
(`encode_request`). Leader, log and peers carry these bytes unchanged until the engine applies the
request. A reply is the sequence of results in the same order (`encode_results`).

The operations of a request are applied in order, each at its own revision. A TXN applies several
operations at one revision. An operation is an array that begins with its code. validation.py checks
the other elements:

    [PUT, key, value, lease, flags]                            flags: Flag values, or'ed
    [DELETE_RANGE, key, range_end, flags]
    [RANGE, key, range_end, limit, revision, flags]
    [FILTERED_RANGE, key, range_end, limit, revision, flags, sort_order, sort_target,
        min_mod_revision, max_mod_revision, min_create_revision, max_create_revision]
    [TXN, [compare, ...], [operation, ...], [operation, ...]]  the last two: success, failure
        compare = [result, target, key, range_end, operand]    operand: bytes for VALUE, else int
    [EXTENDED_PUT, key, value, lease, flags, ttl_s]            ttl_s: the key gets its own lease
    [ADD, key, amount, flags]                                  the value is a number in digits
    [CLAIM, prefix, claims, counts, lease]                     three prefixes, see `claim`
    [COMPACT, revision, physical]
    [LEASE_GRANT, lease, ttl_s]                                lease 0: the engine chooses an id
    [SHARED_LEASE_GRANT, lease, ttl_s]                         for recipes; works in a full store
    [LEASE_REVOKE, lease]  [LEASE_KEEP_ALIVE, lease]  [LEASE_TIME_TO_LIVE, lease, keys]  [LEASES]
    [HASH, revision]  [ALARMS]
    [ALARM_CHANGE, alarm, is_on]                  a cleared alarm returns if its cause remains
    [UNQUARANTINE, node_id]                       the node's replica may serve clients again
    [SESSION, session, sequence, answered_below]               optional header
    [SESSION_OPEN, session]  [SESSION_CLOSE, session]
    [AS, ...]  [AS_TOKEN, key]  [AUTH, action, ...]            users, roles, tokens: auth_ops.py

A result is an array that begins with its status (OK or an error code):

    PUT                 [OK, revision, prev | None]
    DELETE_RANGE        [OK, revision, deleted, [prev, ...]]
    RANGE               [OK, revision, [kv, ...], more, count]
    TXN                 [OK, revision, succeeded, [result, ...]]
    EXTENDED_PUT        [OK, revision, prev | None, key | None]            None: nothing was stored
    ADD                 [OK, revision, number]
    CLAIM               [OK, revision, kv | None, count]                   None: no key is free
    LEASE_GRANT         [OK, revision, lease, ttl_s]           also of SHARED_LEASE_GRANT
    LEASE_KEEP_ALIVE    [OK, revision, ttl_s]                  ttl_s 0: no such lease
    LEASE_TIME_TO_LIVE  [OK, revision, ttl_s, granted_ttl_s, [key, ...]]   ttl_s -1: no such lease
    LEASES              [OK, revision, [lease, ...]]
    HASH                [OK, revision, hash, compact_revision, hash_revision]
    ALARMS              [OK, revision, [alarm, ...], [[node_id, directory_id], ...]]   quarantined
    LEASE_REVOKE, COMPACT, ALARM_CHANGE, UNQUARANTINE, SESSION_OPEN and _CLOSE  [OK, revision]
    error               [code, message]

A header (SESSION, AS, AS_TOKEN) has no result. A kv is [key, value, create_revision, mod_revision,
version, lease]. Keys and values are bytes. `range_end` has the same meaning as in etcd. If
`range_end` is b"", the range is the single key. If `range_end` is b"\\0", the range contains all
keys from `key` on. Otherwise the range ends before `range_end`.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum, IntFlag
from typing import Any, NamedTuple, TypeAlias

import msgpack

from metastore.transport.limits import REQUEST_BYTES_MAX as REQUEST_BYTES_MAX
from metastore.transport.protocol import validation
from metastore.transport.protocol.validation import OPERATIONS_MAX as OPERATIONS_MAX
from metastore.transport.protocol.validation import MalformedRequest as MalformedRequest
from metastore.transport.protocol.validation import is_read_only as is_read_only

Operation: TypeAlias = Sequence[Any]
Result: TypeAlias = Sequence[Any]


class Op(IntEnum):
    PUT = validation.PUT
    DELETE_RANGE = validation.DELETE_RANGE
    RANGE = validation.RANGE
    FILTERED_RANGE = validation.FILTERED_RANGE
    TXN = validation.TXN
    COMPACT = validation.COMPACT
    LEASE_GRANT = validation.LEASE_GRANT
    LEASE_REVOKE = validation.LEASE_REVOKE
    LEASE_KEEP_ALIVE = validation.LEASE_KEEP_ALIVE
    LEASE_TIME_TO_LIVE = validation.LEASE_TIME_TO_LIVE
    LEASES = validation.LEASES
    HASH = validation.HASH
    SESSION = validation.SESSION
    SESSION_OPEN = validation.SESSION_OPEN
    SESSION_CLOSE = validation.SESSION_CLOSE
    ALARMS = validation.ALARMS
    ALARM_CHANGE = validation.ALARM_CHANGE
    UNQUARANTINE = validation.UNQUARANTINE
    EXTENDED_PUT = validation.EXTENDED_PUT
    ADD = validation.ADD
    CLAIM = validation.CLAIM
    SHARED_LEASE_GRANT = validation.SHARED_LEASE_GRANT
    AS = validation.AS  # auth_ops.py describes AS, AS_TOKEN and AUTH
    AS_TOKEN = validation.AS_TOKEN
    AUTH = validation.AUTH
    # Proposed only by the leader itself, see encode_internal:
    # [LEASE_EXPIRE, lease, renewed_at as seen by the leader].
    LEASE_EXPIRE = validation.LEASE_EXPIRE
    # [LEASE_CHECKPOINT, lease, renewed_at, remaining_s].
    LEASE_CHECKPOINT = validation.LEASE_CHECKPOINT
    # [LEASE_STAMP, boot_id, uptime_ms, wall_ms]: all earlier grants and renewals were before this.
    LEASE_STAMP = validation.LEASE_STAMP
    # [LEASE_RESUME, boot_id, uptime_ms, wall_ms]: counts the time since the stamp of each lease.
    LEASE_RESUME = validation.LEASE_RESUME
    # [NEW_HISTORY, wall_ms]: the first operation after a restore; see engines/history.py.
    NEW_HISTORY = validation.NEW_HISTORY
    ALARM = validation.ALARM  # [ALARM, alarm, is_on]
    # [QUARANTINE, node_id, directory_id, is_on]: for a replica whose data differ.
    QUARANTINE = validation.QUARANTINE
    CHECK = validation.CHECK  # [CHECK]: each replica computes the digest of its state at this entry


class Stamp(NamedTuple):
    """The readings of the clocks of a machine, as in LEASE_STAMP and LEASE_RESUME.

    `uptime_ms` is steady, but two values are comparable only if their `boot_id` is the same.
    `wall_ms` counts from 1970, and jumps when somebody sets the clock."""

    boot_id: int
    uptime_ms: int
    wall_ms: int


# The operations that etcd does not have, and that read and write in one step.
ATOMIC_OPERATIONS = frozenset((validation.EXTENDED_PUT, validation.ADD, validation.CLAIM))


class Flag(IntFlag):
    """Flags of the operations on keys. An operation ignores flags that do not apply to it."""

    PREV_KV = 1
    IGNORE_VALUE = 2
    IGNORE_LEASE = 4
    KEYS_ONLY = 8
    COUNT_ONLY = 16
    NO_COUNT = 32  # `count` is the number of returned items; avoids reading the whole range
    IF_ABSENT = 64  # EXTENDED_PUT stores nothing if the key exists
    SEQUENTIAL = 128  # EXTENDED_PUT appends a number to the key, greater than all earlier ones
    RESERVE = 256  # EXTENDED_PUT and ADD work in a full store, so that consumers can empty it


class SortOrder(IntEnum):
    NONE = 0
    ASCEND = 1
    DESCEND = 2


class SortTarget(IntEnum):
    KEY = 0
    VERSION = 1
    CREATE = 2
    MOD = 3
    VALUE = 4


class CompareResult(IntEnum):
    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class CompareTarget(IntEnum):
    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class Alarm(IntEnum):
    """A state in which the cluster refuses writes: the store is full, or its replicas differ."""

    NOSPACE = 1
    CORRUPT = 2


class Code(IntEnum):
    """The status of a result. The non-zero values are gRPC status codes, used as in etcd."""

    OK = 0
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    DATA_LOSS = 15


# The limit of a transaction, for its comparisons and for the operations of each branch. The limit
# of a nested transaction is lower by the length of the longest list around it.
TXN_OPERATIONS_MAX = 128

KEY_NOT_PROVIDED = "etcdserver: key is not provided"
FUTURE_REVISION = "etcdserver: mvcc: required revision is a future revision"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
KEY_NOT_FOUND = "etcdserver: key not found"
VALUE_PROVIDED = "etcdserver: value is provided"
LEASE_PROVIDED = "etcdserver: lease is provided"
LEASE_NOT_FOUND = "etcdserver: requested lease not found"
LEASE_EXISTS = "etcdserver: lease already exists"
LEASE_TTL_TOO_LARGE = "etcdserver: too large lease TTL"
DUPLICATE_KEY = "etcdserver: duplicate key given in txn request"
TOO_MANY_OPERATIONS = "etcdserver: too many operations in txn request"
INVALID_SORT_OPTION = "etcdserver: invalid sort option"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
CORRUPT_CLUSTER = "etcdserver: corrupt cluster"
# Messages of MetaStore only; etcd has no sessions.
SESSION_NOT_FOUND = "metastore: session not found"
SESSION_ANSWERED = "metastore: this command of the session was answered before"
REPLY_TOO_LARGE = "metastore: applied before; the reply was too large to be stored"


# One packer is shared, because a new packer allocates a quarter of a megabyte even for a few bytes.
# All threads can use it: packing plain values never switches threads, and a failed call leaves no
# data in the packer.
_pack: Callable[[object], bytes] = msgpack.Packer().pack


def put(
    key: bytes,
    value: bytes,
    *,
    lease: int = 0,
    prev_kv: bool = False,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> Operation:
    """Returns a PUT operation. `lease` is a lease id; 0 means no lease."""
    return (validation.PUT, key, value, lease, prev_kv | ignore_value << 1 | ignore_lease << 2)


def claim(prefix: bytes, claims: bytes, counts: bytes = b"", lease: int = 0) -> Operation:
    """Returns a CLAIM operation. It finds the first key `prefix + name` for which there is no key
    `claims + name`, and creates the latter with the lease. Unless `counts` is empty, it also adds 1
    to `counts + name`."""
    return (validation.CLAIM, prefix, claims, counts, lease)


def prefix_end(prefix: bytes) -> bytes:
    """Returns the `range_end` of all keys that start with `prefix`."""
    kept = prefix.rstrip(b"\xff")
    # A prefix of only 0xff bytes has no successor, so its range has no end.
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else b"\0"


def ranges_of(operation: Operation) -> list[tuple[bytes, bytes]]:
    """Returns (key, range_end) of all keys that one of ATOMIC_OPERATIONS can read or write."""
    if operation[0] == validation.CLAIM:
        return [(prefix, prefix_end(prefix)) for prefix in operation[1:4] if prefix]
    is_prefix = operation[0] == validation.EXTENDED_PUT and operation[4] & Flag.SEQUENTIAL
    return [(operation[1], prefix_end(operation[1]) if is_prefix else b"")]


def delete_range(key: bytes, range_end: bytes = b"", *, prev_kv: bool = False) -> Operation:
    """Returns a DELETE_RANGE operation."""
    return (validation.DELETE_RANGE, key, range_end, int(prev_kv))


def range_(
    key: bytes,
    range_end: bytes = b"",
    *,
    limit: int = 0,
    revision: int = 0,
    keys_only: bool = False,
    count_only: bool = False,
    no_count: bool = False,
) -> Operation:
    """Returns a RANGE operation. `limit` 0 means no limit; `revision` 0 means the newest one."""
    flags = keys_only << 3 | count_only << 4 | no_count << 5
    return (validation.RANGE, key, range_end, limit, revision, flags)


def filtered_range(
    plain: Operation,
    *,
    sort_order: int = SortOrder.NONE,
    sort_target: int = SortTarget.KEY,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
) -> Operation:
    """Returns a FILTERED_RANGE operation: `plain` (made by `range_`) with an order and filters.
    A bound of 0 means no bound."""
    bounds = (min_mod_revision, max_mod_revision, min_create_revision, max_create_revision)
    return (validation.FILTERED_RANGE, *plain[1:], int(sort_order), int(sort_target), *bounds)


def compare(
    target: int, result: int, key: bytes, operand: bytes | int, range_end: bytes = b""
) -> Sequence[Any]:
    """Returns one comparison of a TXN. `target` is a CompareTarget, `result` a CompareResult."""
    return (int(result), int(target), key, range_end, operand)


def txn(
    compares: Sequence[Sequence[Any]],
    success: Sequence[Operation] = (),
    failure: Sequence[Operation] = (),
) -> Operation:
    """Returns a TXN operation. `success` is applied if all `compares` hold, else `failure`."""
    return (validation.TXN, tuple(compares), tuple(success), tuple(failure))


def encode_request(operations: Sequence[Operation]) -> bytes:
    return _pack(operations)


def decode_request(data: bytes) -> Sequence[Operation]:
    """Returns the checked operations of a request. Raises MalformedRequest if `data` is not a valid
    request, and no other exception."""
    operations = _unpack_array(data)
    if not operations:
        raise MalformedRequest("a request without operations")
    validation.check_operations(operations)
    return operations


def _unpack_array(data: bytes) -> tuple[Any, ...]:
    try:
        found = msgpack.unpackb(data, use_list=False, strict_map_key=True)
    except Exception as error:
        raise MalformedRequest(f"not msgpack: {error}") from None
    if type(found) is not tuple:
        raise MalformedRequest("not an array")
    return found


def encode_results(results: Sequence[Result]) -> bytes:
    return _pack(results)


def decode_results(data: bytes) -> Sequence[Result]:
    return msgpack.unpackb(data, use_list=False)  # type: ignore[no-any-return]


def encode_batch(requests: Sequence[bytes]) -> bytes:
    """Returns the data of one log entry: an array with the encoded requests of many clients."""
    return _pack(requests)


def decode_batch(data: bytes) -> Sequence[bytes]:
    """Returns the elements of a log entry's data without checking them.
    Raises MalformedRequest if `data` is not an array."""
    return _unpack_array(data) if data else ()


def encode_internal(term: int, operations: Sequence[Operation]) -> bytes:
    """Returns the data of a log entry that the leader itself proposes.

    Replicas ignore the operations if the entry has another term than `term`. Clients cannot create
    such an entry, because their requests are always bytes inside an array.
    """
    return _pack((None, term, _pack(operations)))


def decode_internal_or_none(batch: Sequence[Any]) -> tuple[int, Sequence[Operation]] | None:
    """Decodes the result of `decode_batch` if the leader itself proposed the entry.

    Returns (term, operations), or None if the entry contains client requests. Raises
    MalformedRequest if the entry is the leader's but is malformed.
    """
    if len(batch) != 3 or batch[0] is not None:
        return None
    _, term, data = batch
    if type(term) is not int or type(data) is not bytes:
        raise MalformedRequest("an internal entry is [nil, term, operations]")
    operations = _unpack_array(data)
    for operation in operations:
        validation.check_operation(operation, shapes=validation.INTERNAL_SHAPES)
    return term, operations

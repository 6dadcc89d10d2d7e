"""The error results of key operations, and the checks that do not depend on the state.

These are the checks of fields, and of keys that are written twice. The size of a transaction is
limited by a setting, so the node checks it before the log (requests/request_handler.py).

Every operation that creates keys passes `_key_refusal` before its first change, except for a Hit,
whose fields are too short to exceed the limit.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import NamedTuple

from metastore.engines.records import NO_END
from metastore.transport.protocol import rules, schema
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import (
    AtomicOperation,
    DeleteRange,
    Enqueue,
    ExtendedPut,
    Flag,
    Operation,
    Put,
    Range,
    Txn,
    TxnStep,
)
from metastore.transport.protocol.queue_keys import TAKEN
from metastore.transport.protocol.results import Failure

NO_SUCH_LEASE = Reason.LEASE_NOT_FOUND.failure
IN_THE_FUTURE = Reason.FUTURE_REVISION.failure
COMPACTED_AWAY = Reason.COMPACTED.failure
TTL_TOO_LARGE = Reason.LEASE_TTL_TOO_LARGE.failure
TOO_MANY_LEASES = Reason.TOO_MANY_LEASES.failure
NO_KEY = Reason.KEY_NOT_PROVIDED.failure
NO_SUCH_KEY = Reason.KEY_NOT_FOUND.failure
NEEDLESS_VALUE = Reason.VALUE_PROVIDED.failure
NEEDLESS_LEASE = Reason.LEASE_PROVIDED.failure
KEY_TWICE = Reason.DUPLICATE_KEY.failure
NOT_A_NUMBER = Reason.NOT_A_NUMBER.failure
NUMBER_TOO_LARGE = Reason.NUMBER_TOO_LARGE.failure

IGNORES = Flag.IGNORE_VALUE | Flag.IGNORE_LEASE


def _key_refusal(key: bytes, suffix_bytes: int = 0) -> Failure | None:
    """Returns an error if the key cannot be stored with a suffix of this length, else None."""
    if len(key) + suffix_bytes > rules.KEY_BYTES_MAX:
        return Reason.KEY_TOO_LONG.failure
    return None if key else NO_KEY


def queue_refusal(queue: bytes) -> Failure | None:
    """Leaves room for the longest key of a queue, so that every message can also be claimed."""
    return _key_refusal(queue, len(TAKEN) + rules.INDEX_KEY_BYTES)


def put_refusal(operation: Put) -> Failure | None:
    """Returns an error if the put is not well-formed, else None."""
    if refusal := _key_refusal(operation.key):
        return refusal
    if operation.flags & Flag.IGNORE_VALUE and operation.value:
        return NEEDLESS_VALUE
    if operation.flags & Flag.IGNORE_LEASE and operation.lease:
        return NEEDLESS_LEASE
    return None


def txn_refusal(operation: Txn) -> Failure | None:
    """Returns the error result for an invalid Txn operation, or None if the operation is valid."""
    refusal = _fields_refusal(operation)
    if refusal is None and _writes_or_none(operation) is None:
        return KEY_TWICE
    return refusal


def _fields_refusal(operation: Txn) -> Failure | None:
    """Returns the first error in the fields of a transaction, or None."""
    if not all(compare.key for compare in operation.compares):
        return NO_KEY
    for step in operation.steps:
        refusal = _field_refusal(step)
        if refusal is not None:
            return refusal
    return None


def _field_refusal(operation: TxnStep) -> Failure | None:
    match operation:
        case Put():
            return put_refusal(operation)
        case Txn():
            return _fields_refusal(operation)
        case Range() | DeleteRange():
            return None if operation.key else NO_KEY
    return atomic_refusal(operation)


def atomic_refusal(operation: AtomicOperation) -> Failure | None:
    """Returns an error if the operation is not well-formed, else None."""
    if isinstance(operation, Enqueue):
        return queue_refusal(operation.queue)
    is_sequential = isinstance(operation, ExtendedPut) and operation.flags & Flag.SEQUENTIAL
    if refusal := _key_refusal(operation.key, rules.SEQUENCE_DIGITS if is_sequential else 0):
        return refusal
    if isinstance(operation, ExtendedPut):
        if operation.lease and operation.ttl_s:
            return NEEDLESS_LEASE
        return TTL_TOO_LARGE if operation.ttl_s > rules.LEASE_TTL_MAX_S else None
    return None


def writes_twice(operations: Sequence[Operation]) -> bool:
    """Returns whether two of these puts and deletes write the same key."""
    return _writes_or_none(schema.txn((), operations)) is None


class _Writes(NamedTuple):
    """The keys that one step of a branch can write, whatever the results of its comparisons are."""

    puts: Sequence[bytes]
    deletes: Sequence[tuple[bytes, bytes | None]]  # [start, end); no upper bound if end is None


def _writes_or_none(operation: Txn) -> _Writes | None:
    """Returns all keys that the operation can write. Returns None if two steps of one branch, at
    any nesting level, can write the same key. Two deletes of the same key are allowed, because the
    second one finds nothing."""
    puts: set[bytes] = set()
    deletes: list[tuple[bytes, bytes | None]] = []
    for branch in (operation.success, operation.failure):
        steps: list[_Writes] = []
        for nested in branch:
            step = _step_or_none(nested)
            if step is None:
                return None
            steps.append(step)
        if _collide(steps):
            return None
        for step in steps:
            puts.update(step.puts)
            deletes.extend(step.deletes)
    return _Writes(tuple(puts), deletes)


def _step_or_none(operation: Operation) -> _Writes | None:
    match operation:
        case Put(key=key):
            return _Writes((key,), ())
        case DeleteRange(key=key, range_end=range_end):
            end = None if range_end == NO_END else range_end or key + b"\x00"
            return _Writes((), ((key, end),))
        case Txn():
            return _writes_or_none(operation)
    return _Writes((), ())


def _collide(steps: Sequence[_Writes]) -> bool:
    """Returns whether two steps can write the same key. A delete collides if its range contains
    more puts of the whole branch than of its own step."""
    if len(steps) < 2:
        return False
    keys = sorted(key for step in steps for key in step.puts)
    if len(keys) != len(set(keys)):
        return True
    for step in steps:
        if step.deletes and len(step.puts) < len(keys):
            own = sorted(step.puts)
            if any(_count(keys, *span) > _count(own, *span) for span in step.deletes):
                return True
    return False


def _count(keys: Sequence[bytes], start: bytes, end: bytes | None) -> int:
    """Returns how many of the sorted keys are in [start, end)."""
    first = bisect_left(keys, start)
    return (len(keys) if end is None else bisect_left(keys, end, first)) - first

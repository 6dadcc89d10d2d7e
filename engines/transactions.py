"""Executes transactions: all checks are complete before the first write.

Used by mvcc.py. A transaction is executed in three steps, as in etcd:

1. Check that the operation is well formed, independently of the state.
2. Select the branches, and resolve their atomic operations into puts (atomic_operations.py). Both
   use the state before the transaction, also in nested transactions.
3. Check that every operation on the selected branches can be applied.

After these steps, no write can fail.
"""

from collections.abc import Callable, Iterator, Sequence
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple, Protocol, TypeAlias

from metastore.engines.atomic_operations import Cursors, Refused, Resolved, Resolver
from metastore.engines.error_results import (
    COMPACTED_AWAY,
    IGNORES,
    IN_THE_FUTURE,
    KEY_TWICE,
    NO_SUCH_KEY,
    NO_SUCH_LEASE,
    TOO_MANY_LEASES,
)
from metastore.engines.reading.ranges import select, select_within
from metastore.engines.reading.response_budget import ResponseBudget
from metastore.engines.records import (
    CREATE,
    LEASE,
    MOD,
    VALUE,
    VERSION,
    Records,
    Sliced,
    at_once,
    tombstone,
)
from metastore.engines.txn_validation import atomic_refusal, txn_refusal, writes_twice
from metastore.transport.protocol.schema import (
    ATOMIC_OPERATIONS,
    CompareResult,
    CompareTarget,
    Op,
    Operation,
    Result,
)

_PUT, _DELETE_RANGE, _TXN = int(Op.PUT), int(Op.DELETE_RANGE), int(Op.TXN)
_FIELD = {
    CompareTarget.VERSION: VERSION,
    CompareTarget.CREATE: CREATE,
    CompareTarget.MOD: MOD,
    CompareTarget.VALUE: VALUE,
    CompareTarget.LEASE: LEASE,
}
_HOLDS: dict[int, Callable[[Any, Any], bool]] = {
    CompareResult.EQUAL: eq,
    CompareResult.GREATER: gt,
    CompareResult.LESS: lt,
    CompareResult.NOT_EQUAL: ne,
}
_NO_REVISION = 0  # in the result of a nested transaction, because etcd leaves its header empty

_Step: TypeAlias = "Operation | Resolved | _Plan"


class Keys(Protocol):
    """The part of the key space that a transaction uses; see KeySpace in mvcc.py."""

    records: Records
    room: ResponseBudget | None
    revision: int
    compacted_revision: int
    cursors: Cursors

    def range(self, operation: Operation) -> Result: ...
    def put_at(self, operation: Operation, revision: int) -> Result: ...
    def delete_range_at(self, operation: Operation, revision: int) -> Sliced[Result]: ...


class TxnLeases(Protocol):
    """The part of the lease table that a transaction uses; see Leases in leases.py."""

    @property
    def is_full(self) -> bool: ...
    def exists(self, lease: int) -> bool: ...
    def add_own(self, ttl_s: int, revision: int) -> int: ...


class _Plan(NamedTuple):
    """The selected branch of a transaction. A nested transaction in `steps` is also a plan."""

    succeeded: bool
    steps: list[_Step]


def execute(keys: Keys, leases: TxnLeases, operation: Operation) -> Sliced[Result]:
    """Executes a TXN operation and returns its result. Returns an error result, and writes nothing,
    if any check fails. Raises AnswerTooLarge if the transaction reads or compares more than
    `keys.room` allows."""
    return txn_refusal(operation) or (yield from _execute(keys, leases, operation))


def execute_atomic(keys: Keys, leases: TxnLeases, operation: Operation) -> Result:
    """Executes one of schema.ATOMIC_OPERATIONS, as a transaction of this one operation."""
    alone = (_TXN, (), (operation,), ())
    result = atomic_refusal(operation) or at_once(_execute(keys, leases, alone))
    return result if result[0] else result[3][0]


def _execute(keys: Keys, leases: TxnLeases, operation: Operation) -> Sliced[Result]:
    resolver = Resolver(keys.records, keys.cursors, keys.revision, keys.compacted_revision)
    try:
        plan = _plan(keys, resolver, operation)
        operations = list(_flat(plan, leases))
    except Refused as refused:
        return refused.result
    # The keys of resolved operations were not known when the transaction was validated.
    if resolver.is_used and len(operations) > 1 and writes_twice(operations):
        return KEY_TWICE
    refusal = _put_problem(keys.records, operations, leases.exists)
    refusal = refusal or _range_problem(keys, operations)
    if refusal is not None:
        return refusal
    results = yield from _run(keys, leases, plan, keys.revision + 1)
    return (0, keys.revision, plan.succeeded, results)


def _plan(keys: Keys, resolver: Resolver, operation: Operation) -> _Plan:
    _, compares, success, failure = operation
    succeeded = all(_compare(keys, compare) for compare in compares)
    steps: list[_Step] = []
    for step in success if succeeded else failure:
        if step[0] == _TXN:
            steps.append(_plan(keys, resolver, step))
        else:
            steps.append(resolver.resolve(step) if step[0] in ATOMIC_OPERATIONS else step)
    return _Plan(succeeded, steps)


def _compare(keys: Keys, compare: Sequence[Any]) -> bool:
    """Returns whether a comparison holds. A comparison of a range must hold for every key in it."""
    result, target, key, range_end, operand = compare
    if keys.room is None:
        found = select(keys.records, key, range_end)
    else:
        strips = target != CompareTarget.VALUE
        found = select_within(keys.room, keys.records, key, range_end, 0, 0, strips)
    if not found:
        if target == CompareTarget.VALUE:
            return False  # a missing key has no value, so no comparison of values holds
        found = [tombstone(key, 0)]
    holds, field = _HOLDS[result], _FIELD[target]
    return all(holds(record[field], operand) for record in found)


def _flat(plan: _Plan, leases: TxnLeases) -> Iterator[Operation]:
    """Yields the plain operations of the plan. Raises Refused."""
    for step in plan.steps:
        if isinstance(step, _Plan):
            yield from _flat(step, leases)
        elif isinstance(step, Resolved):
            if step.ttl_s and leases.is_full:
                raise Refused(TOO_MANY_LEASES)
            yield from step.puts
        else:
            yield step


def _put_problem(
    records: Records, operations: Sequence[Operation], lease_exists: Callable[[int], bool]
) -> Result | None:
    for operation in operations:
        if operation[0] == _PUT:
            _, key, _, lease, flags = operation
            if flags & IGNORES and records.get(key) is None:
                return NO_SUCH_KEY
            if lease and not lease_exists(lease):
                return NO_SUCH_LEASE
    return None


def _range_problem(keys: Keys, operations: Sequence[Operation]) -> Result | None:
    for operation in operations:
        if operation[0] not in (_PUT, _DELETE_RANGE) and operation[4]:
            if operation[4] > keys.revision:
                return IN_THE_FUTURE
            if operation[4] < keys.compacted_revision:
                return COMPACTED_AWAY
    return None


def _run(keys: Keys, leases: TxnLeases, plan: _Plan, revision: int) -> Sliced[list[Result]]:
    """Applies all writes at `revision`. Reads of the current state include the earlier writes."""
    results: list[Result] = []
    for step in plan.steps:
        if isinstance(step, _Plan):
            nested = yield from _run(keys, leases, step, revision)
            results.append((0, _NO_REVISION, step.succeeded, nested))
        elif isinstance(step, Resolved):
            for _, key, value, lease, flags in step.puts:
                own = leases.add_own(step.ttl_s, revision) if step.ttl_s else 0
                keys.put_at((_PUT, key, value, own or lease, flags), revision)
            results.append((0, keys.revision, *step.fields))
        elif step[0] == _PUT:
            results.append(keys.put_at(step, revision))
        elif step[0] == _DELETE_RANGE:
            results.append((yield from keys.delete_range_at(step, revision)))
        else:
            results.append(keys.range(step))
    return results

"""Executes transactions: all checks are complete before the first write.

Used by mvcc.py. A transaction is executed in three steps, as in etcd:

1. Check that the operation is well formed, independently of the state.
2. Select the branches, and resolve their atomic operations into puts. Both
   use the state before the transaction, also in nested transactions.
3. Check that every operation on the selected branches can be applied, and that they do not read
   too much.

After these steps, no write can fail.

The *atomic operations* ExtendedPut, Add and Enqueue read and write in one step. Without them, a
client would have to retry a transaction until no other client writes between its read and its
write.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple, Protocol, TypeAlias, cast

from msgspec import structs

from metastore.engines.leases import Leases
from metastore.engines.reading.ranges import pages, select_within
from metastore.engines.reading.response_budget import ResponseBudget
from metastore.engines.reading.write_costs import PlainOperation, WriteBudget
from metastore.engines.records import (
    CREATE,
    KEY,
    LEASE,
    MOD,
    SLICE_COST_OF_OPERATION,
    SLICE_COST_OF_SEARCH,
    VALUE,
    VERSION,
    KeyValue,
    Records,
    Sliced,
    tombstone,
)
from metastore.engines.validation import (
    COMPACTED_AWAY,
    IGNORES,
    IN_THE_FUTURE,
    KEY_TWICE,
    NO_SUCH_KEY,
    NO_SUCH_LEASE,
    NOT_A_NUMBER,
    NUMBER_TOO_LARGE,
    TOO_MANY_LEASES,
    atomic_refusal,
    txn_refusal,
    writes_twice,
)
from metastore.transport.protocol import rules
from metastore.transport.protocol.operations import (
    Add,
    AtomicOperation,
    Compare,
    CompareResult,
    CompareTarget,
    DeleteRange,
    Enqueue,
    ExtendedPut,
    Flag,
    Operation,
    Put,
    Range,
    Txn,
)
from metastore.transport.protocol.queue_keys import BODIES, join_value, ready_key, timed_key
from metastore.transport.protocol.results import (
    AddOk,
    DeleteOk,
    ExtendedPutOk,
    Failure,
    PutOk,
    RangeOk,
    Result,
    StoreOk,
    TxnOk,
)
from metastore.transport.protocol.schema import put

_NUMBER = re.compile(rb"-?[0-9]{1,19}")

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


class Resolved(NamedTuple):
    """The effect of one operation. `result` gets its revision when the puts are applied. With
    `ttl_s`, the key gets its own lease."""

    puts: Sequence[Put]
    result: StoreOk
    ttl_s: int = 0


class OperationRefused(Exception):
    """The state does not allow an operation. `result` is the error for its whole transaction."""

    def __init__(self, result: Failure) -> None:
        self.result = result


class Resolver:
    """Resolves the operations of one transaction. Must be created before its first write."""

    def __init__(self, keys: "TxnKeys") -> None:
        self.is_used = False
        self._keys = keys
        self._number = (keys.revision + 1) * rules.KEYS_PER_REVISION

    def resolve(self, operation: AtomicOperation) -> Resolved:
        """Raises OperationRefused or BudgetExceeded."""
        self.is_used = True
        match operation:
            case ExtendedPut():
                return self._put(operation)
            case Add():
                write, number = self._add(operation.key, operation.amount)
                return Resolved((write,), AddOk(_NO_REVISION, number))
            case Enqueue():
                return self._enqueue(operation)

    def _put(self, operation: ExtendedPut) -> Resolved:
        key, flags = operation.key, operation.flags
        if flags & Flag.SEQUENTIAL:
            key = self._next_key(key)
        previous = _examine(self._keys, key) if flags & (Flag.PREV_KV | Flag.IF_ABSENT) else None
        shown = previous if flags & Flag.PREV_KV else None
        if shown is not None and self._keys.write_budget is not None:
            self._keys.write_budget.take_one(shown)
        if flags & Flag.IF_ABSENT and previous is not None:
            return Resolved((), ExtendedPutOk(_NO_REVISION, shown, None))
        write = put(key, operation.value, lease=operation.lease)
        return Resolved((write,), ExtendedPutOk(_NO_REVISION, shown, key), operation.ttl_s)

    def _next_key(self, prefix: bytes) -> bytes:
        while True:
            key = b"%s%020d" % (prefix, self._number)
            self._number += 1
            if self._keys.examine(key) is None:  # a plain put can have taken the name
                return key
            self._keys.add_work(rules.TAKEN_NAME_WORK)
            self._keys.check_work()

    def _add(self, key: bytes, amount: int) -> tuple[Put, int]:
        """Returns the put that stores the sum, and the sum."""
        record = _examine(self._keys, key)
        if record is not None and not _NUMBER.fullmatch(record[VALUE]):
            raise OperationRefused(NOT_A_NUMBER)
        number = amount if record is None else int(record[VALUE]) + amount
        if not rules.INTEGER_MIN <= number <= rules.INTEGER_MAX:
            raise OperationRefused(NUMBER_TOO_LARGE)
        lease = 0 if record is None else record[LEASE]
        return put(key, b"%d" % number, lease=lease), number

    def _enqueue(self, operation: Enqueue) -> Resolved:
        queue, now_ms = operation.queue, self._keys.now_ms
        key = self._next_key(queue + BODIES)
        message_id = key.removeprefix(queue + BODIES)
        due_ms = max(now_ms + operation.delay_ms, operation.at_ms)
        make_key = timed_key if due_ms > now_ms else ready_key
        index_key = make_key(message_id, due_ms, operation.priority)
        puts = (Put(key, operation.value, 0, 0), Put(queue + index_key, join_value(0, b""), 0, 0))
        return Resolved(puts, ExtendedPutOk(_NO_REVISION, None, key))


_Step: TypeAlias = "PlainOperation | Resolved | _Branch"


class TxnKeys(Protocol):
    """The part of the key space that a transaction uses; see KeySpace in mvcc.py."""

    records: Records
    budget: ResponseBudget | None
    write_budget: WriteBudget | None
    replaceable_bytes: int
    left_in_slice: float
    revision: int
    compacted_revision: int
    now_ms: int

    def charge(self, operations: Sequence[PlainOperation]) -> Sliced[None]: ...
    def examine(self, key: bytes) -> KeyValue | None: ...
    def examined(self, records: Sequence[KeyValue]) -> None: ...
    def add_work(self, units: int) -> None: ...
    def check_work(self) -> None: ...
    def end_slice(self) -> Sliced[None]: ...
    def range_in_slices(self, operation: Range) -> Sliced[RangeOk | Failure]: ...
    def put_at(self, operation: Put, revision: int) -> PutOk: ...
    def delete_range_at(self, operation: DeleteRange, revision: int) -> Sliced[DeleteOk]: ...


class _Branch(NamedTuple):
    """The selected branch of a transaction. A nested transaction in `steps` is also a plan."""

    succeeded: bool
    steps: list[_Step]


def execute(keys: TxnKeys, leases: Leases, operation: Txn) -> Sliced[Result]:
    """Executes a Txn operation and returns its result. Returns an error result, and writes nothing,
    if any check fails. Raises BudgetExceeded if the transaction reads or compares more than
    `keys.budget` or `keys.write_budget` allows. Nothing is written in this case either."""
    return txn_refusal(operation) or (yield from _execute(keys, leases, operation))


def execute_atomic(keys: TxnKeys, leases: Leases, operation: AtomicOperation) -> Sliced[Result]:
    """Executes the operation as a transaction of one step."""
    alone = Txn((), (operation,), ())
    result = atomic_refusal(operation) or (yield from _execute(keys, leases, alone))
    return result.results[0] if isinstance(result, TxnOk) else result


def _execute(keys: TxnKeys, leases: Leases, operation: Txn) -> Sliced[TxnOk | Failure]:
    resolver = Resolver(keys)
    try:
        plan = yield from _plan(keys, resolver, operation)
        operations = list(_flat(plan, leases))
    except OperationRefused as refused:
        return refused.result
    # The keys of resolved operations were not known when the transaction was validated.
    if resolver.is_used and len(operations) > 1 and writes_twice(operations):
        return KEY_TWICE
    refusal = _put_problem(keys, operations, leases.exists)
    refusal = refusal or _range_problem(keys, operations)
    if refusal is not None:
        return refusal
    yield from keys.charge(operations)
    results = yield from _run(keys, leases, plan, keys.revision + 1)
    return TxnOk(keys.revision, plan.succeeded, results)


def _plan(keys: TxnKeys, resolver: Resolver, operation: Txn) -> Sliced[_Branch]:
    succeeded = True
    for compare in operation.compares:
        if not (succeeded := (yield from _compare(keys, compare))):
            break
    steps: list[_Step] = []
    for step in operation.success if succeeded else operation.failure:
        if isinstance(step, PlainOperation):
            steps.append(step)
        elif isinstance(step, Txn):
            steps.append((yield from _plan(keys, resolver, step)))
        else:
            steps.append(resolver.resolve(step))
            if keys.left_in_slice <= 0:
                yield from keys.end_slice()
    return _Branch(succeeded, steps)


def _examine(keys: TxnKeys, key: bytes) -> KeyValue | None:
    """Raises BudgetExceeded."""
    keys.check_work()
    return keys.examine(key)


def _compare(keys: TxnKeys, compare: Compare) -> Sliced[bool]:
    """Returns whether a comparison holds. A comparison of a range must hold for every key in it."""
    target, key, range_end = compare.target, compare.key, compare.range_end
    budget = keys.write_budget if range_end else None
    if budget is not None:
        budget.check()
    keys.check_work()
    found: Iterable[list[KeyValue]]
    if keys.budget is None:
        found = pages(keys.records, key, range_end)
    else:
        strips = target != CompareTarget.VALUE
        found = [select_within(keys.budget, keys.records, key, range_end, 0, 0, strips)]
    holds, field, is_missing = _HOLDS[compare.result], _FIELD[target], True
    keys.left_in_slice -= SLICE_COST_OF_SEARCH if range_end else SLICE_COST_OF_OPERATION
    if keys.left_in_slice <= 0:
        yield from keys.end_slice()
    for page in found:
        keys.check_work()
        keys.examined(page)
        for record in page:
            is_missing = False
            if budget is not None:
                budget.take_one(tombstone(record[KEY], 0))  # the value does not stay in memory
            if not holds(record[field], compare.operand):
                return False
        if keys.left_in_slice <= 0:
            yield from keys.end_slice()
    # A missing key has no value, so no comparison of values holds. Its numbers are 0.
    return not is_missing or (target != CompareTarget.VALUE and holds(0, compare.operand))


def _flat(plan: _Branch, leases: Leases) -> Iterator[PlainOperation]:
    """Yields the plain operations of the plan. Raises OperationRefused."""
    for step in plan.steps:
        if isinstance(step, _Branch):
            yield from _flat(step, leases)
        elif isinstance(step, Resolved):
            if step.ttl_s and leases.is_full:
                raise OperationRefused(TOO_MANY_LEASES)
            yield from step.puts
        else:
            yield step


def _put_problem(
    keys: TxnKeys, operations: Sequence[Operation], lease_exists: Callable[[int], bool]
) -> Failure | None:
    for operation in operations:
        if isinstance(operation, Put):
            if operation.flags & IGNORES and _examine(keys, operation.key) is None:
                return NO_SUCH_KEY
            if operation.lease and not lease_exists(operation.lease):
                return NO_SUCH_LEASE
    return None


def _range_problem(keys: TxnKeys, operations: Sequence[Operation]) -> Failure | None:
    for operation in operations:
        if isinstance(operation, Range) and (revision := operation.revision):
            if revision > keys.revision:
                return IN_THE_FUTURE
            if revision < keys.compacted_revision:
                return COMPACTED_AWAY
    return None


def _run(keys: TxnKeys, leases: Leases, plan: _Branch, revision: int) -> Sliced[list[StoreOk]]:
    """Applies all writes at `revision`. Reads of the current state include the earlier writes."""
    results: list[StoreOk] = []
    for step in plan.steps:
        if isinstance(step, _Branch):
            nested = yield from _run(keys, leases, step, revision)
            results.append(TxnOk(_NO_REVISION, step.succeeded, nested))
        elif isinstance(step, Resolved):
            for write in step.puts:
                own = leases.add_own(step.ttl_s, revision) if step.ttl_s else 0
                keys.put_at(structs.replace(write, lease=own) if own else write, revision)
            results.append(structs.replace(step.result, revision=keys.revision))
        elif isinstance(step, Put):
            results.append(keys.put_at(step, revision))
        elif isinstance(step, DeleteRange):
            results.append((yield from keys.delete_range_at(step, revision)))
        else:
            # Its key and revision were checked, so the range cannot fail.
            results.append(cast(RangeOk, (yield from keys.range_in_slices(step))))
        keys.left_in_slice -= SLICE_COST_OF_OPERATION
        if keys.replaceable_bytes < 0 or keys.left_in_slice <= 0:
            yield from keys.end_slice()
    return results

"""Executes transactions: all checks are complete before the first write.

Used by key_space.py. A transaction is executed in three steps, as in etcd:

1. Check that the operation is well formed, independently of the state.
2. Select the branches, and resolve their atomic operations into puts. Both
   use the state before the transaction, also in nested transactions.
3. Check that every operation on the selected branches can be applied, and that their reads fit
   the budget of the request. A branch that is not selected costs nothing.

After these steps, no write can fail. Messages with a tag get their further keys after the
transaction's own revision (queues/arrivals.py).

The *atomic operations* ExtendedPut, Add and Enqueue read and write in one step. Without them, a
client would have to retry a transaction until no other client writes between its read and its
write.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple, TypeAlias

from msgspec import structs

from metastore.engines.leases.table import Leases
from metastore.engines.meter import OPERATION_PACE, Meter
from metastore.engines.queues.arrivals import Arrivals, is_indexed_later
from metastore.engines.reading.local import LocalRecords
from metastore.engines.reading.metered import MeteredRecords
from metastore.engines.reading.preview import Preview
from metastore.engines.reading.range_counts import OldCounts
from metastore.engines.reading.ranges import read_range
from metastore.engines.records import CREATE, LEASE, MOD, VALUE, VERSION, Sliced
from metastore.engines.writing.validation import (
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
from metastore.engines.writing.writable_keys import WritableKeys
from metastore.transport.protocol import rules
from metastore.transport.protocol.group_keys import TAGS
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
    TaggedEnqueue,
    Txn,
)
from metastore.transport.protocol.queue_keys import BODIES, DELAYS, join_value, ready_key, timed_key
from metastore.transport.protocol.results import (
    AddOk,
    ExtendedPutOk,
    Failure,
    RangeOk,
    Result,
    StoreOk,
    TaggedEnqueueOk,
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
# The revision in a nested transaction's result, whose header etcd leaves empty. Also the
# placeholder in an atomic operation's result until its puts are applied.
_NO_REVISION = 0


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

    def __init__(self, keys: WritableKeys) -> None:
        self.is_used = False
        self.arrivals: Arrivals | None = None
        self._keys = keys
        self._records = keys.metered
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
            case TaggedEnqueue():
                return self._enqueue_tagged(operation)
            case Enqueue():
                key, puts = self._enqueue(operation)
                return Resolved(puts, ExtendedPutOk(_NO_REVISION, None, key))

    def _put(self, operation: ExtendedPut) -> Resolved:
        key, flags = operation.key, operation.flags
        if flags & Flag.SEQUENTIAL:
            key = self._next_key(key)
        shown = previous = self._records.get_and_reserve(key) if flags & Flag.PREV_KV else None
        if flags & Flag.IF_ABSENT and not flags & Flag.PREV_KV:
            previous = self._records.get_checked(key)
        if flags & Flag.IF_ABSENT and previous is not None:
            return Resolved((), ExtendedPutOk(_NO_REVISION, shown, None))
        write = put(key, operation.value, lease=operation.lease)
        return Resolved((write,), ExtendedPutOk(_NO_REVISION, shown, key), operation.ttl_s)

    def _next_key(self, prefix: bytes) -> bytes:
        while True:
            key = b"%s%0*d" % (prefix, rules.SEQUENCE_DIGITS, self._number)
            self._number += 1
            if self._records.get(key) is None:  # a plain put may already have created this key
                return key
            self._records.meter.charge_budget(rules.TAKEN_NAME_WORK)
            self._records.meter.check()

    def _add(self, key: bytes, amount: int) -> tuple[Put, int]:
        """Returns the put that stores the sum, and the sum."""
        record = self._records.get_checked(key)
        if record is not None and not _NUMBER.fullmatch(record[VALUE]):
            raise OperationRefused(NOT_A_NUMBER)
        number = amount if record is None else int(record[VALUE]) + amount
        if not rules.INTEGER_MIN <= number <= rules.INTEGER_MAX:
            raise OperationRefused(NUMBER_TOO_LARGE)
        lease = 0 if record is None else record[LEASE]
        return put(key, b"%d" % number, lease=lease), number

    def _enqueue(self, operation: Enqueue) -> tuple[bytes, list[Put]]:
        """Returns the key of the body, and the puts, of which the first stores the body."""
        queue, now_ms = operation.queue, self._keys.now_ms
        key = self._next_key(queue + BODIES)
        # `metastore load` can store a cancelled or replaced run, which has a tag but no body.
        while self._keys.has_properties and self._records.get(
            queue + TAGS + key[-rules.SEQUENCE_DIGITS :]
        ):
            self._records.meter.charge_budget(rules.TAKEN_NAME_WORK)
            self._records.meter.check()
            key = self._next_key(queue + BODIES)
        message_id = key.removeprefix(queue + BODIES)
        due_ms = max(now_ms + operation.delay_ms, operation.at_ms)
        make_key = timed_key if due_ms > now_ms else ready_key
        index_key = make_key(message_id, due_ms, operation.priority)
        puts = [Put(key, operation.value, 0, 0), Put(queue + index_key, join_value(0, b""), 0, 0)]
        if due_ms > now_ms:
            puts.append(Put(queue + DELAYS + message_id, index_key, 0, 0))
        return key, puts

    def _enqueue_tagged(self, operation: TaggedEnqueue) -> Resolved:
        arrivals = self.arrivals = self.arrivals or Arrivals(self._keys)
        bodies = operation.queue + BODIES
        if earlier_id := arrivals.is_duplicate_of(operation):
            arrivals.add(operation, earlier_id, is_duplicate=True)
            return Resolved((), TaggedEnqueueOk(_NO_REVISION, bodies + earlier_id, True))
        key, puts = self._enqueue(operation)
        arrivals.add(operation, key.removeprefix(bodies))
        if is_indexed_later(operation):
            del puts[1:]
        return Resolved(puts, TaggedEnqueueOk(_NO_REVISION, key, False))


PlainOperation: TypeAlias = Put | DeleteRange | Range
type _Step = PlainOperation | Resolved | _Branch


class _Branch(NamedTuple):
    """The selected branch of a transaction. A nested transaction in `steps` is also a plan."""

    succeeded: bool
    steps: list[_Step]


def execute(
    keys: WritableKeys, leases: Leases, operation: Txn, records: MeteredRecords
) -> Sliced[Result]:
    """Executes a Txn operation, which reads from `records`, and returns its result. Returns an
    error result if any check fails, and raises BudgetExceeded if the transaction reads or compares
    too much. Nothing is written in both cases."""
    return txn_refusal(operation) or (yield from _execute(keys, leases, operation, records))


def execute_atomic(
    keys: WritableKeys, leases: Leases, operation: AtomicOperation
) -> Sliced[Result]:
    """Executes the operation as a transaction of one step."""
    alone = Txn((), (operation,), ())
    result = atomic_refusal(operation) or (yield from _execute(keys, leases, alone, keys.metered))
    return result.results[0] if isinstance(result, TxnOk) else result


def previous_range(operation: DeleteRange) -> Range:
    """Returns the range that reads what a delete with PREV_KV returns."""
    return Range(operation.key, operation.range_end, 0, 0, 0)


def _execute(
    keys: WritableKeys, leases: Leases, operation: Txn, records: MeteredRecords
) -> Sliced[TxnOk | Failure]:
    resolver = Resolver(keys)
    try:
        plan = yield from _plan(records, resolver, operation)
        operations = list(_flat(plan, leases))
    except OperationRefused as refused:
        return refused.result
    # The keys of resolved operations were not known when the transaction was validated.
    if resolver.is_used and len(operations) > 1 and writes_twice(operations):
        return KEY_TWICE
    refusal = yield from _put_problem(records, operations, leases.exists)
    refusal = refusal or _range_problem(operations, keys.compacted_revision, records.revision)
    if refusal is not None:
        return refusal
    ranges: Sequence[RangeOk | Meter] = ()
    if any(one.has_read_cost for one in operations):
        ranges = yield from _read_ahead(keys, records, operations)
    results = yield from _run(keys, leases, plan, records, iter(ranges), keys.revision + 1)
    result = TxnOk(records.revision, plan.succeeded, results)
    if resolver.arrivals is not None:
        yield from resolver.arrivals.place()
    return result


def _plan(records: MeteredRecords, resolver: Resolver, operation: Txn) -> Sliced[_Branch]:
    succeeded = True
    for compare in operation.compares:
        if not (succeeded := (yield from _compare(records, compare))):
            break
    steps: list[_Step] = []
    for step in operation.success if succeeded else operation.failure:
        if isinstance(step, PlainOperation):
            steps.append(step)
        elif isinstance(step, Txn):
            steps.append((yield from _plan(records, resolver, step)))
        else:
            steps.append(resolver.resolve(step))
            if records.meter.should_pause():
                yield
    return _Branch(succeeded, steps)


def _compare(records: MeteredRecords, compare: Compare) -> Sliced[bool]:
    """Returns whether a comparison holds. A comparison of a range must hold for every key in it."""
    holds, field, is_missing = _HOLDS[compare.result], _FIELD[compare.target], True
    records.meter.check()
    if records.meter.should_pause():
        yield
    for page in records.pages(compare.key, compare.range_end):
        for record in page:
            is_missing = False
            if not holds(record[field], compare.operand):
                return False
        if records.meter.should_pause():
            yield
    # A missing key has no value, so no comparison of values holds. Its numbers are 0.
    return not is_missing or (field != VALUE and holds(0, compare.operand))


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
    records: MeteredRecords, operations: Sequence[Operation], lease_exists: Callable[[int], bool]
) -> Sliced[Failure | None]:
    for operation in operations:
        if isinstance(operation, Put):
            if operation.flags & IGNORES:
                if records.get_checked(operation.key) is None:
                    return NO_SUCH_KEY
                if records.meter.should_pause():
                    yield
            if operation.lease and not lease_exists(operation.lease):
                return NO_SUCH_LEASE
    return None


def _range_problem(operations: Sequence[Operation], compacted: int, newest: int) -> Failure | None:
    for operation in operations:
        if isinstance(operation, Range) and (revision := operation.revision):
            if revision > newest:
                return IN_THE_FUTURE
            if revision < compacted:
                return COMPACTED_AWAY
    return None


def _read_ahead(
    keys: WritableKeys, records: MeteredRecords, operations: Sequence[PlainOperation]
) -> Sliced[list[RangeOk | Meter]]:
    """Charges everything that the operations will return or copy. Raises BudgetExceeded.

    Returns the result of each range. A range that follows a write must be read again, and gets a
    meter without a budget instead."""
    ranges: list[RangeOk | Meter] = []
    preview, prepaid = None, Meter(slice_keys=records.meter.slice_keys)
    for operation in operations:
        if isinstance(operation, Range):
            keys.range_count += 1
            if preview is None or operation.revision > 0:
                ranges.append((yield from read_range(records, operation)))
            else:
                yield from preview.charge_range(operation)
                ranges.append(prepaid)
        elif isinstance(operation, Put):
            preview = preview or Preview(keys, records.meter)
            previous = records.get_and_reserve(operation.key) if operation.has_read_cost else None
            kept = previous if operation.flags & Flag.IGNORE_VALUE else None
            preview.add_put(operation.key, kept[VALUE] if kept else operation.value)
        else:
            preview = preview or Preview(keys, records.meter)
            if operation.has_read_cost:
                yield from read_range(preview, previous_range(operation))
            preview.add_delete(operation.key, operation.range_end)
        if records.meter.should_pause(OPERATION_PACE):
            yield
    return ranges


def _run(
    keys: WritableKeys,
    leases: Leases,
    plan: _Branch,
    records: MeteredRecords,
    ranges: Iterator[RangeOk | Meter],
    revision: int,
) -> Sliced[list[StoreOk]]:
    """Applies all writes at `revision`. Reads of the current state include the earlier writes."""
    results: list[StoreOk] = []
    for step in plan.steps:
        if isinstance(step, _Branch):
            nested = yield from _run(keys, leases, step, records, ranges, revision)
            results.append(TxnOk(_NO_REVISION, step.succeeded, nested))
        elif isinstance(step, Resolved):
            for write in step.puts:
                own = leases.add_implicit(step.ttl_s, revision, keys.caller) if step.ttl_s else 0
                keys.put_at(structs.replace(write, lease=own) if own else write, revision)
            results.append(structs.replace(step.result, revision=keys.revision))
        elif isinstance(step, Put):
            results.append(keys.put_at(step, revision))
        elif isinstance(step, DeleteRange):
            results.append((yield from keys.delete_range_at(step, revision)))
        elif isinstance(ahead := next(ranges), RangeOk):
            results.append(structs.replace(ahead, revision=records.revision))
        else:
            # The counts of an unfinished revision must not be cached.
            results.append((yield from read_range(LocalRecords(keys, ahead, OldCounts()), step)))
            if ahead.should_pause():
                yield
        if records.meter.should_pause(OPERATION_PACE):
            yield
    return results

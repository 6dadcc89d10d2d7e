"""Executes transactions: all checks are complete before the first write.

Used by mvcc.py. A transaction is executed in three steps, as in etcd:

1. Check that the operation is well formed, independently of the state.
2. Select the branches, and resolve their atomic operations into puts. Both
   use the state before the transaction, also in nested transactions.
3. Check that every operation on the selected branches can be applied, and that they do not read
   too much.

After these steps, no write can fail.

The *atomic operations* EXTENDED_PUT, ADD and CLAIM read and write in one step. Without them, a
client would have to repeat a transaction until no other client comes between its read and write.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple, Protocol, TypeAlias

from metastore.engines.leases import Leases
from metastore.engines.reading.ranges import pages, select_within
from metastore.engines.reading.response_budget import ResponseBudget
from metastore.engines.reading.write_costs import WriteBudget
from metastore.engines.records import (
    CREATE,
    KEY,
    LEASE,
    MOD,
    VALUE,
    VERSION,
    KeyValue,
    Records,
    Sliced,
    is_tombstone,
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
from metastore.transport.protocol.schema import (
    ATOMIC_OPERATIONS,
    CompareResult,
    CompareTarget,
    Flag,
    Op,
    Operation,
    Result,
    prefix_end,
    put,
)

NUMBERS = range(-(1 << 63), 1 << 63)
KEYS_PER_REVISION = 10_000  # of a sequence, so that its numbers grow with the revision
CURSOR_SKIPS_MIN = 8  # a search that skips fewer keys is cheaper than a cursor
CURSOR_CHANGES_MAX = 1_000
CURSORS_MAX = 1_000
CURSOR_BYTES_MAX = 4_096

_NUMBER = re.compile(rb"-?[0-9]{1,19}")
_ADD, _CLAIM = int(Op.ADD), int(Op.CLAIM)
_PREV_KV, _IF_ABSENT, _SEQUENTIAL = int(Flag.PREV_KV), int(Flag.IF_ABSENT), int(Flag.SEQUENTIAL)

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


class Resolved(NamedTuple):
    """The effect of one operation. `fields` follow the revision in its result. With `ttl_s`, the
    key gets a lease of its own."""

    puts: Sequence[Operation]
    fields: tuple[Any, ...]
    ttl_s: int = 0


class OperationRefused(Exception):
    """The state does not allow an operation. `result` is the error for its whole transaction."""

    def __init__(self, result: Result) -> None:
        self.result = result


class Cursor(NamedTuple):
    """At `revision`, all keys before `key` were claimed. There were about `skipped` of them."""

    revision: int
    key: bytes
    skipped: int


# By (prefix of the keys, prefix of their claims). Cursors only save time, and never change a
# result. So they are not part of the replicated state.
Cursors = dict[tuple[bytes, bytes], Cursor]


class Resolver:
    """Resolves the operations of one transaction. `revision` is the one before the transaction."""

    def __init__(
        self,
        records: Records,
        cursors: Cursors,
        revision: int,
        compacted_revision: int,
        budget: WriteBudget | None,
    ) -> None:
        self._budget = budget
        self.is_used = False
        self._records = records
        self._cursors = cursors
        self._revision = revision
        self._compacted_revision = compacted_revision
        self._number = (revision + 1) * KEYS_PER_REVISION
        self._claimed: dict[tuple[bytes, bytes], bytes] = {}  # the last key, by the two prefixes

    def resolve(self, operation: Operation) -> Resolved:
        """Raises OperationRefused or BudgetExceeded."""
        self.is_used = True
        if operation[0] == _ADD:
            return self._add(operation[1], operation[2])
        return self._claim(operation) if operation[0] == _CLAIM else self._put(operation)

    def _put(self, operation: Operation) -> Resolved:
        _, key, value, lease, flags, ttl_s = operation
        if flags & _SEQUENTIAL:
            key = self._next_key(key)
        previous = self._records.get(key) if flags & (_PREV_KV | _IF_ABSENT) else None
        shown = previous if flags & _PREV_KV else None
        if shown is not None and self._budget is not None:
            self._budget.take_one(shown)
        if flags & _IF_ABSENT and previous is not None:
            return Resolved((), (shown, None))
        return Resolved((put(key, value, lease=lease),), (shown, key), ttl_s)

    def _next_key(self, prefix: bytes) -> bytes:
        while True:
            key = b"%s%020d" % (prefix, self._number)
            self._number += 1
            if self._records.get(key) is None:  # a plain put can have taken the name
                return key

    def _add(self, key: bytes, amount: int) -> Resolved:
        record = self._records.get(key)
        if record is not None and not _NUMBER.fullmatch(record[VALUE]):
            raise OperationRefused(NOT_A_NUMBER)
        number = amount if record is None else int(record[VALUE]) + amount
        if number not in NUMBERS:
            raise OperationRefused(NUMBER_TOO_LARGE)
        lease = 0 if record is None else record[LEASE]
        return Resolved((put(key, b"%d" % number, lease=lease),), (number,))

    def _claim(self, operation: Operation) -> Resolved:
        _, prefix, claims, counts, lease = operation
        if self._budget is not None:
            self._budget.check()
        record = self._free_or_none(prefix, claims)
        if record is None:
            return Resolved((), (None, 0))
        if self._budget is not None:
            self._budget.take_one(record)
        self._claimed[prefix, claims] = record[KEY]
        name = record[KEY][len(prefix) :]
        counted = self._add(counts + name, 1) if counts else Resolved((), (0,))
        claim = put(claims + name, b"", lease=lease)
        return Resolved((claim, *counted.puts), (record, *counted.fields))

    def _free_or_none(self, prefix: bytes, claims: bytes) -> KeyValue | None:
        """Returns the first key with the prefix that has no claim, not even of this transaction."""
        last = self._claimed.get((prefix, claims))
        key, skipped = self._take_cursor(prefix, claims) if last is None else (last + b"\0", 0)
        end, limit = prefix_end(prefix), 1
        while page := self._records.select(key, None if end == b"\0" else end, limit):
            for record in page:
                if self._records.get(claims + record[KEY][len(prefix) :]) is None:
                    if last is None:
                        self._keep_cursor(prefix, claims, record[KEY], skipped)
                    return record
                skipped += 1
            key, limit = page[-1][KEY] + b"\0", min(2 * limit, 64)
        if last is None:
            self._keep_cursor(prefix, claims, key, skipped)
        return None

    def _keep_cursor(self, prefix: bytes, claims: bytes, key: bytes, skipped: int) -> None:
        if skipped >= CURSOR_SKIPS_MIN and len(key) + len(claims) <= CURSOR_BYTES_MAX:
            if len(self._cursors) >= CURSORS_MAX:
                self._cursors.clear()
            self._cursors[prefix, claims] = Cursor(self._revision, key, skipped)

    def _take_cursor(self, prefix: bytes, claims: bytes) -> tuple[bytes, int]:
        """Returns a key before which all keys are claimed, and about how many these are. Otherwise
        each of N workers would have to skip the claims of all others."""
        cursor = self._cursors.pop((prefix, claims), None)
        if cursor is None or cursor.revision < self._compacted_revision:
            return prefix, 0
        key, skipped = cursor.key, cursor.skipped
        changes_max = min(skipped, CURSOR_CHANGES_MAX)  # more would cost more than a new search
        changes = self._records.changes(cursor.revision + 1, self._revision)
        for number, change in enumerate(changes):
            if number >= changes_max:
                return prefix, 0
            changed = change[KEY]
            if not is_tombstone(change):
                if changed.startswith(prefix):
                    key = min(key, changed)
            elif changed.startswith(claims):
                skipped -= 1
                freed = prefix + changed[len(claims) :]
                if freed < key and self._records.get(freed) is not None:
                    key = freed
        return key, skipped


_Step: TypeAlias = "Operation | Resolved | _Branch"


class TxnKeys(Protocol):
    """The part of the key space that a transaction uses; see KeySpace in mvcc.py."""

    records: Records
    budget: ResponseBudget | None
    write_budget: WriteBudget | None
    replaceable_bytes: int
    revision: int
    compacted_revision: int
    cursors: Cursors

    def charge(self, operations: Sequence[Operation]) -> None: ...
    def release(self) -> Sliced[None]: ...
    def range(self, operation: Operation) -> Result: ...
    def put_at(self, operation: Operation, revision: int) -> Result: ...
    def delete_range_at(self, operation: Operation, revision: int) -> Sliced[Result]: ...


class _Branch(NamedTuple):
    """The selected branch of a transaction. A nested transaction in `steps` is also a plan."""

    succeeded: bool
    steps: list[_Step]


def execute(keys: TxnKeys, leases: Leases, operation: Operation) -> Sliced[Result]:
    """Executes a TXN operation and returns its result. Returns an error result, and writes nothing,
    if any check fails. Raises BudgetExceeded if the transaction reads or compares more than
    `keys.budget` or `keys.write_budget` allows. Nothing is written in this case either."""
    return txn_refusal(operation) or (yield from _execute(keys, leases, operation))


def execute_atomic(keys: TxnKeys, leases: Leases, operation: Operation) -> Sliced[Result]:
    """Executes one of schema.ATOMIC_OPERATIONS, as a transaction of this one operation."""
    alone = (_TXN, (), (operation,), ())
    result = atomic_refusal(operation) or (yield from _execute(keys, leases, alone))
    return result if result[0] else result[3][0]


def _execute(keys: TxnKeys, leases: Leases, operation: Operation) -> Sliced[Result]:
    resolver = Resolver(
        keys.records, keys.cursors, keys.revision, keys.compacted_revision, keys.write_budget
    )
    try:
        plan = _plan(keys, resolver, operation)
        operations = list(_flat(plan, leases))
    except OperationRefused as refused:
        return refused.result
    # The keys of resolved operations were not known when the transaction was validated.
    if resolver.is_used and len(operations) > 1 and writes_twice(operations):
        return KEY_TWICE
    refusal = _put_problem(keys.records, operations, leases.exists)
    refusal = refusal or _range_problem(keys, operations)
    if refusal is not None:
        return refusal
    keys.charge(operations)
    results = yield from _run(keys, leases, plan, keys.revision + 1)
    return (0, keys.revision, plan.succeeded, results)


def _plan(keys: TxnKeys, resolver: Resolver, operation: Operation) -> _Branch:
    _, compares, success, failure = operation
    succeeded = all(_compare(keys, compare) for compare in compares)
    steps: list[_Step] = []
    for step in success if succeeded else failure:
        if step[0] == _TXN:
            steps.append(_plan(keys, resolver, step))
        else:
            steps.append(resolver.resolve(step) if step[0] in ATOMIC_OPERATIONS else step)
    return _Branch(succeeded, steps)


def _compare(keys: TxnKeys, compare: Sequence[Any]) -> bool:
    """Returns whether a comparison holds. A comparison of a range must hold for every key in it."""
    result, target, key, range_end, operand = compare
    budget = keys.write_budget if range_end else None
    if budget is not None:
        budget.check()
    found: Iterable[KeyValue]
    if keys.budget is None:
        found = chain.from_iterable(pages(keys.records, key, range_end))
    else:
        strips = target != CompareTarget.VALUE
        found = select_within(keys.budget, keys.records, key, range_end, 0, 0, strips)
    holds, field, is_missing = _HOLDS[result], _FIELD[target], True
    for record in found:
        is_missing = False
        if budget is not None:
            budget.take_one(tombstone(record[KEY], 0))  # the value does not stay in memory
        if not holds(record[field], operand):
            return False
    # A missing key has no value, so no comparison of values holds. Its numbers are 0.
    return not is_missing or (target != CompareTarget.VALUE and holds(0, operand))


def _flat(plan: _Branch, leases: Leases) -> Iterator[Operation]:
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


def _range_problem(keys: TxnKeys, operations: Sequence[Operation]) -> Result | None:
    for operation in operations:
        if operation[0] not in (_PUT, _DELETE_RANGE) and (revision := operation[4]):
            if revision > keys.revision:
                return IN_THE_FUTURE
            if revision < keys.compacted_revision:
                return COMPACTED_AWAY
    return None


def _run(keys: TxnKeys, leases: Leases, plan: _Branch, revision: int) -> Sliced[list[Result]]:
    """Applies all writes at `revision`. Reads of the current state include the earlier writes."""
    results: list[Result] = []
    for step in plan.steps:
        if isinstance(step, _Branch):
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
        if keys.replaceable_bytes < 0:
            yield from keys.release()
    return results

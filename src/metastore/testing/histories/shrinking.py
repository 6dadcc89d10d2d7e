"""Finds a small part of a history that still fails, by leaving out operations.

linearizability.py uses this module. A change must never turn a correct history into a failing one.
Therefore only reads and the operations after the failure are removed directly. A write cannot
simply be removed, because its readers would then have read a value without a writer. Instead, the
outcome of the write is changed to UNKNOWN. If the history still fails, the write is not needed, and
is shown only if a client saw it. Pure functions only.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

from metastore.testing.histories.calls import (
    Call,
    Existed,
    Found,
    Get,
    Increment,
    Item,
    Put,
    Result,
    Target,
    Txn,
    done_steps,
    keys_of,
    steps_of,
)
from metastore.testing.histories.history import Operation, Outcome

# Takes (operations, allowed steps) and returns (whether the operations certainly fail, used steps).
Fails = Callable[[Sequence[Operation], int], tuple[bool, int]]

ATTEMPT_COST = 50  # steps added for each attempt and for each operation in it; this limits the time
STEPS_OF_ATTEMPT = 20_000


class _Shrinking:
    def __init__(self, fails: Fails, steps_max: int) -> None:
        self._fails = fails
        self._steps_left = steps_max

    def still_fails(self, operations: Sequence[Operation]) -> bool:
        if self._steps_left <= 0:
            return False
        is_failing, steps = self._fails(operations, STEPS_OF_ATTEMPT)
        self._steps_left -= steps + ATTEMPT_COST + len(operations)
        return is_failing

    def without_the_rest(self, operations: list[Operation]) -> list[Operation]:
        """Returns the shortest beginning of the history that fails. Operations that returned after
        its end have an unknown outcome."""
        low, high = 0, len(operations)  # `high` is always a failing length
        ends = sorted(operation.returned for operation in operations)
        while low < high:
            middle = (low + high) // 2
            if self.still_fails(_until(operations, ends[middle])):
                high = middle
            else:
                low = middle + 1
        if high == len(operations):
            return operations
        return _until(operations, ends[high])

    def changed(
        self, operations: list[Operation], change: Callable[[Operation], Operation | None]
    ) -> list[Operation]:
        """Applies `change` to as many operations as possible while the history still fails.
        Operations for which `change` returns None are removed. Large groups are tried first, then
        smaller ones."""
        size = max(1, len(operations) // 2)
        while True:
            position = len(operations)
            while position > 0:
                start = max(0, position - size)
                middle = [change(operation) for operation in operations[start:position]]
                kept = [operation for operation in middle if operation is not None]
                if kept != operations[start:position]:
                    attempt = [*operations[:start], *kept, *operations[position:]]
                    if self.still_fails(attempt):
                        operations = attempt
                position = start
            if size == 1:
                return operations
            size //= 2


def shrunk(operations: Sequence[Operation], fails: Fails, steps_max: int) -> list[Operation]:
    """Returns a small failing subset of failing operations, in the same order. Returns all of them
    if nothing can be removed within the steps."""
    shrinking = _Shrinking(fails, steps_max)
    rest = shrinking.without_the_rest(list(operations))
    rest = shrinking.changed(rest, _without_reads)
    rest = shrinking.changed(rest, _without_numbers)
    known = {_name(one): one for one in rest}
    rest = shrinking.changed(rest, _as_unknown)
    rest = shrinking.changed(rest, _without_reads)
    # Show the remaining operations with their original results. More information cannot make an
    # order possible.
    return [known[_name(one)] for one in _without_unseen(rest)]


def _name(operation: Operation) -> tuple[str, float, Call]:
    return operation.client, operation.invoked, operation.call


def _until(operations: Sequence[Operation], end: float) -> list[Operation]:
    """Returns the operations that a recorder would have contained at the moment `end`."""
    return [
        one if one.returned <= end else _unanswered(one) for one in operations if one.invoked <= end
    ]


# Changes that allow more orders, never fewer


def _unanswered(operation: Operation) -> Operation:
    return replace(operation, outcome=Outcome.UNKNOWN, result=None, returned=math.inf)


def _without_reads(operation: Operation) -> Operation | None:
    return None if operation.changes_nothing else operation


def _as_unknown(operation: Operation) -> Operation | None:
    if operation.changes_nothing or operation.outcome is not Outcome.OK:
        return operation
    return replace(operation, outcome=Outcome.UNKNOWN, result=None)


def _without_numbers(operation: Operation) -> Operation | None:
    result = operation.result
    if result is None:
        return operation
    answers = tuple(
        Found(Item(answer.item.value)) if isinstance(answer, Found) and answer.item else answer
        for answer in result.answers
    )
    return replace(operation, result=Result(answers, result.succeeded))


# Writes that no client has seen


def _without_unseen(operations: list[Operation]) -> list[Operation]:
    """Removes writes with an unknown outcome that no remaining operation has seen."""
    seen: set[tuple[str, str | None]] = set()
    counted: set[str] = set()
    for operation in operations:
        seen |= _signs(operation)
        counted |= _counted_keys(operation)
    return [
        operation
        for operation in operations
        if operation.outcome is not Outcome.UNKNOWN
        or not counted.isdisjoint(keys_of(operation.call))
        or not seen.isdisjoint(_effects(operation))
    ]


def _signs(operation: Operation) -> set[tuple[str, str | None]]:
    signs: set[tuple[str, str | None]] = set()
    call, result = operation.call, operation.result
    for compare in call.compares if isinstance(call, Txn) else ():
        is_value = compare.target is Target.VALUE
        signs.add((compare.key, str(compare.operand) if is_value else None))
    steps = done_steps(call, result) or ()
    for step, answer in zip(steps, result.answers if result else (), strict=False):
        if isinstance(answer, Found):
            signs.add((step.key, answer.value))
        elif isinstance(answer, Existed):
            signs.add((step.key, None))
    return signs


def _counted_keys(operation: Operation) -> set[str]:
    """Returns the keys for which the operation contains a revision, a version or a counter."""
    call, result = operation.call, operation.result
    if result is not None and result.revision is not None:
        return set(keys_of(call))
    keys = {step.key for step in steps_of(call) if isinstance(step, Increment)}
    for step, answer in zip(
        done_steps(call, result) or (), result.answers if result else (), strict=False
    ):
        item = answer.item if isinstance(answer, Found) else None
        if item is not None and item != Item(item.value):
            keys.add(step.key)
    return keys


def _effects(operation: Operation) -> set[tuple[str, str | None]]:
    return {
        (step.key, step.value if isinstance(step, Put) else None)
        for step in steps_of(operation.call)
        if not isinstance(step, Get)
    }

"""Checks with counters that every write was applied at most once.

The value of a key that is only incremented shows the number of increments. The version of a key
that is only put shows the number of puts. This count must include all writes that were acknowledged
before the read began. The count must not exceed the writes that began before the read ended,
without those that certainly failed. This check needs no search, so it can decide histories that the
search cannot.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator

from metastore.testing.histories.calls import (
    Call,
    Delete,
    Found,
    Get,
    Increment,
    Item,
    Put,
    Txn,
    keys_of,
    steps_of,
)
from metastore.testing.histories.formatting import row_of
from metastore.testing.histories.history import History, Operation, Outcome
from metastore.testing.histories.verdict import Finding, aligned

CHECKER = "counting"


def check_counting(history: History) -> list[Finding]:
    """Returns the counters with a count that is too high or too low. Skips keys that are also
    written in other ways, and keys that existed before the history began."""
    findings: list[Finding] = []
    for key, (kind, operations) in counters(history).items():
        findings += _check(key, kind, operations)
    return findings


def counters(history: History) -> dict[str, tuple[type, list[Operation]]]:
    """Returns the keys that count their writes. Each key has the kind of its writes (Put or
    Increment) and all operations on the key."""
    kinds: defaultdict[str, set[type]] = defaultdict(set)
    operations: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        for key in keys_of(operation.call):
            operations[key].append(operation)
        for key, kind in _writings(operation.call):
            kinds[key].add(kind)
    return {
        key: (next(iter(of_key)), operations[key])
        for key, of_key in kinds.items()
        if of_key in ({Put}, {Increment}) and key not in history.initial
    }


def _writings(call: Call) -> Iterator[tuple[str, type]]:
    is_plain = not isinstance(call, Txn)
    for step in steps_of(call):
        if isinstance(step, Get):
            continue
        if isinstance(step, Increment) and step.by <= 0:
            yield step.key, Delete  # the value can decrease, so the key is not a counter
        yield step.key, type(step) if is_plain else Txn


def _check(key: str, kind: type, operations: list[Operation]) -> Iterator[Finding]:
    writes = [o for o in operations if isinstance(o.call, kind) and o.outcome is not Outcome.FAILED]
    begun = _Sum((o.invoked, _amount(o.call)) for o in writes)
    done = _Sum((o.returned, _amount(o.call)) for o in writes if o.outcome is Outcome.OK)
    for operation in operations:
        count = _count_or_none(operation, key, kind)
        if count is None:
            continue
        least, most = done.before(operation.invoked), begun.up_to(operation.returned)
        if not operation.is_linearizable:
            least = 0
        if not least <= count <= most:
            sentence = (
                f"{count} were counted; {least} were acknowledged before, "
                f"and {most} can have been done"
            )
            yield Finding(CHECKER, f"key {key}", sentence, aligned([row_of(operation)]))


def _amount(call: Call) -> int:
    return call.by if isinstance(call, Increment) else 1


def _count_or_none(operation: Operation, key: str, kind: type) -> int | None:
    """Returns the count that a read showed, or None if it showed none."""
    if operation.result is None or not isinstance(operation.call, Get):
        return None
    for answer in operation.result.answers:
        if answer == Found(None):
            return 0
        item = answer.item if isinstance(answer, Found) else None
        if isinstance(item, Item):
            if kind is Put:
                return item.version
            return int(item.value) if item.value.lstrip("-").isdigit() else None
    return None


class _Sum:
    """The running total of amounts over time."""

    def __init__(self, amounts: Iterator[tuple[float, int]]) -> None:
        pairs = sorted(amounts)
        self._times = [at for at, _ in pairs]
        self._totals = [0]
        for _, amount in pairs:
            self._totals.append(self._totals[-1] + amount)

    def before(self, moment: float) -> int:
        return self._totals[bisect_left(self._times, moment)]

    def up_to(self, moment: float) -> int:
        return self._totals[bisect_right(self._times, moment)]

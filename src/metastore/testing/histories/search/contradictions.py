"""Finds violations without a search: values that no client wrote, and values in an impossible
order.

This module is faster than order_search.py where it applies. A value with a single writer existed
without interruption from its write until its last read. So one of two such values of a key existed
completely before the other. If the times require each value to be first, no order exists. For plain
registers with unique values, this check is complete (Gibbons and Korach 1997).

In general, the check is sound but not complete: a history without contradictions may still be
wrong. Pure functions only.
"""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise

from metastore.testing.histories.calls import Increment, Put, Txn, done_steps, steps_of
from metastore.testing.histories.formatting import quoted
from metastore.testing.histories.history import Operation
from metastore.testing.histories.search.partitioning import Part
from metastore.testing.histories.search.problem import Problem, Task


@dataclass(frozen=True, slots=True)
class Contradiction:
    sentence: str
    operations: tuple[Operation, ...]


@dataclass(slots=True)
class _Reign:
    """The time in which a key had one value. The value existed at `earliest_end` at the latest, and
    still existed at `latest_begin`."""

    value: str
    tasks: list[Task] = field(default_factory=list)
    is_first: bool = False  # True if the value existed from the beginning, without a writer

    @property
    def earliest_end(self) -> float:
        if self.is_first:
            return -math.inf
        return min(task.returned for task in self.tasks)

    @property
    def latest_begin(self) -> float:
        return max(task.invoked for task in self.tasks)

    def must_precede(self, other: "_Reign") -> bool:
        return self.earliest_end < other.latest_begin


def contradiction_or_none(problem: Problem, initial: Mapping[str, str]) -> Contradiction | None:
    found = _unwritten(problem.part, initial)
    if found is not None:
        return found
    for key in problem.part.keys:
        pair = _conflict(_reigns(problem, key))
        if pair is not None:
            return _contradiction(key, *pair)
    return None


def _unwritten(part: Part, initial: Mapping[str, str]) -> Contradiction | None:
    written: defaultdict[str, set[str]] = defaultdict(set)
    open_keys = set()  # keys whose values can be anything because of increments
    for operation in part.operations:
        steps = done_steps(operation.call, operation.result)
        for step in steps_of(operation.call) if steps is None else steps:
            if isinstance(step, Put):
                written[step.key].add(step.value)
            elif isinstance(step, Increment):
                open_keys.add(step.key)
    for operation in part.operations:
        for key, value in shown_values(operation):
            is_known = value in written[key] or initial.get(key) == value
            if not is_known and key not in open_keys:
                sentence = f"{key} was shown as {quoted(value)}, which nobody can have written"
                return Contradiction(sentence, (operation,))
    return None


def shown_values(operation: Operation) -> Iterator[tuple[str, str]]:
    """Yields the keys that the result showed as existing, with their values."""
    result = operation.result
    if result is None:
        return
    for step, answer in zip(done_steps(operation.call, result) or (), result.answers, strict=False):
        item = getattr(answer, "item", None)
        if item is not None:
            yield step.key, item.value


# Values in time


def _reigns(problem: Problem, key: str) -> list[_Reign]:
    """Returns the periods of all values of the key. A value with several possible writers has a
    separate period for each write, without its reads."""
    reigns: list[_Reign] = []
    of_value: dict[str, _Reign] = {}
    for task in problem.tasks:
        if key in task.writes:
            value = _written_value(task, key)
            reign = _Reign(value, [task])
            of_value[value] = reign
            reigns.append(reign)
    for place, readers in problem.readers.items():
        shown = place[1]
        if place[0] != key:
            continue
        tasks = [problem.tasks[number] for number in readers]
        if place in problem.from_the_start:
            words = "absent" if shown is None else quoted(shown)
            reigns.append(_Reign(words, tasks, is_first=True))
        elif shown is not None and shown in of_value:
            of_value[shown].tasks += tasks
    return reigns


def _written_value(task: Task, key: str) -> str:
    call = task.operation.call
    steps = done_steps(call, task.operation.result) if isinstance(call, Txn) else (call,)
    for step in reversed(steps or ()):
        if isinstance(step, Put) and step.key == key:
            return step.value
    return ""


def _conflict(reigns: list[_Reign]) -> tuple[_Reign, _Reign] | None:
    """Returns two periods that each had to come before the other, or None."""
    long = [reign for reign in reigns if reign.earliest_end < reign.latest_begin]
    long.sort(key=lambda reign: reign.earliest_end)
    for one, other in pairwise(long):
        if other.must_precede(one):
            return one, other
    # The long periods are now disjoint, so a short period can be within only one of them.
    ends = [reign.earliest_end for reign in long]
    for reign in reigns:
        if reign.earliest_end >= reign.latest_begin:
            place = bisect_right(ends, reign.latest_begin) - 1
            for other in long[max(0, place - 1) : place + 1]:
                if reign.must_precede(other) and other.must_precede(reign):
                    return other, reign
    return None


def _contradiction(key: str, one: _Reign, other: _Reign) -> Contradiction:
    extremes = []
    for reign in (one, other):
        if not reign.is_first:
            extremes.append(min(reign.tasks, key=lambda task: task.returned))
        extremes.append(max(reign.tasks, key=lambda task: task.invoked))
        writer = next((task for task in reign.tasks if key in task.writes), None)
        if writer is not None:
            extremes.append(writer)
    operations = {id(task): task.operation for task in extremes}
    sentence = (
        f"{key} was {_value_words(one)} both before and after it was {_value_words(other)}, "
        "though each was written once"
    )
    in_order = sorted(operations.values(), key=lambda operation: operation.invoked)
    return Contradiction(sentence, tuple(in_order))


def _value_words(reign: _Reign) -> str:
    return reign.value if reign.is_first else quoted(reign.value)

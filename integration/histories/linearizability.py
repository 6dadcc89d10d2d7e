"""Checks whether a single order of all operations explains the results of all clients.

A store is linearizable if it is so for each key. A transaction joins its keys into one part of the
history. A part is linearizable, not linearizable, or undecided if the search needs too many steps.

Many violations need no search. A value with a single writer existed without interruption from its
write until its last read. So one of two such values of a key existed completely before the other.
If the times require each value to be first, no order exists (Gibbons and Korach 1997).
"""

import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from integration.histories.findings import (
    Anomaly,
    aligned,
    call_words,
    numbers_words,
    quoted,
    row_of,
)
from integration.histories.history import Change, History, Operation, Put, Txn, done_steps
from integration.histories.model import Action, KeyState, State, outcomes
from integration.histories.order_search import Search, SearchResult
from integration.histories.problem import Part, SearchProblem, Task, parts_of, problem_of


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

    def must_precede(self, other: _Reign) -> bool:
        return self.earliest_end < other.latest_begin


def contradiction_or_none(problem: SearchProblem) -> Contradiction | None:
    for key in problem.part.keys:
        pair = _conflict(_reigns(problem, key))
        if pair is not None:
            return _contradiction(key, *pair)
    return None


# Values in time


def _reigns(problem: SearchProblem, key: str) -> list[_Reign]:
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


STEPS_MAX = 1_000_000  # for each part; a second is enough for about ten thousand steps
CHECKER = "linearizability"
PREFIX_SHOWN = 6  # the number of operations shown from the end of the longest order
SUBJECT_KEYS = 5


def check_linearizability(history: History, steps_max: int = STEPS_MAX) -> Iterator[Anomaly]:
    """Yields a finding for each part that is not linearizable, or that is still undecided after
    `steps_max` steps."""
    changes = changes_by_key(history)
    for part in parts_of(history.operations):
        problem = problem_of(part, changes)
        if contradiction := contradiction_or_none(problem):
            lines = aligned([row_of(operation) for operation in contradiction.operations])
            yield Anomaly(CHECKER, _subject(part), contradiction.sentence, lines)
            continue
        answer = Search(problem, steps_max).run()
        if not answer.is_linearizable:
            is_undecided = answer.is_linearizable is None
            sentence = f"no order explains the results of {len(part.operations)} operations"
            if is_undecided:
                sentence = f"{len(part.operations)} operations, not decided in {answer.steps} steps"
            lines = tuple(_stuck_lines(part, answer))
            yield Anomaly(CHECKER, _subject(part), sentence, lines, is_undecided)


def changes_by_key(history: History) -> dict[str, list[tuple[float, Change]]]:
    """Returns the changes that watches have received, by key. A received change proves that its
    write was applied before the given time."""
    changes: defaultdict[str, list[tuple[float, Change]]] = defaultdict(list)
    for watch in history.watches:
        for at, batch in watch.batches:
            for change in batch:
                changes[change.key].append((at, change))
    return dict(changes)


# Reports


def _subject(part: Part) -> str:
    shown = ", ".join(part.keys[:SUBJECT_KEYS])
    more = len(part.keys) - SUBJECT_KEYS
    words = f"{shown} and {more} more" if more > 0 else shown
    return f"{'keys' if len(part.keys) > 1 else 'key'} {words}"


def _stuck_lines(part: Part, answer: SearchResult) -> Iterator[str]:
    """Yields lines with the longest order, and the reason why no operation can follow."""
    placed = answer.longest
    rows = [row_of(task.operation, "placed") for task in placed[-PREFIX_SHOWN:]]
    rows += [
        row_of(task.operation, why_not(task.action, answer.state) or "leads nowhere")
        for task in answer.stuck
    ]
    yield f"the longest order that was found has {len(placed)} operations; it ends with"
    if rows:
        yield from aligned(rows)
    there = [entry_words(key, entry) for key, entry in zip(part.keys, answer.state[1], strict=True)]
    yield f"after those placed: {'; '.join(there)}"


def entry_words(key: str, entry: KeyState | None) -> str:
    if entry is None:
        return f"{key} is absent"
    known = [("mod", entry.mod), ("create", entry.create), ("version", entry.version)]
    numbers = [(name, number if number > 0 else None) for name, number in known]
    value = "a value that no client has read" if "\0" in entry.value else quoted(entry.value)
    return f"{key} is {value}{numbers_words(numbers)}"


def why_not(action: Action, state: State) -> str:
    """Returns why the action cannot be next in this state, or "" if it can."""
    if outcomes(action, state):
        return ""
    at, entries = state
    if action.revision is not None and action.revision < at:
        return f"its revision has passed: the store is at {at} or later"
    keys = [key for key in action.slots if key in call_words(action.call)]
    there = "; ".join(entry_words(key, entries[action.slots[key]]) for key in keys)
    return f"does not fit: {there}" if there else "does not fit"

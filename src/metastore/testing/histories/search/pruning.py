"""Detects early that a state of the search cannot lead to a solution.

order_search.py uses this module. Each rule excludes only states from which no order can be
completed. Without a rule, the search is slower but still correct. Pure functions only.
"""

import math
from bisect import bisect_right
from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from metastore.testing.histories.calls import Item
from metastore.testing.histories.search.model import KeyState, State
from metastore.testing.histories.search.problem import Problem, Task


class Place(NamedTuple):
    """The operations that were placed, and the state after them. All tasks before `low` are placed,
    and task `low` + n for each bit n of `bits`. `taken` contains the number of placed tasks of each
    group of optional tasks."""

    low: int
    bits: int
    taken: tuple[int, ...]
    state: State


class Window(NamedTuple):
    """The tasks that can be placed next. `pending` contains the remaining tasks that were invoked
    before any remaining task returned, in the order of invocation. `must` is the remaining task
    that returned first, or -1 if none is left. All tasks from `end` on were invoked later."""

    pending: list[int]
    must: int
    end: int


@dataclass(slots=True)
class _Reported:
    """The known facts about one key. `items` contains what clients were shown, by the sorted
    `revisions`. `writes` contains the revisions of certain writes."""

    revisions: list[int] = field(default_factory=list)
    items: list[Item] = field(default_factory=list)
    writes: list[int] = field(default_factory=list)

    def cannot_follow(self, entry: KeyState | None, at: int) -> bool:
        """Returns whether the key cannot reach the next item that was shown. Between two revisions
        there are at most as many writes as revisions, and at least the known writes."""
        place = bisect_right(self.revisions, at)
        if place == len(self.revisions):
            return False
        item = self.items[place]
        create, version = item.create_revision, item.version
        if create is None or version is None or create > at:
            return False  # the key is deleted in between
        if entry is None or (entry.create >= 0 and entry.create != create):
            return True
        if entry.version < 0 or entry.create < 0:
            return False
        revision = self.revisions[place]
        surely = bisect_right(self.writes, revision) - bisect_right(self.writes, at)
        return not surely <= version - entry.version <= revision - at


class Foresight:
    """The rules for one problem."""

    def __init__(self, problem: Problem) -> None:
        self._problem = problem
        self._tasks = problem.tasks
        # The lowest revision in the results of all tasks from this number on.
        self._least_after = [math.inf] * (len(self._tasks) + 1)
        for number in reversed(range(len(self._tasks))):
            reported = self._tasks[number].action.revision
            least = self._least_after[number + 1]
            self._least_after[number] = least if reported is None else min(least, reported)
        self._reported = _reported_by_slot(problem)

    def others_come_before(self, number: int, window: Window) -> bool:
        """Returns whether another pending task must write this key between this task and the last
        read of its value. Then this task cannot be placed now."""
        held = self._problem.held_until.get(number)
        if held is None:
            return False
        for other in window.pending:
            if other != number:
                task = self._tasks[other]
                if any(key in task.writes and task.returned < held[key] for key in held):
                    return True
        return False

    def is_hopeless(self, state: State, window: Window) -> bool:
        """Returns whether no order can be completed from this state. This is the case if a
        remaining task has a revision that has passed, or an item that cannot occur any more."""
        at, entries = state
        if self._least_after[window.end] < at:
            return True
        if any(reported.cannot_follow(entries[slot], at) for slot, reported in self._reported):
            return True
        for number in window.pending:
            task = self._tasks[number]
            reported = task.action.revision
            if reported is not None and reported < at + bool(task.writes):
                return True
        return False

    def hides_something(self, task: Task, state: State, after: Place) -> bool:
        for key, slot in task.may_change:
            before, now = state[1][slot], after.state[1][slot]
            value = None if before is None else before.value
            if value != (None if now is None else now.value):
                readers = self._problem.readers.get((key, value))
                if readers is not None and _some_are_left(readers, after):
                    return True
        return False


def _reported_by_slot(problem: Problem) -> list[tuple[int, _Reported]]:
    """Returns the known facts for each key of which a client was shown a revision."""
    items: defaultdict[int, dict[int, Item]] = defaultdict(dict)
    writes: defaultdict[int, list[int]] = defaultdict(list)
    for task in problem.tasks:
        action = task.action
        for key in task.writes:
            if action.revision is not None:
                writes[action.slots[key]].append(action.revision)
        shown = [(action.slots[key], item) for (key, _), item in task.shown_items()]
        for slot, item in (*shown, *action.leaves):
            if item.mod_revision is not None:
                items[slot].setdefault(item.mod_revision, item)
    reported = []
    for slot, of_slot in items.items():
        revisions = sorted(of_slot)
        in_order = [of_slot[revision] for revision in revisions]
        reported.append((slot, _Reported(revisions, in_order, sorted(writes[slot]))))
    return reported


def _some_are_left(readers: list[int], place: Place) -> bool:
    for number in reversed(readers):
        if number < place.low:
            return False
        if not place.bits >> (number - place.low) & 1:
            return True
    return False

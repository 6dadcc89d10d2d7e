"""Searches for an order of the operations: the algorithm of Wing and Gong, with the cache of Lowe.

The search looks for an order of all operations that the sequential store (model.py) could have
executed. If one operation returned before another was invoked, it must also come first in the order
(Wing and Gong 1993). The remaining work depends only on the set of placed operations and on the
state. Therefore no such pair is visited twice (Lowe 2017). Operations are placed as late as
possible. The next one is the operation that returned first, preceded by as few others as possible.

Four rules make the search fast. None of them excludes an existing order:
- A read that fits is placed at once, because it changes nothing.
- Operations with known revisions are placed in the order of their revisions.
- Of equal operations, the one that returned first is placed first. Of equal optional operations,
  the one that was invoked first is placed first.
- States that cannot lead to a solution are skipped (`Pruning`).

The search is iterative. After `steps_max` steps it ends with an undecided answer. Pure functions
only.
"""

import math
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from integration.histories.history import Item
from integration.histories.model import KeyState, State, outcomes
from integration.histories.problem import SearchProblem, Task


class SearchState(NamedTuple):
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


class Pruning:
    """The rules for one problem."""

    def __init__(self, problem: SearchProblem) -> None:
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

    def is_dead_end(self, state: State, window: Window) -> bool:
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

    def hides_something(self, task: Task, state: State, after: SearchState) -> bool:
        for key, slot in task.may_change:
            before, now = state[1][slot], after.state[1][slot]
            value = None if before is None else before.value
            if value != (None if now is None else now.value):
                readers = self._problem.readers.get((key, value))
                if readers is not None and _some_are_left(readers, after):
                    return True
        return False


def _reported_by_slot(problem: SearchProblem) -> list[tuple[int, _Reported]]:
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


def _some_are_left(readers: list[int], place: SearchState) -> bool:
    for number in reversed(readers):
        if number < place.low:
            return False
        if not place.bits >> (number - place.low) & 1:
            return True
    return False


type Chain = tuple[Task, Chain] | None  # the placed operations, the last one first


@dataclass(slots=True)
class Node:
    """A state of the search. `is_tried` is set after the operation that must come next was tried.
    Then the search tries operations that may come before it."""

    place: SearchState
    chain: Chain
    window: Window
    is_tried: bool = False


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The result of the search. `is_linearizable` is None if the search is undecided. `longest` is
    the longest order that was found, and `state` is the state after it. `stuck` contains the
    operations that had to come next, beginning with the one that returned first."""

    is_linearizable: bool | None
    steps: int
    longest: tuple[Task, ...]
    state: State
    stuck: tuple[Task, ...]


class Search:
    """The search for one problem. Call `run` only once."""

    def __init__(self, problem: SearchProblem, steps_max: int) -> None:
        self._problem = problem
        self._tasks = problem.tasks
        self._optional = problem.optional
        self._steps_max = steps_max
        self._steps = 0
        self._seen: set[SearchState] = set()
        self._first: State = (0, (None,) * len(problem.part.keys))
        self._best: Node | None = None
        self._best_count = -1
        self._pruning = Pruning(problem)

    def run(self) -> SearchResult:
        start = SearchState(0, 0, (0,) * len(self._optional), self._first)
        stack = [deque([self._settled(start, None)])]
        while stack:
            queue = stack[-1]
            if not queue:
                stack.pop()
                continue
            node = queue.popleft()
            if self._note_best(node):
                return self._answer(True)
            if self._steps > self._steps_max:
                return self._answer(None)
            if node.is_tried:
                queue.extend(self._with_another_first(node))
                continue
            node.is_tried = True
            queue.append(node)
            after = [*self._place(node, node.window.must)]
            if after:
                stack.append(deque(after))
        return self._answer(False)

    # Moves

    def _with_another_first(self, node: Node) -> Iterator[Node]:
        window = node.window
        for number in self._worth_trying(window):
            yield from self._place(node, number)
        horizon = self._tasks[window.must].returned
        for group, taken in enumerate(node.place.taken):
            tasks = self._optional[group]
            if taken < len(tasks) and tasks[taken].invoked <= horizon:
                yield from self._place_optional(node, group, tasks[taken])

    def _worth_trying(self, window: Window) -> list[int]:
        """Returns the operations to try before the one that must come next. Of equal operations,
        only the one that returned first is tried. Of operations with known revisions, only the one
        with the lowest revision is tried."""
        tasks = self._tasks
        firsts: dict[int, int] = {tasks[window.must].kind: window.must}
        for number in sorted(window.pending, key=lambda one: tasks[one].returned):
            firsts.setdefault(tasks[number].kind, number)
        numbers = [number for number in window.pending if firsts[tasks[number].kind] == number]
        reported = [tasks[n].action.revision or math.inf for n in numbers]
        least = min(reported)
        return [
            number
            for number, revision in zip(numbers, reported, strict=True)
            if number != window.must and (revision == math.inf or revision == least)
        ]

    def _place(self, node: Node, number: int) -> Iterator[Node]:
        task, place = self._tasks[number], node.place
        if not _is_shown(task, place.state) or self._pruning.others_come_before(
            number, node.window
        ):
            return
        low, bits = _with_bit(place.low, place.bits, number)
        self._steps += 1
        for state in outcomes(task.action, place.state):
            yield from self._entered(node, task, SearchState(low, bits, place.taken, state))

    def _place_optional(self, node: Node, group: int, task: Task) -> Iterator[Node]:
        place = node.place
        taken = (*place.taken[:group], place.taken[group] + 1, *place.taken[group + 1 :])
        self._steps += 1
        for state in outcomes(task.action, place.state):
            if state != place.state:  # an operation without an effect does not need to happen
                yield from self._entered(
                    node, task, SearchState(place.low, place.bits, taken, state)
                )

    def _entered(self, node: Node, task: Task, after: SearchState) -> Iterator[Node]:
        if self._pruning.hides_something(task, node.place.state, after):
            return
        settled = self._settled(after, (task, node.chain))
        if settled.place in self._seen:
            return
        if not self._pruning.is_dead_end(settled.place.state, settled.window):
            self._seen.add(settled.place)
            yield settled

    def _settled(self, place: SearchState, chain: Chain) -> Node:
        """Returns the node after all reads that fit the current state were placed."""
        while True:
            window = self._window(place)
            low, bits = place.low, place.bits
            for number in window.pending:
                task = self._tasks[number]
                if (
                    task.reads_only
                    and _is_shown(task, place.state)
                    and outcomes(task.action, place.state) == [place.state]
                ):
                    low, bits = _with_bit(low, bits, number)
                    chain = (task, chain)
            if (low, bits) == (place.low, place.bits):
                return Node(place, chain, window)
            place = place._replace(low=low, bits=bits)

    # What is left

    def _window(self, place: SearchState) -> Window:
        number, bits = place.low, place.bits
        first, must = math.inf, -1
        pending: list[int] = []
        tasks = self._tasks
        while number < len(tasks):
            task = tasks[number]
            if task.invoked > first:
                break
            if not bits & 1:
                pending.append(number)
                if must < 0 or task.returned < first:
                    first, must = task.returned, number
            bits >>= 1
            number += 1
        return Window(pending, must, number)

    def _note_best(self, node: Node) -> bool:
        """Stores the node if its order is the longest so far. Returns whether all operations are
        placed."""
        count = node.place.low + node.place.bits.bit_count()
        if count > self._best_count:
            self._best, self._best_count = node, count
        return count == len(self._tasks)

    def _answer(self, is_linearizable: bool | None) -> SearchResult:
        best = self._best
        if best is None:
            return SearchResult(is_linearizable, self._steps, (), self._first, ())
        placed = []
        chain = best.chain
        while chain is not None:
            placed.append(chain[0])
            chain = chain[1]
        if is_linearizable:
            return SearchResult(True, self._steps, tuple(reversed(placed)), best.place.state, ())
        must = best.window.must
        order = sorted(best.window.pending, key=lambda number: (number != must, number))
        stuck = tuple(self._tasks[number] for number in order)
        return SearchResult(
            is_linearizable, self._steps, tuple(reversed(placed)), best.place.state, stuck
        )


def _with_bit(low: int, bits: int, number: int) -> tuple[int, int]:
    bits |= 1 << (number - low)
    while bits & 1:
        bits >>= 1
        low += 1
    return low, bits


def _is_shown(task: Task, state: State) -> bool:
    """Returns whether the state has the values that the task has read. This is a fast check before
    the complete model."""
    entries = state[1]
    for slot, value in task.shown:
        entry = entries[slot]
        if (None if entry is None else entry.value) != value:
            return False
    return True

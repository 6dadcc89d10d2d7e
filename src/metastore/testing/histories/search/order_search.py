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
- States that cannot lead to a solution are skipped (pruning.py).

The search is iterative. After `steps_max` steps it ends with an undecided answer. Pure functions
only.
"""

import math
from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from metastore.testing.histories.search.model import State, first_state, outcomes
from metastore.testing.histories.search.problem import Problem, Task
from metastore.testing.histories.search.pruning import Foresight, Place, Window

Chain: TypeAlias = "tuple[Task, Chain] | None"  # the placed operations, the last one first


@dataclass(slots=True)
class Node:
    """A state of the search. `is_tried` is set after the operation that must come next was tried.
    Then the search tries operations that may come before it."""

    place: Place
    chain: Chain
    window: Window
    is_tried: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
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

    def __init__(self, problem: Problem, initial: Mapping[str, str], steps_max: int) -> None:
        self._problem = problem
        self._tasks = problem.tasks
        self._optional = problem.optional
        self._steps_max = steps_max
        self._steps = 0
        self._seen: set[Place] = set()
        self._first = first_state(problem.part.keys, initial)
        self._best: Node | None = None
        self._best_count = -1
        self._foresight = Foresight(problem)

    def run(self) -> Answer:
        start = Place(0, 0, (0,) * len(self._optional), self._first)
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
        if not _is_shown(task, place.state) or self._foresight.others_come_before(
            number, node.window
        ):
            return
        low, bits = _with_bit(place.low, place.bits, number)
        self._steps += 1
        for state in outcomes(task.action, place.state):
            yield from self._entered(node, task, Place(low, bits, place.taken, state))

    def _place_optional(self, node: Node, group: int, task: Task) -> Iterator[Node]:
        place = node.place
        taken = (*place.taken[:group], place.taken[group] + 1, *place.taken[group + 1 :])
        self._steps += 1
        for state in outcomes(task.action, place.state):
            if state != place.state:  # an operation without an effect does not need to happen
                yield from self._entered(node, task, Place(place.low, place.bits, taken, state))

    def _entered(self, node: Node, task: Task, after: Place) -> Iterator[Node]:
        if self._foresight.hides_something(task, node.place.state, after):
            return
        settled = self._settled(after, (task, node.chain))
        if settled.place in self._seen:
            return
        if not self._foresight.is_hopeless(settled.place.state, settled.window):
            self._seen.add(settled.place)
            yield settled

    def _settled(self, place: Place, chain: Chain) -> Node:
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

    def _window(self, place: Place) -> Window:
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

    def _answer(self, is_linearizable: bool | None) -> Answer:
        best = self._best
        if best is None:
            return Answer(is_linearizable, self._steps, (), self._first, ())
        placed = []
        chain = best.chain
        while chain is not None:
            placed.append(chain[0])
            chain = chain[1]
        if is_linearizable:
            return Answer(True, self._steps, tuple(reversed(placed)), best.place.state, ())
        must = best.window.must
        order = sorted(best.window.pending, key=lambda number: (number != must, number))
        stuck = tuple(self._tasks[number] for number in order)
        return Answer(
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

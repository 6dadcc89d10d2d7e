"""Prepares a part of a history for the search: required operations, optional operations, and
readers.

Pure functions only.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from metastore.testing.histories.calls import (
    Call,
    Found,
    Get,
    Increment,
    Item,
    Put,
    Relation,
    Step,
    Target,
    Txn,
    done_steps,
    steps_of,
)
from metastore.testing.histories.history import Change, Operation, Outcome
from metastore.testing.histories.search.model import UNSEEN, Action, action_of
from metastore.testing.histories.search.partitioning import Part
from metastore.testing.histories.search.reads_from import (
    Origins,
    Place,
    Proof,
    origins_of,
    shown_to,
)


@dataclass(slots=True, kw_only=True)
class Task:
    """An operation as the search needs it.

    - `action.revision` was in the result, or was derived from other results.
    - `is_optional`: the operation may never have been applied.
    - `writes` contains the keys that the operation certainly writes.
    - `may_change` contains (key, slot) for each key that the operation may write or delete.
    - `reads_only`: the operation certainly changes nothing.
    - `shown` contains (slot, value) for each key that was read before the operation changed
      anything. The value is None if the key did not exist.
    - `kind` is equal for tasks with the same call and the same result."""

    operation: Operation
    action: Action
    invoked: float
    returned: float
    is_optional: bool
    writes: frozenset[str]
    may_change: tuple[tuple[str, int], ...]
    reads_only: bool
    shown: tuple[tuple[int, str | None], ...]
    kind: int = 0

    def shown_items(self) -> Iterator[tuple[Place, Item]]:
        """Yields the existing keys that the operation has read."""
        for place, item in shown_to(self.operation):
            if item is not None:
                yield place, item


@dataclass(slots=True)
class Problem:
    """The search problem of one part.

    - `tasks` contains the operations that must be placed.
    - `optional` contains groups of equal operations that may be placed.
    - `readers` contains, for each value with a single writer, the numbers of the tasks that read
      it.
    - `from_the_start` contains those of these values that existed from the beginning.
    - `held_until` contains, by task and key, when the last read of the written value was
      invoked."""

    part: Part
    tasks: list[Task]
    optional: list[list[Task]]
    readers: dict[Place, list[int]] = field(default_factory=dict)
    from_the_start: set[Place] = field(default_factory=set)
    held_until: dict[int, dict[str, float]] = field(default_factory=dict)


def problem_of(
    part: Part, initial: Mapping[str, str], changes: Mapping[str, Sequence[tuple[float, Change]]]
) -> Problem:
    """Returns the problem of a part. `changes` contains, by key, the changes that watches have
    received, with their times. A received change proves that its write was applied."""
    slots = {key: slot for slot, key in enumerate(part.keys)}
    seen = [(at, one) for key in part.keys for at, one in changes.get(key, ()) if one.value]
    origins = origins_of(part.operations, part.keys, initial, seen)
    mentioned = _mentioned(part)
    counts = _somebody_counts(part.operations)
    tasks: list[Task] = []
    optional: defaultdict[Call, list[Task]] = defaultdict(list)
    kinds: dict[object, int] = {}
    for number, operation in enumerate(origins.operations):
        call = _with_unseen(operation.call, mentioned)
        action = action_of(call, slots, operation.result, counts=counts)
        task = _task(operation, action, origins.proofs.get(number), mentioned)
        done = task.action
        same = (call, done.succeeded, done.answers, done.revision, done.leaves)
        task.kind = kinds.setdefault(same, len(kinds))
        if task.is_optional:
            optional[call].append(task)
        else:
            tasks.append(task)
    # The largest group first, because it most likely contains the missing operation.
    problem = Problem(part, tasks, sorted(optional.values(), key=len, reverse=True))
    _note_readers(problem, origins)
    return problem


# Tasks


def _mentioned(part: Part) -> dict[str, set[str] | None]:
    """Returns the values of each key that a client has read or compared with. None means that all
    values of the key may matter."""
    mentioned: dict[str, set[str] | None] = {key: set() for key in part.keys}

    def mention(key: str, value: str) -> None:
        values = mentioned[key]
        if values is not None:
            values.add(value)

    for operation in part.operations:
        call = operation.call
        for step in steps_of(call):
            if isinstance(step, Increment):
                mentioned[step.key] = None
        for compare in call.compares if isinstance(call, Txn) else ():
            if compare.target is Target.VALUE:
                if compare.relation in (Relation.LESS, Relation.GREATER):
                    mentioned[compare.key] = None
                mention(compare.key, str(compare.operand))
        steps = done_steps(call, operation.result) or ()
        answers = operation.result.answers if operation.result else ()
        for step, answer in zip(steps, answers, strict=False):
            if isinstance(answer, Found) and answer.item is not None:
                mention(step.key, answer.item.value)
    return mentioned


def _or_unseen(key: str, value: str, mentioned: Mapping[str, set[str] | None]) -> str:
    values = mentioned[key]
    return value if values is None or value in values else UNSEEN


def _with_unseen(call: Call, mentioned: Mapping[str, set[str] | None]) -> Call:
    def plain(step: Step) -> Step:
        if isinstance(step, Put):
            return Put(step.key, _or_unseen(step.key, step.value, mentioned))
        return step

    if not isinstance(call, Txn):
        return plain(call)
    return Txn(call.compares, tuple(map(plain, call.success)), tuple(map(plain, call.failure)))


def _somebody_counts(operations: Iterable[Operation]) -> bool:
    for operation in operations:
        call, result = operation.call, operation.result
        for compare in call.compares if isinstance(call, Txn) else ():
            if compare.target is not Target.VALUE and compare.operand != 0:
                return True
        if result is None:
            continue
        if result.revision is not None:
            return True
        for answer in result.answers:
            if isinstance(answer, Found) and answer.item is not None:
                item = answer.item
                if (item.mod_revision, item.create_revision, item.version) != (None,) * 3:
                    return True
    return False


def _task(
    operation: Operation,
    action: Action,
    proof: Proof | None,
    mentioned: Mapping[str, set[str] | None],
) -> Task:
    slots = action.slots
    is_known = operation.outcome is Outcome.OK
    returned = operation.returned if is_known else math.inf
    if proof is not None:
        # If the value was read before its write was invoked, the search will find the
        # contradiction.
        returned = max(operation.invoked, min(returned, proof.before))
        if action.counts:
            revision = proof.revision() if action.revision is None else action.revision
            leaves = tuple(
                (slots[key], replace(item, value=_or_unseen(key, item.value, mentioned)))
                for key, item in proof.items()
            )
            action = replace(action, revision=revision, leaves=leaves)
    steps = done_steps(operation.call, operation.result)
    changed = {one.key for one in steps_of(operation.call) if not isinstance(one, Get)}
    return Task(
        operation=operation,
        action=action,
        invoked=operation.invoked,
        returned=returned,
        is_optional=not is_known and proof is None,
        writes=frozenset(one.key for one in steps or () if isinstance(one, Put | Increment)),
        may_change=tuple((key, slots[key]) for key in sorted(changed)),
        reads_only=operation.changes_nothing,
        shown=tuple((slots[key], value) for (key, value), _ in shown_to(operation)),
    )


def _note_readers(problem: Problem, origins: Origins) -> None:
    number_of = {id(task.operation): number for number, task in enumerate(problem.tasks)}
    for number, task in enumerate(problem.tasks):
        for place, _ in shown_to(task.operation):
            if (writer := origins.writers.get(place)) is None:
                continue
            problem.readers.setdefault(place, []).append(number)
            if writer < 0:
                problem.from_the_start.add(place)
            elif place[1] is not None:
                held = problem.held_until.setdefault(number_of[id(origins.operations[writer])], {})
                held[place[0]] = max(held.get(place[0], -math.inf), task.invoked)

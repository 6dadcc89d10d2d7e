"""Splits a history into parts, and prepares each for the search.

Often only one operation can have written a value that a client saw. This operation was certainly
applied, before the value was seen, and at the revision that was shown. Even with the outcome
UNKNOWN, it can be treated like any other. This excludes no behaviour of a correct store.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from integration.histories.history import (
    Call,
    Change,
    Completion,
    Delete,
    Existed,
    Found,
    Get,
    Item,
    Operation,
    Put,
    Relation,
    Result,
    Step,
    Target,
    Txn,
    done_steps,
    keys_of,
    steps_of,
)
from integration.histories.model import UNSEEN, Action, action_of


@dataclass(frozen=True, slots=True)
class Part:
    """A set of keys, and the operations on them in the order of their invocation."""

    keys: tuple[str, ...]
    operations: tuple[Operation, ...]


def parts_of(operations: Iterable[Operation]) -> list[Part]:
    """Splits the operations that are relevant to linearizability. The parts are in the order of
    their first keys."""
    relevant = [operation for operation in operations if is_relevant(operation)]
    parent: dict[str, str] = {}

    def root(key: str) -> str:
        while (above := parent.setdefault(key, key)) != key:
            parent[key] = parent[above]
            key = parent[key]
        return key

    for operation in relevant:
        first, *others = keys_of(operation.call) or ("",)
        for other in (first, *others):
            parent[root(other)] = root(first)
    members: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in sorted(relevant, key=lambda one: (one.invoked, one.returned)):
        if keys := keys_of(operation.call):
            members[root(keys[0])].append(operation)
    keys_by_root: defaultdict[str, list[str]] = defaultdict(list)
    for key in sorted(parent):
        keys_by_root[root(key)].append(key)
    return [Part(tuple(keys_by_root[one]), tuple(members[one])) for one in sorted(members)]


def is_relevant(operation: Operation) -> bool:
    """Returns whether the operation restricts the possible orders. Operations that were not applied
    do not, nor do reads without a result."""
    if operation.outcome is Completion.FAILED or not operation.is_linearizable:
        return False
    return operation.outcome is Completion.OK or not operation.changes_nothing


type KeyAndValue = tuple[str, str | None]  # a key and its value; None if the key does not exist


@dataclass(frozen=True, slots=True)
class Origins:
    """The result of the analysis.

    - `operations` contains the operations of the part. An UNKNOWN transaction has its branch, if
      the branch was proved.
    - `writers` contains the number of the operation for each value that only one operation can have
      written. The number is -1 for the absence of a key at the beginning.
    - `proofs` contains the proofs by the number of the operation."""

    operations: tuple[Operation, ...]
    writers: Mapping[KeyAndValue, int]
    proofs: Mapping[int, Proof]


def origins_of(
    operations: Sequence[Operation],
    keys: Iterable[str],
    changes: Sequence[tuple[float, Change]],
) -> Origins:
    """Analyses the operations of a part. `changes` contains the changes that watches have received,
    with their times."""
    known = list(operations)
    while True:
        writers = _only_writers(known, keys)
        proofs = _proofs(known, writers, changes)
        news = {number: _branch_or_none(known[number], proof) for number, proof in proofs.items()}
        for number, branch in news.items():
            if branch is not None:
                # The comparisons held, so the compared values existed. This may prove more.
                known[number] = replace(known[number], result=Result((), branch))
        if not any(branch is not None for branch in news.values()):
            return Origins(tuple(known), writers, proofs)


def _branch_or_none(operation: Operation, proof: Proof) -> bool | None:
    """Returns the branch of an unanswered transaction, if only this branch writes the values that
    were seen."""
    call = operation.call
    if not isinstance(call, Txn) or operation.result is not None or not call.compares:
        return None
    for key, value in proof.places:
        in_success = any(
            isinstance(s, Put) and (s.key, s.value) == (key, value) for s in call.success
        )
        in_failure = any(
            isinstance(s, Put) and (s.key, s.value) == (key, value) for s in call.failure
        )
        if in_success != in_failure:
            return in_success
    return None


def _only_writers(operations: Iterable[Operation], keys: Iterable[str]) -> dict[KeyAndValue, int]:
    writers: defaultdict[KeyAndValue, set[int]] = defaultdict(set)
    for key in keys:
        writers[key, None].add(-1)
    for number, operation in enumerate(operations):
        steps = done_steps(operation.call, operation.result)
        for step in steps_of(operation.call) if steps is None else steps:
            if isinstance(step, Put | Delete):
                value = step.value if isinstance(step, Put) else None
                writers[step.key, value].add(number)
    return {place: next(iter(numbers)) for place, numbers in writers.items() if len(numbers) == 1}


def shown_to(operation: Operation) -> Iterator[tuple[KeyAndValue, Item | None]]:
    """Yields what the operation has read before it changed anything. For a comparison that held,
    yields no item."""
    if operation.result is None:
        return
    call, result = operation.call, operation.result
    touched = set()
    for step, answer in zip(done_steps(call, result) or (), result.answers, strict=False):
        if isinstance(answer, Found) and step.key not in touched:
            yield (step.key, answer.value), answer.item
        elif answer == Existed(False) and step.key not in touched:
            yield (step.key, None), None
        if isinstance(step, Put | Delete):
            touched.add(step.key)
    if isinstance(call, Txn) and result.succeeded:
        for compare in call.compares:
            if compare.target is Target.VALUE and compare.relation is Relation.EQUAL:
                yield (compare.key, str(compare.operand)), None


@dataclass(slots=True)
class Proof:
    """Proves that an operation was applied. `before` is the time of the first proof. `shown`
    contains, by key, the written items as clients saw them."""

    before: float = math.inf
    places: set[KeyAndValue] = field(default_factory=set)
    shown: defaultdict[str, set[Item]] = field(default_factory=lambda: defaultdict(set))

    def revision(self) -> int | None:
        """Returns the revision of the operation. Returns None if it was not shown, or if clients
        saw different revisions. The search will find this contradiction."""
        items = [item for of_key in self.shown.values() for item in of_key]
        return _only([item.mod_revision for item in items])

    def items(self) -> Iterator[tuple[str, Item]]:
        """Yields what is proved about each key right after the operation."""
        for key, items in self.shown.items():
            values = {item.value for item in items}
            mod = _only([item.mod_revision for item in items])
            create = _only([item.create_revision for item in items])
            version = _only([item.version for item in items])
            if len(values) == 1:
                yield key, Item(values.pop(), mod, create, version)


def _only(numbers: Iterable[int | None]) -> int | None:
    reported = {number for number in numbers if number is not None}
    return reported.pop() if len(reported) == 1 else None


def _proofs(
    operations: Sequence[Operation],
    writers: Mapping[KeyAndValue, int],
    changes: Iterable[tuple[float, Change]],
) -> dict[int, Proof]:
    proofs: defaultdict[int, Proof] = defaultdict(Proof)

    def note(place: KeyAndValue, before: float, item: Item | None) -> None:
        writer = writers.get(place, -1)
        if writer < 0 or place[1] is None:
            return
        proof = proofs[writer]
        proof.before = min(proof.before, before)
        proof.places.add(place)
        if item is not None:
            proof.shown[place[0]].add(item)

    for at, change in changes:
        item = None
        if change.value is not None:
            item = Item(change.value, change.mod_revision, change.create_revision, change.version)
        note((change.key, change.value), at, item)
    for operation in operations:
        # For an unanswered operation, only the fact that it was applied is certain, not the time.
        before = operation.returned if operation.outcome is Completion.OK else math.inf
        for place, item in shown_to(operation):
            note(place, before, item)
    return dict(proofs)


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

    def shown_items(self) -> Iterator[tuple[KeyAndValue, Item]]:
        """Yields the existing keys that the operation has read."""
        for place, item in shown_to(self.operation):
            if item is not None:
                yield place, item


@dataclass(slots=True)
class SearchProblem:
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
    readers: dict[KeyAndValue, list[int]] = field(default_factory=dict)
    from_the_start: set[KeyAndValue] = field(default_factory=set)
    held_until: dict[int, dict[str, float]] = field(default_factory=dict)


def problem_of(part: Part, changes: Mapping[str, Sequence[tuple[float, Change]]]) -> SearchProblem:
    """Returns the problem of a part. `changes` contains, by key, the changes that watches have
    received, with their times. A received change proves that its write was applied."""
    slots = {key: slot for slot, key in enumerate(part.keys)}
    seen = [(at, one) for key in part.keys for at, one in changes.get(key, ()) if one.value]
    origins = origins_of(part.operations, part.keys, seen)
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
    problem = SearchProblem(part, tasks, sorted(optional.values(), key=len, reverse=True))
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
    is_known = operation.outcome is Completion.OK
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
        writes=frozenset(one.key for one in steps or () if isinstance(one, Put)),
        may_change=tuple((key, slots[key]) for key in sorted(changed)),
        reads_only=operation.changes_nothing,
        shown=tuple((slots[key], value) for (key, value), _ in shown_to(operation)),
    )


def _note_readers(problem: SearchProblem, origins: Origins) -> None:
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

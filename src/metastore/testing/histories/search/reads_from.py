"""Finds the only operation that can have written a value that a client saw, and what this proves.

problem.py uses this module. Such an operation was certainly applied, before the value was seen, and
at the revision that was shown. Therefore an operation with the outcome UNKNOWN can be treated like
any other. These conclusions exclude no behaviour of a correct store. Pure functions only.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeAlias

from metastore.testing.histories.calls import (
    Delete,
    Existed,
    Found,
    Increment,
    Item,
    Put,
    Relation,
    Result,
    Target,
    Txn,
    done_steps,
    steps_of,
)
from metastore.testing.histories.history import Change, Operation, Outcome

Place: TypeAlias = tuple[str, str | None]  # a key and its value; None if the key does not exist


@dataclass(frozen=True, slots=True)
class Origins:
    """The result of the analysis.

    - `operations` contains the operations of the part. An UNKNOWN transaction has its branch, if
      the branch was proved.
    - `writers` contains the number of the operation for each value that only one operation can have
      written. The number is -1 if the value existed from the beginning.
    - `proofs` contains the proofs by the number of the operation."""

    operations: tuple[Operation, ...]
    writers: Mapping[Place, int]
    proofs: Mapping[int, "Proof"]


def origins_of(
    operations: Sequence[Operation],
    keys: Iterable[str],
    initial: Mapping[str, str],
    changes: Sequence[tuple[float, Change]],
) -> Origins:
    """Analyses the operations of a part. `changes` contains the changes that watches have received,
    with their times."""
    known = list(operations)
    while True:
        writers = _only_writers(known, keys, initial)
        proofs = _proofs(known, writers, changes)
        news = {number: _branch_or_none(known[number], proof) for number, proof in proofs.items()}
        for number, branch in news.items():
            if branch is not None:
                # The comparisons held, so the compared values existed. This may prove more.
                known[number] = replace(known[number], result=Result((), branch))
        if not any(branch is not None for branch in news.values()):
            return Origins(tuple(known), writers, proofs)


def _branch_or_none(operation: Operation, proof: "Proof") -> bool | None:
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


def _only_writers(
    operations: Iterable[Operation], keys: Iterable[str], initial: Mapping[str, str]
) -> dict[Place, int]:
    writers: defaultdict[Place, set[int]] = defaultdict(set)
    open_keys = set()  # keys with values that cannot be predicted
    for key in keys:
        writers[key, initial.get(key)].add(-1)
    for number, operation in enumerate(operations):
        steps = done_steps(operation.call, operation.result)
        for step in steps_of(operation.call) if steps is None else steps:
            if isinstance(step, Increment):
                open_keys.add(step.key)
            elif isinstance(step, Put | Delete):
                value = step.value if isinstance(step, Put) else None
                writers[step.key, value].add(number)
    return {
        place: next(iter(numbers))
        for place, numbers in writers.items()
        if len(numbers) == 1 and place[0] not in open_keys
    }


def shown_to(operation: Operation) -> Iterator[tuple[Place, Item | None]]:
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
        if isinstance(step, Put | Delete | Increment):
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
    places: set[Place] = field(default_factory=set)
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
    writers: Mapping[Place, int],
    changes: Iterable[tuple[float, Change]],
) -> dict[int, Proof]:
    proofs: defaultdict[int, Proof] = defaultdict(Proof)

    def note(place: Place, before: float, item: Item | None) -> None:
        writer = writers.get(place, -1)
        if writer < 0 or place[1] is None:
            return
        proof = proofs[writer]
        proof.before = min(proof.before, before)
        proof.places.add(place)
        if item is not None:
            proof.shown[place[0]].add(item)

    for at, change in changes:
        numbers = (change.mod_revision, change.create_revision, change.version)
        item = None if change.value is None else Item(change.value, *numbers)
        note((change.key, change.value), at, item)
    for operation in operations:
        # For an unanswered operation, only the fact that it was applied is certain, not the time.
        before = operation.returned if operation.outcome is Outcome.OK else math.inf
        for place, item in shown_to(operation):
            note(place, before, item)
    return dict(proofs)

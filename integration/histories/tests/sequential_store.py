"""A store that executes one operation at a time, and random valid histories drawn from it.

This code is independent of integration.histories.model, so that the tests can compare
the two. This store knows every number exactly, while the model has only bounds for some.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field

from integration.histories.history import (
    Call,
    Compare,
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
    StepResult,
    Target,
    Txn,
)
from integration.histories.tests.short_histories import (
    compare_and_set,
)


@dataclass
class SequentialStore:
    """The store. `revision` is that of the last write. `keys` contains (value, mod, create,
    version) for each key.
    """

    revision: int = 1
    keys: dict[str, tuple[str, int, int, int]] = field(default_factory=dict)

    def do(self, call: Call, revision: int | None = None) -> Result:
        """Executes a call and returns its result. `revision` replaces the next revision if the call
        writes.
        """
        own = self.revision + 1 if revision is None else revision
        if isinstance(call, Txn):
            succeeded = all(map(self.holds, call.compares))
            steps = call.success if succeeded else call.failure
        else:
            succeeded, steps = None, (call,)
        before = dict(self.keys)
        answers = tuple(self._step(step, own) for step in steps)
        wrote = any(isinstance(step, Put) for step in steps)
        if wrote or before.keys() != self.keys.keys():
            self.revision = own
        return Result(answers, succeeded, self.revision)

    def holds(self, compare: Compare) -> bool:
        there = self.keys.get(compare.key)
        if compare.target is Target.VALUE and there is None:
            return False
        value, mod, create, version = there or ("", 0, 0, 0)
        known: str | int = {
            Target.VALUE: value,
            Target.MOD_REVISION: mod,
            Target.CREATE_REVISION: create,
            Target.VERSION: version,
        }[compare.target]
        return {
            Relation.EQUAL: known == compare.operand,
            Relation.NOT_EQUAL: known != compare.operand,
            Relation.LESS: known < compare.operand,
            Relation.GREATER: known > compare.operand,
        }[compare.relation]

    def _step(self, step: Step, own: int) -> StepResult:
        there = self.keys.get(step.key)
        match step:
            case Get():
                return Found(there and Item(*there))
            case Delete(key):
                self.keys.pop(key, None)
                return Existed(there is not None)
            case Put(key, value):
                self._put(key, value, own)
                return None

    def _put(self, key: str, value: str, own: int) -> None:
        there = self.keys.get(key)
        create, version = (there[2], there[3] + 1) if there else (own, 1)
        self.keys[key] = (value, own, create, version)


@dataclass(frozen=True)
class Shape:
    """The parameters of a random history.

    `window` is the longest duration of an operation, in units of the time between two operations.
    `reported` is the most detailed number in results: "values", "versions" or "revisions". `values`
    is the number of different values, or 0 if each value is written once.
    """

    count: int = 100
    keys: Sequence[str] = ("x",)
    window: float = 5.0
    reported: str = "revisions"
    values: int = 0
    unknown: float = 0.1
    failed: float = 0.05
    joins: bool = False


def drawn_history(rng: random.Random, shape: Shape) -> list[Operation]:
    """Returns a random valid history. The order in which its operations were drawn explains all
    results.
    """
    store = SequentialStore()
    operations = []
    late: list[tuple[float, Call]] = []
    for number in range(shape.count):
        for at, call in [one for one in late if one[0] <= number]:
            store.do(call)
            late.remove((at, call))
        call = drawn_call(rng, shape, store, number)
        invoked = number - rng.uniform(0, shape.window)
        returned = number + rng.uniform(0, shape.window)
        draw = rng.random()
        outcome, result = Completion.OK, None
        if draw < shape.failed:
            outcome = Completion.FAILED
        elif draw < shape.failed + shape.unknown:
            outcome = Completion.UNKNOWN
            if rng.random() < 0.5:
                late.append((number + rng.uniform(0, 4 * shape.window), call))
        else:
            result = reported(store.do(call), shape.reported)
        client = f"c{number}"
        operations.append(
            Operation(
                client=client,
                call=call,
                invoked=invoked,
                returned=returned,
                outcome=outcome,
                result=result,
            )
        )
    return operations


def drawn_call(rng: random.Random, shape: Shape, store: SequentialStore, number: int) -> Call:
    key = rng.choice(shape.keys)
    value = str(rng.randrange(shape.values)) if shape.values else f"v{number}"
    kinds = ["get"] * 4 + ["put"] * 4 + ["delete", "swap", "swap", "create"]
    kinds += ["version"] if shape.reported != "values" else []
    kinds += ["move", "read all"] * 2 if shape.joins else []
    there = store.keys.get(key)
    match rng.choice(kinds):
        case "get":
            return Get(key)
        case "put":
            return Put(key, value)
        case "delete":
            return Delete(key)
        case "create":
            return compare_and_set(key, None, value)
        case "move":
            compare = Compare(key, Target.VERSION, Relation.GREATER, 0)
            others = tuple(Put(other, value) for other in shape.keys if other != key)
            return Txn((compare,), (Delete(key), *others), (Get(key),))
        case "read all":
            return Txn((), tuple(map(Get, shape.keys)))
        case "version":
            operand = there[3] if there else 0
            relation = rng.choice([Relation.EQUAL, Relation.LESS, Relation.NOT_EQUAL])
            compare = Compare(key, Target.VERSION, relation, operand)
            return Txn((compare,), (Put(key, value),), (Get(key),))
        case _:
            expected = there[0] if there and rng.random() < 0.8 else "nothing"
            compare = Compare(key, Target.VALUE, Relation.EQUAL, expected)
            return Txn((compare,), (Put(key, value),), (Get(key),))


def reported(result: Result, what: str) -> Result:
    """Removes the numbers from a result that a simpler store would not return."""
    if what == "revisions":
        return result
    answers = []
    for answer in result.answers:
        if isinstance(answer, Found) and answer.item is not None:
            item = answer.item
            version = item.version if what == "versions" else None
            answer = Found(Item(item.value, version=version))
        answers.append(answer)
    return Result(tuple(answers), result.succeeded)

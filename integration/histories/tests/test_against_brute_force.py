"""Compares the search with a checker that tries every order, for small valid and invalid histories.

METASTORE_HISTORIES=20000 selects the long form. A failure message contains the number of the
history. The same number always creates the same history.
"""

import os
import random
from dataclasses import replace

import pytest

from integration.histories.checking import check
from integration.histories.history import (
    Completion,
    Found,
    Item,
    Operation,
    Result,
    Txn,
    done_steps,
)
from integration.histories.linearizability import check_linearizability
from integration.histories.tests.brute_force import has_an_order
from integration.histories.tests.sequential_store import Shape, drawn_history, reported
from integration.histories.tests.short_histories import history_of

COUNT = int(os.environ.get("METASTORE_HISTORIES", "150"))
SMALL = {"count": 5, "unknown": 0.25, "failed": 0.1, "window": 2.0}
SHAPES = {
    "values": Shape(reported="values", **SMALL),
    "few values": Shape(reported="values", values=2, **SMALL),
    "versions": Shape(reported="versions", values=2, **SMALL),
    "two keys": Shape(reported="values", keys=("x", "y"), joins=True, **SMALL),
    "two keys with versions": Shape(reported="versions", keys=("x", "y"), joins=True, **SMALL),
    "revisions": Shape(reported="revisions", values=3, **SMALL),
    "two keys with revisions": Shape(reported="revisions", keys=("x", "y"), joins=True, **SMALL),
}


def spoilt(operations: list[Operation], rng: random.Random) -> list[Operation]:
    """Returns the operations with a random change, which may make the history invalid."""
    operations = list(operations)
    done = [n for n, one in enumerate(operations) if one.outcome is Completion.OK]
    if not done:
        return operations
    number = rng.choice(done)
    one = operations[number]
    alike = [n for n in done if n != number and _kinds(operations[n]) == _kinds(one)]
    match rng.randrange(4):
        case 0 if alike:  # swaps the results of two operations
            other = rng.choice(alike)
            operations[number] = replace(one, result=operations[other].result)
            operations[other] = replace(operations[other], result=one.result)
        case 1:  # moves the operation in time
            shift = rng.choice([-4.0, -2.0, 2.0, 4.0])
            operations[number] = replace(
                one, invoked=one.invoked + shift, returned=one.returned + shift
            )
        case 2 if isinstance(one.call, Txn) and one.result and one.call.compares:
            operations[number] = replace(one, result=Result((), not one.result.succeeded))
        case _:
            operations[number] = _with_another_version(one)
    return operations


def _kinds(operation: Operation) -> list[type]:
    return [type(operation.call), *map(type, done_steps(operation.call, operation.result) or ())]


def _with_another_version(operation: Operation) -> Operation:
    result = operation.result
    if result is None:
        return operation
    answers = []
    for answer in result.answers:
        if isinstance(answer, Found) and answer.item and answer.item.version is not None:
            item = answer.item
            numbers = (item.mod_revision, item.create_revision, item.version + 1)
            answer = Found(Item(item.value, *numbers))
        answers.append(answer)
    return replace(operation, result=replace(result, answers=tuple(answers)))


@pytest.mark.long
@pytest.mark.parametrize("name", SHAPES)
def test_the_search_agrees_with_a_check_of_every_possible_order(name: str) -> None:
    shape, bad = SHAPES[name], 0
    for number in range(COUNT):
        rng = random.Random(f"{name} {number}")
        operations = drawn_history(rng, shape)
        for _ in range(rng.randrange(3)):
            operations = spoilt(operations, rng)
        expected = has_an_order(operations)
        findings = check(history_of(*operations))
        where = f"draw {number} of {name}:\n" + "\n".join(map(str, [*operations, *findings]))
        assert not any(finding.is_undecided for finding in findings), where
        if expected:
            assert not findings, where
        # For a write without a reply, the search has only bounds for the revision. It may then
        # accept an invalid history, but never refuse a valid one.
        elif shape.reported != "revisions" or not _has_unknown(operations):
            assert findings, where
        bad += not expected
    assert COUNT // 20 < bad < COUNT - COUNT // 20  # enough of both kinds were drawn


def _has_unknown(operations: list[Operation]) -> bool:
    return any(one.outcome is Completion.UNKNOWN for one in operations)


def test_a_valid_history_is_still_valid_without_its_revisions() -> None:
    for number in range(COUNT // 3):
        rng = random.Random(f"less {number}")
        operations = spoilt(drawn_history(rng, SHAPES["revisions"]), rng)
        if not any(check_linearizability(history_of(*operations))):
            fewer = [
                one if one.result is None else replace(one, result=reported(one.result, "values"))
                for one in operations
            ]
            assert not any(check_linearizability(history_of(*fewer))), f"draw {number}"

"""The possible next states after one operation, depending on the state and on the result of the
operation.
"""

import pytest

from integration.histories.history import (
    Call,
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Item,
    Put,
    Relation,
    Result,
    StepResult,
    Target,
    Txn,
)
from integration.histories.model import (
    KeyState,
    State,
    action_of,
    outcomes,
)

SLOTS = {"x": 0, "y": 1}
EMPTY: State = (5, (None, None))


def after(
    call: Call,
    state: State = EMPTY,
    *,
    reported: StepResult = None,
    revision: int | None = None,
    held: bool | None = None,
) -> list[State]:
    answers = () if reported is None else (reported,)
    return outcomes(action_of(call, SLOTS, Result(answers, held, revision)), state)


def x_is(value: str, mod: int, create: int, version: int, *, at: int = 5) -> State:
    return (at, (KeyState(value, mod, create, version), None))


def compare(target: Target, relation: Relation, operand: str | int) -> Txn:
    return Txn((Compare("x", target, relation, operand),), (Put("y", "1"),))


def test_a_write_has_the_revision_of_its_reply_or_a_lower_bound() -> None:
    assert after(Put("x", "1"), revision=9) == [x_is("1", 9, 9, 1, at=9)]
    assert after(Put("x", "1")) == [x_is("1", -6, -6, 1, at=6)]
    assert after(Put("x", "2"), x_is("1", 5, 4, 2), revision=9) == [x_is("2", 9, 4, 3, at=9)]


def test_writes_increase_the_revision_and_the_revision_never_decreases() -> None:
    assert not after(Put("x", "1"), revision=5)
    assert after(Put("x", "1"), revision=6)
    assert not after(Get("x"), revision=4)
    assert after(Get("x"), reported=Found(None), revision=5) == [EMPTY]
    assert after(Get("x"), revision=8) == [(8, (None, None))]
    assert after(Delete("x"), revision=5) == [EMPTY]  # the key does not exist
    assert not after(Delete("x"), x_is("1", 5, 4, 2), revision=5)


def test_a_read_determines_the_unknown_revision_of_a_write() -> None:
    bound = x_is("1", -6, -6, 1, at=6)
    shown = Found(Item("1", 8, 8, 1))
    assert after(Get("x"), bound, reported=shown) == [x_is("1", 8, 8, 1, at=8)]
    assert not after(Get("x"), bound, reported=Found(Item("1", 5)))
    assert not after(Get("x"), bound, reported=Found(Item("1", version=2)))
    assert not after(Get("x"), bound, reported=shown, revision=7)
    assert not after(Get("x"), x_is("1", 8, 8, 1), reported=Found(Item("1", 9)))


def test_a_read_must_return_the_value_of_the_state() -> None:
    assert not after(Get("x"), reported=Found(Item("1")))
    assert not after(Get("x"), x_is("1", 5, 5, 1), reported=Found(None))
    assert not after(Get("x"), x_is("1", 5, 5, 1), reported=Found(Item("2")))


def test_the_result_of_a_deletion_must_match_the_existence_of_the_key() -> None:
    there = x_is("1", 5, 5, 1)
    assert after(Delete("x"), there, reported=Existed(True)) == [(6, (None, None))]
    assert not after(Delete("x"), there, reported=Existed(False))
    assert not after(Delete("x"), reported=Existed(True))


@pytest.mark.parametrize(
    ("target", "relation", "operand", "holds"),
    [
        (Target.VALUE, Relation.EQUAL, "7", True),
        (Target.VALUE, Relation.NOT_EQUAL, "7", False),
        (Target.VALUE, Relation.LESS, "8", True),
        (Target.VALUE, Relation.GREATER, "8", False),
        (Target.VERSION, Relation.EQUAL, 2, True),
        (Target.MOD_REVISION, Relation.GREATER, 4, True),
        (Target.CREATE_REVISION, Relation.LESS, 4, False),
    ],
)
def test_a_comparison_with_known_fields_has_only_one_possible_result(
    target: Target, relation: Relation, operand: str | int, holds: bool
) -> None:
    state = x_is("7", 5, 4, 2)
    assert bool(after(compare(target, relation, operand), state, held=True)) == holds
    assert bool(after(compare(target, relation, operand), state, held=False)) != holds


def test_a_missing_key_has_revision_0_version_0_and_no_value_in_comparisons() -> None:
    for relation in Relation:
        assert not after(compare(Target.VALUE, relation, "7"), held=True)
    assert after(compare(Target.VERSION, Relation.EQUAL, 0), held=True)
    assert not after(compare(Target.MOD_REVISION, Relation.GREATER, 0), held=True)


@pytest.mark.parametrize(
    ("relation", "operand", "may_hold", "may_not"),
    [
        (Relation.EQUAL, 5, False, True),
        (Relation.EQUAL, 6, True, True),
        (Relation.NOT_EQUAL, 5, True, False),
        (Relation.NOT_EQUAL, 6, True, True),
        (Relation.LESS, 6, False, True),
        (Relation.LESS, 7, True, True),
        (Relation.GREATER, 5, True, False),
        (Relation.GREATER, 6, True, True),
    ],
)
def test_a_comparison_with_an_unknown_revision_may_have_both_results(
    relation: Relation, operand: int, may_hold: bool, may_not: bool
) -> None:
    """The mod revision is 6 or more."""
    state = x_is("1", -6, 3, 2, at=6)
    call = compare(Target.MOD_REVISION, relation, operand)
    assert bool(after(call, state, held=True)) == may_hold
    assert bool(after(call, state, held=False)) == may_not
    assert len(after(call, state)) == may_hold + may_not


def test_a_successful_comparison_determines_an_unknown_revision() -> None:
    state = x_is("1", -6, 3, 2, at=6)
    call = compare(Target.MOD_REVISION, Relation.EQUAL, 6)
    ((_, entries),) = after(call, state, held=True)
    assert entries[0] == KeyState("1", 6, 3, 2)


def test_comparisons_that_exclude_each_other_do_not_both_hold() -> None:
    state = x_is("1", -6, 3, 2, at=6)
    two = tuple(Compare("x", Target.MOD_REVISION, Relation.EQUAL, number) for number in (6, 7))
    assert not after(Txn(two, (Put("y", "1"),)), state, held=True)
    assert after(Txn(two, (Put("y", "1"),)), state, held=False)


def test_the_steps_of_a_transaction_have_one_revision_and_read_earlier_steps() -> None:
    call = Txn((), (Put("x", "1"), Get("x"), Delete("x"), Put("y", "2")))
    answers = (None, Found(Item("1", 9, 9, 1)), Existed(True), None)
    action = action_of(call, SLOTS, Result(answers, True, 9))
    assert outcomes(action, EMPTY) == [(9, (None, KeyState("2", 9, 9, 1)))]
    wrong = action_of(call, SLOTS, Result((None, Found(None), None, None), True, 9))
    assert not outcomes(wrong, EMPTY)


def test_a_transaction_cannot_read_a_value_of_a_later_revision() -> None:
    call = Txn((), (Put("y", "2"), Get("x")))
    for mod, is_possible in ((8, True), (10, False)):
        action = action_of(call, SLOTS, Result((None, Found(Item("1", mod))), True, 9))
        assert bool(outcomes(action, x_is("1", -6, 3, 2, at=6))) == is_possible


def test_without_revisions_the_state_contains_only_values() -> None:
    action = action_of(Put("x", "1"), SLOTS, None, counts=False)
    first = (0, (None, KeyState("old", -1, -1, -1)))
    assert outcomes(action, first) == [
        (0, (KeyState("1", -1, -1, -1), KeyState("old", -1, -1, -1)))
    ]

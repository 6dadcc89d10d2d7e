"""The check by values alone accepts valid rounds, and detects results that no order can explain."""

from dataclasses import replace
from typing import Any

from fault_runs.checks.linearizable import check_values
from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, Operation, Version


def operation(kind: str, at_s: float, **fields: Any) -> Operation:
    outcome = fields.pop("outcome", SUCCESS)
    return Operation(
        client=f"{kind} at {at_s}",
        kind=kind,
        invoked_s=at_s,
        returned_s=at_s + 0.5,
        outcome=outcome,
        **fields,
    )


def seen(value: str) -> Version:
    return Version(value, 0, 0)  # this check ignores revisions


PAIR = {"p": "one", "q": "one"}
GOOD = [
    operation("put", 0, writes={"k": "one"}),
    operation("read", 1, reads={"k": seen("one")}),
    operation("swap", 2, writes={"k": "two"}, expected={"k": "one"}),
    operation(
        "create", 3, writes={"k": "x"}, expected={"k": None}, holds=False, reads={"k": seen("two")}
    ),
    operation("write pair", 3, writes=PAIR, expected={"p": None}),
    operation("read pair", 4, reads={"p": seen("one"), "q": seen("one")}),
    operation("put", 4, writes={"k": "lost?"}, outcome=UNKNOWN),
    operation("put", 4, writes={"k": "never"}, outcome=FAILURE),
    operation("audit", 5, reads={"k": seen("two"), "p": seen("one"), "z": None}),
]


def test_a_valid_round_passes_whether_or_not_a_write_with_an_unknown_outcome_was_applied() -> None:
    assert not check_values(GOOD)
    assert not check_values([*GOOD[:-1], operation("read", 5, reads={"k": seen("lost?")})])


def test_a_stale_read_is_detected() -> None:
    assert check_values([*GOOD, operation("read", 6, reads={"k": seen("one")})])


def test_a_lost_write_is_detected() -> None:
    assert check_values([*GOOD[:-1], operation("audit", 5, reads={"k": None})])


def test_a_read_of_a_failed_write_is_detected() -> None:
    assert check_values([*GOOD, operation("read", 6, reads={"k": seen("never")})])


def test_a_read_of_only_half_of_a_transaction_is_detected() -> None:
    half = operation("read pair", 4, reads={"p": seen("one"), "q": None})
    assert check_values([*GOOD, half])


def test_two_successful_swaps_of_the_same_value_are_detected() -> None:
    assert check_values([*GOOD, replace(GOOD[2], client="another", writes={"k": "three"})])


def test_a_failed_comparison_that_should_have_succeeded_is_detected() -> None:
    wrong = operation(
        "swap", 6, writes={"p": "x"}, expected={"p": "one"}, holds=False, reads={"p": seen("one")}
    )
    assert check_values([*GOOD, wrong])

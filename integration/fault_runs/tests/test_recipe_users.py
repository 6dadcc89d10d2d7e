"""The checks of the recipes find lost and doubled messages and commands."""

from collections import Counter

import pytest

from integration.fault_runs.bad_programs import BEGUN, TICK, check_runs
from integration.fault_runs.recipe_users import (
    ADDED,
    DONE,
    DOUBTFUL,
    SUCCESSES,
    Tally,
    check_commands,
    check_messages,
    check_numbers,
    wait_for_progress,
)
from integration.histories.history import Completion

ONE = [ADDED, "a/1"]


@pytest.mark.parametrize(
    ("lines", "left", "problem"),
    [
        ([ONE, [DONE, "a/1"]], [], ""),
        ([ONE, [DOUBTFUL, "a/1"], [DONE, "a/1"]], [], ""),
        ([ONE, [DOUBTFUL, "a/1"]], ["a/1"], ""),
        ([ONE], ["a/1"], ""),
        ([ONE], [], "is lost"),
        ([ONE, [DONE, "a/1"], [DONE, "a/1"]], [], "was done twice"),
        ([ONE, [DONE, "a/1"]], ["a/1"], "although it is done"),
    ],
)
def test_messages_are_done_once_unless_their_worker_was_in_doubt(
    lines: list[list[str]], left: list[str], problem: str
) -> None:
    found = check_messages(lines, left)
    assert bool(found) == bool(problem)
    assert all(problem in one for one in found)


@pytest.mark.parametrize(
    ("outcome", "applied", "problem"),
    [
        (Completion.OK, [1, 2], ""),
        (Completion.UNKNOWN, [1], ""),
        (Completion.UNKNOWN, [1, 2], ""),
        (Completion.OK, [1], "is lost"),
        (Completion.FAILED, [1, 2], "although it failed"),
        (Completion.OK, [1, 2, 2], "twice"),
        (Completion.OK, [2, 1], "differ"),
    ],
)
def test_commands_are_applied_once_and_in_one_order(
    outcome: str, applied: list[int], problem: str
) -> None:
    seen, last = Tally(), Tally()
    places = [seen.apply(("a", number)) for number in (1, 2)]
    for number in applied:
        last.apply(("a", number))
    second = [["a", 2], outcome, places[1] if outcome == Completion.OK else None]
    found = check_commands([[["a", 1], Completion.OK, places[0]], second], last)
    assert len(found) == bool(problem)
    assert all(problem in one for one in found)


def test_the_numbers_of_a_counter_are_unique_and_explain_its_value() -> None:
    assert not check_numbers([1, 0, 3, 0], 3)
    assert "twice" in check_numbers([1, 1], 2)[0]
    assert check_numbers([1, 2], 1)
    assert check_numbers([1, 2], 3)


def test_the_check_of_runs_finds_lost_messages_and_too_many_attempts() -> None:
    lines = [ONE, *[[BEGUN, "a/1"], [TICK, "06:00"]] * 3]
    assert check_runs(lines, ["a/1"]) == check_runs([*lines, [DONE, "a/1"]], []) == []
    assert check_runs([*lines, [BEGUN, "a/1"], [TICK, "06:00"]], []) == [
        "the consumed message a/1 is lost",
        "the run of a/1 was begun 4 times",
        "the run of 06:00 was begun 4 times",
    ]


def test_a_long_run_must_consume_a_message() -> None:
    names = [f"a/{number}" for number in range(200)]
    added = [[ADDED, name] for name in names]
    assert check_runs(added, names) == ["none of 200 messages was consumed"]
    assert not check_runs([*added, [DONE, "a/1"]], names)


def test_successes_before_the_end_of_the_faults_are_no_progress() -> None:
    assert len(wait_for_progress(Counter(SUCCESSES), timeout_s=0)) == len(SUCCESSES)

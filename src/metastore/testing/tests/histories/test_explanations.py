"""The description of a violation must be short, complete, and consistent with the recorded
history."""

import random
from collections.abc import Callable, Sequence

from metastore.testing.histories import (
    Delete,
    Existed,
    Get,
    History,
    Operation,
    Outcome,
    Put,
    Result,
    check,
    compare_and_set,
    found,
)
from metastore.testing.histories.search.linearizability import (
    check_linearizability,
    decide,
    fails_for_sure,
)
from metastore.testing.histories.search.partitioning import Part
from metastore.testing.histories.shrinking import shrunk
from metastore.testing.tests.histories.sequential_store import Shape, drawn_history
from metastore.testing.tests.histories.short_histories import ok, put, read, unknown, verdict_of

HELD = Result((), True)


def fails_at_once(operations: list[Operation]) -> bool:
    return decide(Part(("x",), tuple(operations)), {}, {}).is_linearizable is False


def test_the_report_of_a_stale_read_contains_only_the_contradictory_operations() -> None:
    noise = [put(f"n{n}", 100 + 2 * n, 101 + 2 * n, f"n{n}") for n in range(100)]
    verdict = verdict_of(
        put("a", 0, 1, "old"), put("b", 2, 3, "new"), *noise, read("c", 50, 51, "old")
    )
    (finding,) = verdict.violations
    assert finding.sentence == (
        "x was 'old' both before and after it was 'new', though each was written once"
    )
    assert finding.lines == (
        "0.000000 .. 1.000000    a  put x 'old'  ok",
        "2.000000 .. 3.000000    b  put x 'new'  ok",
        "50.000000 .. 51.000000  c  get x        x is 'old'",
    )


def test_a_violation_that_only_the_search_detects_is_reported_with_a_short_history() -> None:
    """Both values were written twice, so no pair of operations is contradictory."""
    twice = [put("a", 0, 1, "1"), put("a", 2, 3, "2"), put("a", 4, 5, "1"), put("a", 6, 7, "2")]
    noise = [put("n", 10 + n, 10.5 + n, "1") for n in range(200)]
    (finding,) = verdict_of(*twice, read("b", 8, 9, "1"), *noise).violations
    assert "no order explains the results of these 4 operations (of 205)" in finding.sentence
    words = "\n".join(finding.lines)
    assert "8.000000 .. 9.000000  b  get x" in words
    assert "does not fit: x is '2'" in words or "does not fit: x is a value" in words
    assert len(finding.lines) < 12


def test_an_undecided_check_is_reported_as_undecided_and_not_as_ok() -> None:
    shape = Shape(count=60, window=20, reported="values", values=2)
    operations = drawn_history(random.Random("undecided"), shape)
    verdict = check(History.of(*operations), steps_max=5)
    assert not verdict.is_ok
    assert not verdict
    assert not verdict.violations
    assert [finding.is_undecided for finding in verdict.findings] == [True]
    assert check(History.of(*operations)).is_ok


def test_shrinking_keeps_exactly_the_operations_that_cause_the_violation() -> None:
    kept = [
        put("a", 0, 1, "1"),
        ok("b", 2, 3, compare_and_set("x", "1", "2"), HELD),
        ok("c", 2, 3, compare_and_set("x", "1", "3"), HELD),
    ]
    noise = [read("r", 10 + n, 10.5 + n, "2") for n in range(20)]
    noise += [unknown("u", 0, Put("x", f"u{n}")) for n in range(20)]
    operations = sorted([*kept, *noise], key=lambda one: one.invoked)
    assert shrunk(operations, counting(fails_at_once), 100_000) == kept


def test_shrinking_keeps_a_write_whose_value_was_read() -> None:
    """Without this write, a correct read would appear to return a value that no client wrote."""
    operations = [
        put("a", 0, 1, "1"),
        read("b", 2, 3, "1"),
        ok("c", 4, 5, Delete("x"), Result((Existed(False),))),
    ]
    assert fails_at_once(operations)
    small = shrunk(operations, counting(fails_at_once), 100_000)
    assert any(isinstance(one.call, Put) for one in small)
    assert fails_at_once(small)


def test_shrinking_keeps_the_writes_that_a_version_counts() -> None:
    writes = [put(f"c{n}", 2 * n, 2 * n + 1, f"{n}") for n in range(3)]
    operations = [*writes, ok("r", 9, 10, Get("x"), found("2", version=4))]
    assert fails_at_once(operations)
    assert shrunk(operations, counting(fails_at_once), 100_000) == operations


def test_shrinking_does_not_treat_an_undecided_history_as_a_violation() -> None:
    """A part of an invalid history that could not be decided may be valid."""
    twice = [put("a", 0, 1, "1"), put("a", 2, 3, "2"), put("a", 4, 5, "1"), put("a", 6, 7, "2")]
    operations = [*twice, read("b", 8, 9, "1")]
    asked = []

    def fails(some: Sequence[Operation], steps: int) -> tuple[bool, int]:
        asked.append(steps)
        return False, 1

    assert shrunk(operations, fails, 100_000) == operations
    assert asked
    hard = drawn_history(random.Random("hard"), Shape(count=60, window=20, values=2))
    part = Part(("x",), tuple(hard))
    assert not fails_for_sure(part, {}, {}, 5)[0]
    assert fails_for_sure(Part(("x",), tuple(operations)), {}, {}, 1000)[0]


def test_shrinking_stops_when_its_steps_are_used_up() -> None:
    operations = [put("a", n, n + 0.5, "1") for n in range(50)]
    asked = []

    def fails(some: list[Operation], steps: int) -> tuple[bool, int]:
        asked.append(len(some))
        return True, 1000

    assert shrunk(operations, fails, 3000)
    assert len(asked) < 5


def counting(
    fails: Callable[[list[Operation]], bool],
) -> Callable[[list[Operation], int], tuple[bool, int]]:
    return lambda operations, steps: (fails(operations), 1)


def test_invalid_random_histories_still_contain_a_violation_after_shrinking() -> None:
    """The histories are random, with one result replaced by that of another read. The reduced
    history alone must be invalid.
    """
    count = 0
    for number in range(30):
        chance = random.Random(f"shrunk {number}")
        operations = drawn_history(chance, Shape(count=40, reported="values", values=3, window=2))
        reads = [n for n, one in enumerate(operations) if isinstance(one.call, Get) and one.result]
        first, second = sorted(chance.sample(reads, 2))
        changed = list(operations)
        changed[first] = ok("z", operations[first].invoked, operations[first].returned,
                            Get("x"), operations[second].result)  # fmt: skip
        if fails_at_once(changed):
            count += 1
            small = shrunk(changed, counting(fails_at_once), 100_000)
            assert fails_at_once(small), number
            assert len(small) < len(changed), number
            assert [one for one in small if one.outcome is Outcome.OK], number
    assert count > 5


def test_the_linearizability_check_reports_its_progress() -> None:
    reported = []
    history = History.of(put("a", 0, 1, "1"), ok("a", 0, 1, Get("y"), found(None)))
    check_linearizability(history, on_part=lambda done, parts: reported.append((done, parts)))
    assert reported == [(0, 2), (1, 2), (2, 2)]

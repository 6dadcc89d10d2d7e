"""Long random histories with many clients. The search must accept valid histories and detect
invalid ones in few steps.

Each history follows from a fixed seed. The tests count steps instead of seconds.
"""

import random
from dataclasses import replace

import pytest

from integration.histories.checking import check
from integration.histories.history import Found, Get, History, Operation
from integration.histories.linearizability import contradiction_or_none
from integration.histories.order_search import Search
from integration.histories.problem import parts_of, problem_of
from integration.histories.tests.sequential_store import Shape, drawn_history

# (shape, maximum of steps for each operation)
SHAPES = {
    "revisions": (Shape(count=1500, window=10), 15),
    "revisions, many at once": (Shape(count=600, window=40), 15),
    "revisions, keys joined": (Shape(count=1000, window=10, keys=("x", "y"), joins=True), 15),
    "values": (Shape(count=1500, window=10, reported="values"), 15),
    "half of it unknown": (Shape(count=1500, window=5, reported="values", unknown=0.5), 100),
    "versions": (Shape(count=300, window=6, reported="versions"), 100),
    "few values": (Shape(count=300, window=4, reported="values", values=4), 100),
}


def drawn(name: str) -> list[Operation]:
    return drawn_history(random.Random(f"generated {name}"), SHAPES[name][0])


@pytest.mark.long
@pytest.mark.parametrize("name", SHAPES)
def test_a_long_valid_history_passes_in_few_steps(name: str) -> None:
    history = History(drawn(name))
    assert not check(history, SHAPES[name][1] * len(history.operations))


def test_a_search_without_enough_steps_is_undecided() -> None:
    assert [one.is_undecided for one in check(History(drawn("few values")), 5)] == [True]


@pytest.mark.parametrize("name", ["revisions", "revisions, many at once", "values"])
def test_one_stale_read_in_a_long_history_is_detected(name: str) -> None:
    operations = drawn(name)
    reads = [n for n, one in enumerate(operations) if _shows_something(one)]
    late, early = reads[-5], reads[len(reads) // 2]
    operations[late] = replace(operations[late], result=operations[early].result)
    assert any(not one.is_undecided for one in check(History(operations), 20_000))


def _shows_something(operation: Operation) -> bool:
    result = operation.result
    return (
        isinstance(operation.call, Get)
        and result is not None
        and isinstance(result.answers[0], Found)
        and result.answers[0].item is not None
    )


def test_the_search_confirms_every_violation_that_the_quick_check_detects() -> None:
    """The quick check may report a violation only if the search finds one, too."""
    count = 0
    for number in range(60):
        rng = random.Random(f"quick {number}")
        operations = drawn_history(rng, Shape(count=12, reported="values", window=3))
        reads = [n for n, one in enumerate(operations) if isinstance(one.call, Get) and one.result]
        if len(reads) > 1:
            first, second = rng.sample(reads, 2)
            operations[first] = replace(operations[first], result=operations[second].result)
        for part in parts_of(operations):
            problem = problem_of(part, {})
            if contradiction_or_none(problem):
                count += 1
                assert Search(problem, 100_000).run().is_linearizable is False, number
    assert count > 10

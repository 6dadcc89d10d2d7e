"""The check of counters detects writes that were applied twice and acknowledged writes that were
lost.
"""

import pytest

from metastore.testing.histories import (
    Call,
    Delete,
    Get,
    History,
    Increment,
    Operation,
    Outcome,
    Put,
    Txn,
    found,
)
from metastore.testing.histories.counting import check_counting, counters
from metastore.testing.tests.histories.short_histories import failed, ok, unknown

ADD, PUT = Increment("n"), Put("n", "")


def shown(count: int, call: Call, at: float = 10.0) -> Operation:
    if count == 0:
        result = found(None)
    elif isinstance(call, Put):
        result = found("", version=count)
    else:
        result = found(str(count))
    return ok("r", at, at + 1, Get("n"), result)


def is_good(*operations: Operation) -> bool:
    return not check_counting(History.of(*operations))


@pytest.mark.parametrize("call", [ADD, PUT])
def test_a_counter_lies_between_its_acknowledged_and_its_possible_writes(call: Call) -> None:
    writes = [
        ok("a", 0, 1, call),
        ok("b", 0, 1, call),
        unknown("c", 0, call),
        failed("d", 0, 1, call),
        ok("e", 10.5, 12, call),
        ok("f", 20, 21, call),
    ]
    good = [is_good(*writes, shown(count, call)) for count in range(7)]
    assert good == [False, False, True, True, True, False, False]


def test_a_counter_is_zero_before_its_first_write() -> None:
    assert is_good(shown(0, ADD), ok("a", 20, 21, ADD))
    assert not is_good(shown(1, ADD), ok("a", 20, 21, ADD))


def test_a_local_read_of_a_counter_may_be_too_low_but_not_too_high() -> None:
    def local(count: int) -> Operation:
        return Operation(
            client="r", call=Get("n"), invoked=10, returned=11, outcome=Outcome.OK,
            result=found(str(count)), is_linearizable=False,
        )  # fmt: skip

    assert is_good(ok("a", 0, 1, ADD), ok("b", 0, 1, ADD), local(1))
    assert not is_good(ok("a", 0, 1, ADD), local(2))


def test_a_counter_is_the_sum_of_its_increments() -> None:
    assert is_good(ok("a", 0, 1, Increment("n", 5)), shown(5, ADD))
    assert not is_good(ok("a", 0, 1, Increment("n", 5)), shown(4, ADD))


def test_keys_with_other_kinds_of_writes_are_not_counters() -> None:
    assert list(counters(History.of(ok("a", 0, 1, ADD)))) == ["n"]
    others: list[Call] = [PUT, Delete("n"), Txn((), (ADD,)), Increment("n", -1)]
    for other in others:
        assert not counters(History.of(ok("a", 0, 1, ADD), ok("a", 2, 3, other)))
    before = History.of(ok("a", 0, 1, ADD))
    before.initial["n"] = "7"
    assert not counters(before)

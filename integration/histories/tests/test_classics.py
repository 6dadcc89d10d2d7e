"""Short histories that are known to be valid, and similar ones that are known to be invalid."""

from dataclasses import replace

from integration.histories.checking import check, check_counting
from integration.histories.history import (
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Item,
    Operation,
    Put,
    Relation,
    Result,
    Target,
    Txn,
)
from integration.histories.tests.short_histories import (
    compare_and_set,
    compare_revision_and_set,
    failed,
    found,
    history_of,
    is_good,
    ok,
    put,
    read,
    unknown,
)

HELD, NOT_HELD = Result((), True), Result((), False)


def test_an_empty_history_is_valid() -> None:
    assert is_good()


def test_a_read_after_a_write_must_return_the_written_value() -> None:
    assert is_good(put("a", 0, 1, "1"), read("b", 2, 3, "1"))
    assert not is_good(put("a", 0, 1, "1"), read("b", 2, 3, None))


def test_a_read_during_a_write_may_return_the_old_or_the_new_value() -> None:
    assert is_good(put("a", 0, 3, "1"), read("b", 1, 2, "1"))
    assert is_good(put("a", 0, 3, "1"), read("b", 1, 2, None))


def test_a_stale_read_is_a_violation() -> None:
    writes = (put("a", 0, 1, "1"), put("a", 2, 3, "2"))
    assert is_good(*writes, read("b", 2.5, 4, "1"))
    assert not is_good(*writes, read("b", 3.5, 4, "1"))


def test_a_read_must_not_return_an_older_value_than_an_earlier_read() -> None:
    writes = (put("a", 0, 1, "1"), put("a", 2, 9, "2"))
    assert is_good(*writes, read("b", 3, 4, "1"), read("c", 5, 6, "2"))
    assert not is_good(*writes, read("b", 3, 4, "2"), read("c", 5, 6, "1"))


def test_a_lost_write_is_a_violation() -> None:
    assert not is_good(put("a", 0, 1, "1"), put("b", 2, 3, "2"), read("b", 4, 5, "1"))


def test_a_read_of_a_value_that_is_written_later_is_a_violation() -> None:
    assert not is_good(read("b", 0, 1, "1"), put("a", 2, 3, "1"))


def test_a_read_of_a_failed_write_is_a_violation() -> None:
    assert is_good(failed("a", 0, 1, Put("x", "1")), read("b", 2, 3, None))
    assert not is_good(failed("a", 0, 1, Put("x", "1")), read("b", 2, 3, "1"))


def test_a_write_with_an_unknown_outcome_may_take_effect_late_or_never() -> None:
    write = unknown("a", 0, Put("x", "1"), 1)
    assert is_good(write, read("b", 2, 3, None), read("b", 4, 5, None))
    assert is_good(write, read("b", 2, 3, None), read("b", 4, 5, "1"))
    assert is_good(write, put("b", 2, 3, "2"), read("b", 4, 5, "2"), read("b", 6, 7, "1"))


def test_a_write_with_an_unknown_outcome_takes_effect_at_most_once() -> None:
    write = unknown("a", 0, Put("x", "1"), 1)
    assert not is_good(write, read("b", 2, 3, "1"), put("b", 4, 5, "2"), read("b", 6, 7, "1"))


def test_a_write_with_an_unknown_outcome_has_no_effect_before_its_request() -> None:
    assert not is_good(read("b", 0, 1, "1"), unknown("a", 2, Put("x", "1")))


def test_two_writes_of_one_value_with_unknown_outcomes_take_effect_at_most_twice() -> None:
    writes = [unknown("a", 0, Put("x", "1")), unknown("a", 0, Put("x", "1"))]
    appears = [read("b", 1, 2, "1"), put("b", 3, 4, "2"), read("b", 5, 6, "1")]
    assert is_good(*writes, *appears)
    assert not is_good(*writes, *appears, put("b", 7, 8, "3"), read("b", 9, 10, "1"))


def test_a_deleted_value_must_not_be_read_or_deleted_again() -> None:
    one = put("a", 0, 1, "1")
    gone = ok("a", 2, 3, Delete("x"), Result((Existed(True),)))
    assert is_good(one, gone, read("b", 4, 5, None))
    assert not is_good(one, gone, read("b", 4, 5, "1"))
    assert not is_good(one, gone, ok("b", 4, 5, Delete("x"), Result((Existed(True),))))


def test_a_deletion_with_an_unknown_outcome_takes_effect_at_most_once() -> None:
    one, maybe = put("a", 0, 1, "1"), unknown("a", 2, Delete("x"))
    assert is_good(one, maybe, read("b", 3, 4, None))
    assert not is_good(one, maybe, read("b", 3, 4, None), put("b", 5, 6, "2"),
                       read("b", 7, 8, None))  # fmt: skip


def test_only_one_of_two_compare_and_set_operations_on_the_same_value_succeeds() -> None:
    first = put("a", 0, 1, "1")
    mine = ok("b", 2, 5, compare_and_set("x", "1", "2"), HELD)
    assert is_good(first, mine, ok("c", 3, 4, compare_and_set("x", "1", "3"), NOT_HELD))
    assert not is_good(first, mine, ok("c", 3, 4, compare_and_set("x", "1", "3"), HELD))
    assert is_good(first, mine, ok("c", 3, 4, compare_and_set("x", "2", "3"), HELD))


def test_a_failed_compare_and_set_with_the_current_value_is_a_violation() -> None:
    first = put("a", 0, 1, "1")
    assert not is_good(first, ok("c", 3, 4, compare_and_set("x", "1", "3"), NOT_HELD))


def test_only_one_of_two_creations_of_a_key_succeeds() -> None:
    mine = ok("b", 2, 5, compare_and_set("x", None, "2"), HELD)
    assert is_good(mine, ok("c", 3, 4, compare_and_set("x", None, "3"), NOT_HELD))
    assert not is_good(mine, ok("c", 3, 4, compare_and_set("x", None, "3"), HELD))


def test_only_one_of_two_compare_and_set_operations_on_the_same_revision_succeeds() -> None:
    first = ok("a", 0, 1, Put("x", "1"), Result(revision=5))
    mine = ok("b", 2, 5, compare_revision_and_set("x", 5, "2"), HELD)
    assert is_good(first, mine, ok("c", 3, 4, compare_revision_and_set("x", 5, "3"), NOT_HELD))
    assert not is_good(first, mine, ok("c", 3, 4, compare_revision_and_set("x", 5, "3"), HELD))
    assert not is_good(first, ok("c", 3, 4, compare_revision_and_set("x", 4, "3"), HELD))


def both(x: str | None, y: str | None) -> Result:
    return Result(tuple(Found(None if v is None else Item(v)) for v in (x, y)))


READ_BOTH = Txn((), (Get("x"), Get("y")))
WRITE_BOTH = Txn((), (Put("x", "1"), Put("y", "1")))


def test_a_read_of_only_half_of_a_transaction_is_a_violation() -> None:
    write = ok("a", 0, 9, WRITE_BOTH)
    assert is_good(write, ok("b", 1, 2, READ_BOTH, both("1", "1")))
    assert is_good(write, ok("b", 1, 2, READ_BOTH, both(None, None)))
    assert not is_good(write, ok("b", 1, 2, READ_BOTH, both("1", None)))
    assert not is_good(unknown("a", 0, WRITE_BOTH), ok("b", 1, 2, READ_BOTH, both(None, "1")))


def test_two_single_reads_that_show_only_half_of_a_transaction_are_a_violation() -> None:
    write = ok("a", 0, 9, WRITE_BOTH)
    x, y = ok("b", 1, 2, Get("x"), found("1")), ok("b", 3, 4, Get("y"), found(None))
    assert not is_good(write, x, y)


def test_a_transaction_runs_the_branch_that_its_comparisons_select() -> None:
    compare = Compare("x", Target.VERSION, Relation.GREATER, 1)
    call = Txn((compare,), (Put("y", "many"),), (Put("y", "one"),))
    once, twice = put("a", 0, 1, "1"), put("a", 2, 3, "2")
    one = ok("b", 6, 7, Get("y"), found("one"))
    assert is_good(once, unknown("a", 4, call), one)
    assert not is_good(once, twice, unknown("a", 4, call), one)
    assert is_good(once, twice, ok("a", 4, 5, call, HELD), ok("b", 6, 7, Get("y"), found("many")))


def test_transactions_that_contradict_each_other_over_two_keys_are_a_violation() -> None:
    """Each key alone has a valid order. Only both keys together show the contradiction."""
    reads = (
        ok("b", 4, 5, READ_BOTH, both("1", None)),
        ok("c", 4, 5, READ_BOTH, both(None, "1")),
    )
    writes = (unknown("a", 0, Put("x", "1")), unknown("a", 0, Put("y", "1")))
    assert is_good(*writes, reads[0])
    assert not is_good(*writes, *reads)


def test_the_version_of_a_key_must_match_the_number_of_writes() -> None:
    def seen(at: float, value: str, version: int) -> Operation:
        return ok("b", at, at + 0.5, Get("x"), found(value, version=version))

    writes = (put("a", 0, 1, "1"), put("a", 4, 5, "2"))
    assert is_good(writes[0], seen(2, "1", 1), writes[1], seen(6, "2", 2))
    assert not is_good(writes[0], seen(2, "1", 1), writes[1], seen(6, "2", 3))
    maybe = unknown("c", 3, Put("x", "3"))
    assert is_good(writes[0], seen(2, "1", 1), maybe, writes[1], seen(6, "2", 3))
    assert not is_good(writes[0], seen(2, "1", 1), maybe, writes[1], seen(6, "2", 4))


def test_a_local_read_may_return_an_old_value_but_not_a_wrong_value() -> None:
    def locally(value: str) -> Operation:
        return Operation(
            client="b", call=Get("x"), invoked=6, returned=7, outcome=put("", 0, 0, "").outcome,
            result=found(value, mod_revision=2, revision=2), is_linearizable=False,
        )  # fmt: skip

    writes = (
        ok("a", 0, 1, Put("x", "1"), Result(revision=2)),
        ok("a", 2, 3, Put("x", "2"), Result(revision=3)),
    )
    assert is_good(*writes, locally("1"))
    assert not is_good(*writes, locally("2"))


def test_operations_that_end_and_begin_at_the_same_moment_are_concurrent() -> None:
    assert is_good(put("a", 0, 1, "1"), read("b", 1, 2, None))
    assert not is_good(put("a", 0, 1, "1"), read("b", 1.001, 2, None))


def test_a_value_that_was_never_written_is_a_violation_at_every_read_level() -> None:
    assert not is_good(put("a", 0, 1, "1"), read("b", 2, 3, "2"))
    local = replace(ok("b", 2, 3, Get("x"), found("2", mod_revision=7)), is_linearizable=False)
    assert is_good(unknown("a", 0, Put("x", "2")), local)
    assert not is_good(unknown("a", 0, Put("y", "2")), local)
    assert not is_good(failed("a", 0, 1, Put("x", "2")), local)


def test_a_violation_that_only_the_search_detects_names_the_read() -> None:
    """Both values were written twice, so no pair of operations is contradictory."""
    twice = [put("a", 0, 1, "1"), put("a", 2, 3, "2"), put("a", 4, 5, "1"), put("a", 6, 7, "2")]
    (finding,) = check(history_of(*twice, read("b", 8, 9, "1")))
    assert "b  get x" in str(finding)


def test_a_version_lies_between_the_acknowledged_and_the_possible_puts() -> None:
    def versions(*writes: Operation, is_linearizable: bool = True) -> list[int]:
        reads = [ok("r", 10, 11, Get("x"), found("" if n else None, version=n)) for n in range(7)]
        reads = [replace(one, is_linearizable=is_linearizable) for one in reads]
        return [n for n in range(7) if not any(check_counting(history_of(*writes, reads[n])))]

    puts = [put("a", 0, 1, ""), put("b", 0, 1, ""), put("c", 10.5, 12, ""), put("d", 20, 21, "")]
    puts += [unknown("e", 0, Put("x", "")), failed("f", 0, 1, Put("x", ""))]
    assert versions(*puts) == [2, 3, 4]
    assert versions(*puts, is_linearizable=False) == [0, 1, 2, 3, 4]
    assert 0 in versions(*puts, ok("g", 2, 3, Delete("x")))

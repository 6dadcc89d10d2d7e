"""The rules that end hopeless parts of the search, and the facts that are known before the
search."""

from metastore.testing.histories import (
    Change,
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Increment,
    Item,
    Operation,
    Put,
    Relation,
    Result,
    Target,
    Txn,
    compare_and_set,
    found,
)
from metastore.testing.histories.search.model import UNSEEN, KeyState, State
from metastore.testing.histories.search.partitioning import parts_of
from metastore.testing.histories.search.problem import Problem, problem_of
from metastore.testing.histories.search.pruning import Foresight, Place, Window
from metastore.testing.tests.histories.short_histories import ok, put, read, unknown


def problem(*operations: Operation, changes: tuple[Change, ...] = ()) -> Problem:
    (part,) = parts_of(operations)
    return problem_of(part, {}, {"x": [(50.0, change) for change in changes]})


def reported(at: float, revision: int) -> Operation:
    return ok("a", at, at + 0.5, Put("x", f"{revision}"), Result(revision=revision))


def shown(at: float, mod: int, create: int, version: int) -> Operation:
    result = found(f"{mod}", mod_revision=mod, create_revision=create, version=version)
    return ok("r", at, at + 0.5, Get("x"), result)


def is_hopeless(made: Problem, at: int, entry: KeyState | None, window: Window) -> bool:
    return Foresight(made).is_hopeless((at, (entry,)), window)


NOTHING_LEFT_BEFORE = Window([], -1, 0)


def test_a_state_after_the_revision_of_a_remaining_operation_is_excluded() -> None:
    made = problem(reported(0, 7), reported(5, 9))
    pending = Window([0], 0, 1)
    assert not is_hopeless(made, 6, None, pending)
    assert is_hopeless(made, 7, None, pending)  # a write needs a revision of its own
    assert not is_hopeless(made, 8, None, Window([], -1, 1))
    assert is_hopeless(made, 10, None, Window([], -1, 1))  # not even invoked yet


def test_a_state_whose_version_cannot_reach_that_of_a_later_read_is_excluded() -> None:
    made = problem(reported(0, 7), reported(1, 9), shown(2, 9, 5, 6))
    end = Window([], -1, 2)

    def with_version(version: int) -> bool:
        return is_hopeless(made, 6, KeyState("v", 6, 5, version), end)

    assert [with_version(version) for version in (2, 3, 4, 5)] == [True, False, False, True]


def test_a_state_without_the_key_creation_that_a_later_read_returns_is_excluded() -> None:
    made = problem(shown(0, 9, 5, 3), put("a", 0, 1, "9"))
    assert is_hopeless(made, 6, None, NOTHING_LEFT_BEFORE)
    assert is_hopeless(made, 6, KeyState("v", 6, 4, 2), NOTHING_LEFT_BEFORE)
    assert not is_hopeless(made, 6, KeyState("v", 6, 5, 2), NOTHING_LEFT_BEFORE)
    assert not is_hopeless(made, 4, None, NOTHING_LEFT_BEFORE)  # the key is created at revision 5


def test_overwriting_a_value_that_a_remaining_read_returns_is_excluded() -> None:
    made = problem(put("a", 0, 1, "1"), put("b", 0, 9, "2"), read("c", 5, 6, "1"))
    before: State = (0, (KeyState("1", -1, -1, -1),))
    after: State = (0, (KeyState(UNSEEN, -1, -1, -1),))
    overwriting = made.tasks[1]
    assert Foresight(made).hides_something(overwriting, before, Place(2, 0, (), after))
    assert not Foresight(made).hides_something(overwriting, before, Place(3, 0, (), after))
    assert not Foresight(made).hides_something(overwriting, before, Place(2, 0, (), before))


def test_a_write_is_delayed_if_another_write_must_come_before_the_last_read_of_its_value() -> None:
    made = problem(put("a", -1, 9, "1"), put("b", 0, 1, "2"), read("c", 5, 6, "1"))
    window = Window([0, 1, 2], 1, 3)
    assert Foresight(made).others_come_before(0, window)
    assert not Foresight(made).others_come_before(0, Window([0, 2], 2, 3))
    assert not Foresight(made).others_come_before(1, window)


# Facts known before the search


def test_a_write_with_an_unknown_outcome_counts_as_successful_if_a_read_returned_its_value() -> (
    None
):
    made = problem(unknown("u", 0, Put("x", "9")), shown(3, 9, 9, 1))
    task = made.tasks[0]
    assert not made.optional
    assert (task.returned, task.action.revision) == (3.5, 9)
    assert task.action.leaves == ((0, Item("9", 9, 9, 1)),)


def test_a_write_with_an_unknown_outcome_ended_before_its_watch_event() -> None:
    change = Change(key="x", value="9", mod_revision=9, create_revision=9, version=1)
    made = problem(unknown("u", 0, Put("x", "9")), reported(60, 11), changes=(change,))
    assert not made.optional
    assert (made.tasks[0].returned, made.tasks[0].action.revision) == (50.0, 9)


def test_a_compare_and_set_whose_value_was_read_proves_the_write_of_its_expected_value() -> None:
    made = problem(
        unknown("u", 0, Put("x", "1")),
        unknown("u", 0, compare_and_set("x", "1", "2")),
        unknown("u", 0, compare_and_set("x", "7", "8")),
        read("r", 3, 4, "2"),
    )
    assert len(made.tasks) == 3
    assert made.tasks[1].action.succeeded
    assert [len(group) for group in made.optional] == [1]


def test_a_read_value_proves_no_write_if_several_writes_can_have_written_the_value() -> None:
    made = problem(*[unknown("u", 0, Put("x", "1"))] * 2, read("r", 3, 4, "1"))
    assert [len(group) for group in made.optional] == [2]


def test_a_read_value_proves_no_write_of_a_key_that_is_also_incremented() -> None:
    made = problem(
        unknown("u", 0, Put("x", "1")), unknown("v", 0, Increment("x")), read("r", 3, 4, "1")
    )
    assert sum(map(len, made.optional)) == 2
    assert not made.readers


def test_a_transaction_is_not_a_reader_of_a_value_that_was_written_by_itself() -> None:
    call = Txn((), (Put("x", "2"), Get("x")))
    with_result = ok("a", 0, 1, call, Result((None, Found(Item("2"))), True))
    made = problem(with_result, read("b", 2, 3, "2"))
    assert made.readers == {("x", "2"): [1]}


def test_a_deletion_of_a_missing_key_is_treated_as_a_read() -> None:
    nothing = ok("a", 0, 1, Delete("x"), Result((Existed(False),)))
    assert nothing.changes_nothing
    made = problem(nothing, put("b", 0, 1, "1"))
    assert made.tasks[0].reads_only
    assert made.tasks[0].shown == ((0, None),)


def test_writes_of_unread_values_are_interchangeable_unless_a_comparison_orders_them() -> None:
    writes = [unknown("u", 0, Put("x", value)) for value in ("1", "2", "3")]
    plain = problem(*writes, read("r", 1, 2, None))
    assert [len(group) for group in plain.optional] == [3]
    call = Txn((Compare("x", Target.VALUE, Relation.LESS, "2"),), (Put("y", "1"),))
    ordered = problem(*writes, ok("r", 1, 2, call, Result((), True)))
    assert len(ordered.optional) == 3

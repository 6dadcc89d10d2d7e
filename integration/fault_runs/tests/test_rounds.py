"""The check of a round accepts a valid round, and detects each kind of error."""

from dataclasses import replace
from typing import Any

from fault_runs.checks.rounds import Round, check_round
from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, Change, Operation, Version


def operation(kind: str, at_s: float, revision: int, **fields: Any) -> Operation:
    """Returns an operation that begins at this time and ends half a second later."""
    return Operation(
        client=f"client of {kind}",
        kind=kind,
        invoked_s=at_s,
        returned_s=at_s + 0.5,
        outcome=fields.pop("outcome", SUCCESS),
        revision=revision,
        **fields,
    )


def put(at_s: float, revision: int, value: str, **fields: Any) -> Operation:
    return operation("put", at_s, revision, writes={"k": value}, **fields)


def read(at_s: float, revision: int, seen: Version | None) -> Operation:
    return operation("read", at_s, revision, reads={"k": seen})


def swap(at_s: float, revision: int, expected: str | None, value: str, **fields: Any) -> Operation:
    return operation(
        "swap", at_s, revision, writes={"k": value}, expected={"k": expected}, **fields
    )


ONE, TWO = Version("one", 2, 1), Version("two", 3, 2)
CHANGES = (Change(2, "put", "k", "one", 1), Change(3, "put", "k", "two", 2))
GOOD = [put(0, 2, "one"), read(1, 2, ONE), swap(2, 3, "one", "two"), read(3, 3, TWO)]


def check(operations: list[Operation], changes: tuple[Change, ...] = CHANGES) -> str:
    return "\n".join(check_round(Round(operations, {"w1": changes, "w2": changes})))


def test_a_valid_round_passes() -> None:
    audit = operation("audit", 4, 3, reads={"k": TWO, "other": None})
    failed = swap(3, 3, "three", "four", holds=False, reads={"k": TWO})
    assert not check([*GOOD, failed, audit])


def test_a_write_with_an_unknown_outcome_may_or_may_not_be_applied() -> None:
    unknown = put(2, 0, "two", outcome=UNKNOWN)
    assert not check([GOOD[0], unknown, read(3, 3, TWO)])
    assert not check([GOOD[0], unknown, read(3, 2, ONE)], CHANGES[:1])


def test_an_acknowledged_write_without_a_watch_event_is_detected() -> None:
    assert "had to come to 3" in check([GOOD[0], put(1, 3, "two")], CHANGES[:1])


def test_an_acknowledged_key_that_is_missing_at_the_end_is_detected() -> None:
    audit = operation("audit", 4, 3, reads={"k": None})
    assert "k is absent, at revision 3" in check([*GOOD, audit])


def test_a_write_that_was_reported_as_failed_but_was_applied_is_detected() -> None:
    failed = put(2, 0, "two", outcome=FAILURE)
    assert "a refused write was applied" in check([GOOD[0], failed])


def test_a_write_that_was_applied_twice_is_detected() -> None:
    twice = (*CHANGES, Change(4, "put", "k", "one", 3))
    assert "more than once" in check(GOOD, twice)


def test_a_partially_applied_transaction_is_detected() -> None:
    both = operation("pair", 0, 2, writes={"k": "one", "l": "one"})
    assert "were not shown" in check([both, *GOOD[1:]])


def test_a_stale_read_is_detected() -> None:
    """The read returns a value that was replaced before the read began."""
    assert "revision 2 was reported after 3" in check([*GOOD, read(5, 2, ONE)])


def test_a_read_of_a_state_that_never_existed_is_detected() -> None:
    assert "at revision 3 it was" in check([*GOOD, read(5, 3, Version("one", 3, 2))])


def test_a_write_with_a_lower_revision_than_an_earlier_write_is_detected() -> None:
    late = [put(3, 2, "one"), put(0, 3, "two")]
    assert "revision 2 was reported after 3" in check(late)


def test_a_successful_comparison_that_should_have_failed_is_detected() -> None:
    assert "no order explains" in check([GOOD[0], swap(2, 3, "zero", "two")])


def test_a_failed_comparison_that_should_have_succeeded_is_detected() -> None:
    wrong = swap(3, 3, "two", "four", holds=False, reads={"k": TWO})
    assert "no order explains" in check([*GOOD, wrong])


def test_a_difference_between_the_events_of_two_watches_is_detected() -> None:
    done = Round(GOOD, {"w1": CHANGES, "w2": CHANGES[:1]})
    assert any("had to come to 3" in problem for problem in check_round(done))


def test_a_duplicate_watch_event_is_detected() -> None:
    assert "a key twice" in check(GOOD, (*CHANGES, CHANGES[1]))


def test_a_watch_event_without_a_matching_write_is_detected() -> None:
    assert "no client has written" in check(GOOD, (*CHANGES, Change(4, "put", "k", "ghost", 3)))


def test_a_late_event_is_accepted_for_an_unknown_write_but_not_for_a_failed_write() -> None:
    late = (Change(9, "put", "k", "late", 1),)
    unknown = put(3, 0, "late", outcome=UNKNOWN)
    failed = replace(unknown, outcome=FAILURE)
    watched = {"w1": CHANGES}
    assert not check_round(Round([*GOOD, unknown], watched, late))
    assert check_round(Round([*GOOD, failed], watched, late))


def test_a_partially_applied_transaction_with_an_unknown_outcome_is_detected() -> None:
    both = operation("pair", 0, 0, writes={"k": "one", "l": "one"}, outcome=UNKNOWN)
    assert "were not shown" in check([both, *GOOD[1:]])


def test_a_swap_with_an_unknown_outcome_may_be_applied_after_the_keys_were_deleted() -> None:
    changes = (*CHANGES, Change(4, "delete", "k", "", 0), Change(5, "put", "k", "new", 1))
    assert not check([*GOOD, swap(3, 0, None, "new", outcome=UNKNOWN)], changes)


def test_a_round_without_watchers_is_not_accepted() -> None:
    assert check_round(Round(GOOD, {})) == ["no watcher has recorded this round"]


def test_the_deletion_at_the_end_does_not_explain_a_key_that_was_missing_before() -> None:
    audit = operation("audit", 4, 3, reads={"k": None})
    assert check([*GOOD, audit], (*CHANGES, Change(4, "delete", "k", "", 0)))

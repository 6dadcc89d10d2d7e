"""The checks of a round that go beyond those of integration.histories."""

from pathlib import Path

import pytest

from integration.fault_runs import rounds
from integration.fault_runs.records import round_folder, save
from integration.fault_runs.rounds import check_round
from integration.histories.history import (
    Change,
    Get,
    Operation,
    Put,
    Result,
    Txn,
)
from integration.histories.tests.short_histories import (
    compare_and_set,
    failed,
    found,
    ok,
    unknown,
)


def change(revision: int, value: str | None) -> Change:
    return Change(key="x", value=value, mod_revision=revision)


PUT, CHANGED = ok("a", 0, 1, Put("x", "one"), Result(revision=2)), change(2, "one")


def check(operations: list[Operation], *changes: Change) -> str:
    return "\n".join(check_round([PUT, *operations], {"w": [CHANGED, *changes]}))


def test_the_events_decide_whether_a_write_with_an_unknown_outcome_was_applied() -> None:
    write = unknown("b", 2, Put("x", "two"), 3)
    audit = ok("c", 4, 5, Get("x"), found("one", mod_revision=2, revision=3))
    assert not check([write, audit])
    assert check([write, audit], change(3, "two"))
    pair = unknown("b", 2, Txn((), (Put("x", "two"), Put("y", "two"))), 3)
    assert "were not shown" in check([pair], change(3, "two"))


def test_every_watch_must_reach_the_last_change() -> None:
    assert "had to come to 3" in check([ok("b", 2, 3, Put("x", "two"), Result(revision=3))])
    assert check_round([PUT], {"one": [CHANGED], "other": []})
    assert check_round([PUT], {}) == ["no watcher has recorded this round"]


def test_a_write_that_was_applied_twice_is_detected() -> None:
    assert "more than once" in check([], change(3, "one"))


def test_a_late_event_is_accepted_for_an_unknown_write_but_not_for_a_failed_write() -> None:
    watched, late = {"w": [CHANGED]}, [change(9, "late")]
    assert not check_round([PUT, unknown("b", 2, Put("x", "late"), 3)], watched, late)
    assert check_round([PUT, failed("b", 2, 3, Put("x", "late"))], watched, late)


def test_a_write_that_is_applied_again_after_the_verdict_on_its_round_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rounds, "NICE", 0)
    folder = round_folder(tmp_path, 0)
    save(folder / "a.operations", [PUT])
    save(folder / "w.changes", [CHANGED])
    save(folder / rounds.VERDICT, [])
    save(folder / "w.late", [change(9, "one")])
    (tmp_path / rounds.OVER).touch()
    rounds.judge_as_they_come(tmp_path, [])
    assert rounds.verdicts(tmp_path) == {folder.name: ["'one' was written more than once"]}


def test_the_deletion_at_the_end_explains_a_later_creation_but_no_missing_key() -> None:
    creation = unknown("b", 2, compare_and_set("x", None, "new"), 3)
    assert not check([creation], change(3, None), change(4, "new"))
    assert check([ok("c", 2, 3, Get("x"), found(None, revision=2))], change(3, None))

"""The list of faults must match the source code, and the runner must give the right verdict for
each fault. scripts/mutate tries the faults."""

from collections.abc import Sequence
from dataclasses import replace
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from integration import ROOT
from integration.mutations import session
from integration.mutations.copies import Copy
from integration.mutations.faults import Fault, Misfit, mutated, problems, read_catalog
from integration.mutations.trying import (
    Case,
    Report,
    Result,
    Running,
    Trial,
    Verdict,
    judge,
    try_fault,
)


def test_every_fault_matches_the_source_code_and_an_existing_test() -> None:
    faults = read_catalog()
    assert len({fault.name for fault in faults}) == len(faults) > 0
    wrong = [line for fault in faults for line in problems(fault, ROOT)]
    assert not wrong, "\n".join(wrong)


# The runner, with a small source tree

CODE = """import time
def double(number):
    if number < 0:
        raise ValueError("negative")
    while False:
        time.sleep(1)
    return 2 * number


class Counter:
    def add(self):
        return 2 * number
"""
TESTS = """
import pytest
from metastore.node.doubling import double


def test_two_is_doubled():
    assert double(2) == 4


def test_a_negative_number_is_refused():
    with pytest.raises(ValueError):
        double(-1)


@pytest.fixture
def doubled():
    return double(2)


def test_nothing_at_all(doubled):
    pass


@pytest.mark.parametrize("number", [0, 3])
def test_numbers_are_doubled(number):
    assert double(number) == 2 * number


def test_that_always_fails():
    raise AssertionError
"""
FAULT = Fault(
    name="doubled the wrong way",
    file="node/doubling.py",
    inside="double",
    before="return 2 * number",
    after="return 3 * number",
    breaks="Nothing is doubled any more.",
    caught_by="node/tests/test_doubling.py::test_two_is_doubled",
)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    root = tmp_path / "tree"
    (root / "node" / "tests").mkdir(parents=True)
    (root / "src" / "metastore").mkdir(parents=True)
    (root / "src" / "metastore" / "node").symlink_to("../../node")
    # Without this file, Python would import the installed package.
    (root / "src" / "metastore" / "__init__.py").touch()
    (root / "pytest.ini").write_text("[pytest]\naddopts = --disable-plugin-autoload -p timeout\n")
    (root / "node" / "doubling.py").write_text(CODE)
    (root / "node" / "tests" / "test_doubling.py").write_text(TESTS)
    return root


def outcomes(tree: Path, *faults: Fault, limit_s: float = 30.0) -> list[Verdict]:
    console = Console(file=StringIO())
    return [outcome.verdict for _, outcome in session.try_all(faults, tree, 2, limit_s, console)]


def by(test: str, **changes: Any) -> Fault:
    return replace(FAULT, caught_by=f"node/tests/test_doubling.py::{test}", **changes)


@pytest.mark.long
def test_a_fault_is_caught_by_a_failure_of_its_own_test_only(tree: Path) -> None:
    parametrized = by("test_numbers_are_doubled", name="in one of two cases")
    elsewhere = by("test_a_negative_number_is_refused", name="caught by another test")
    in_a_fixture = by("test_nothing_at_all", name="in a fixture", after="return 1 // 0")
    no_code = by("test_two_is_doubled", name="no code", after="return thrice")
    unreadable = by("test_two_is_doubled", name="no import", before="def double(number):")
    unreadable = replace(unreadable, inside="", after="def triple(number):")
    assert outcomes(tree, FAULT, parametrized, elsewhere, in_a_fixture, no_code, unreadable) == [
        Verdict.CAUGHT,
        Verdict.CAUGHT,
        Verdict.SURVIVED,
        Verdict.BROKEN,
        Verdict.BROKEN,
        Verdict.BROKEN,
    ]
    assert (tree / "node" / "doubling.py").read_text() == CODE


@pytest.mark.parametrize("result", [Result.FAILED, Result.TIMED_OUT])
@pytest.mark.parametrize(
    ("output", "verdict"),
    [
        ("E   AttributeError: 'Log' object has no attribute 'old'", Verdict.BROKEN),
        ("--- node-1.log ---\nNameError: name 'old' is not defined", Verdict.BROKEN),
        ("""E   Violation: raised NameError("name 'old' is not defined")""", Verdict.BROKEN),
        ("E   AttributeError: 'NoneType' object has no attribute 'key'", Verdict.CAUGHT),
        ("    except AttributeError:  # a line of the traceback", Verdict.CAUGHT),
    ],
)
def test_a_fault_that_uses_an_unknown_name_is_not_caught(
    result: Result, output: str, verdict: Verdict
) -> None:
    report = Report([Case(FAULT.caught_by, result)], 0.1, output)
    assert judge(replace(FAULT, hangs=True), report)[0] is verdict


def test_a_hanging_test_catches_a_fault_only_if_the_list_expects_a_hang(tree: Path) -> None:
    endless = by("test_two_is_doubled", before="while False:", after="while True:")
    expected = replace(endless, name="told", hangs=True)
    assert outcomes(tree, endless, expected, limit_s=1.0) == [Verdict.HUNG, Verdict.CAUGHT]


def test_a_test_that_fails_without_a_fault_is_reported_as_an_error_of_the_list(tree: Path) -> None:
    with pytest.raises(Misfit, match="test_that_always_fails without any fault: failed"):
        outcomes(tree, FAULT, by("test_that_always_fails", name="another"))


@pytest.mark.parametrize("results", [[], [Result.SKIPPED], [Result.PASSED, Result.ERROR]])
def test_a_missing_or_skipped_test_and_a_failed_fixture_are_reported_as_errors_of_the_list(
    results: Sequence[Result],
) -> None:
    cases = [Case(f"file::test_it[{number}]", result) for number, result in enumerate(results)]
    with pytest.raises(Misfit, match="test_it without any fault"):
        session.check_passed(
            ["file::test_it"], Report([*cases, Case("file::test", Result.PASSED)], 0.1, "")
        )


def test_a_case_may_be_skipped_if_another_case_of_its_test_passes() -> None:
    """The second RocksDB binding, for example, needs a compiler."""
    cases = [Case("file::test_it[0]", Result.PASSED), Case("file::test_it[1]", Result.SKIPPED)]
    session.check_passed(["file::test_it"], Report(cases, 0.1, ""))


def test_the_copied_source_file_is_restored_after_a_fault_was_tried(
    tree: Path, tmp_path: Path
) -> None:
    copy = Copy(tree, tmp_path / "copy")
    running = Running()
    # Both changes have the same size and time, which Python compares with the compiled file.
    harmless = by("test_two_is_doubled", after="return 1 * number + number")
    harmful = by("test_two_is_doubled", after="return 2 * number + number")
    assert try_fault(copy, harmful, 30.0, running).verdict is Verdict.CAUGHT
    assert try_fault(copy, harmless, 30.0, running).verdict is Verdict.SURVIVED
    assert (copy.folder / "node" / "doubling.py").read_text() == CODE


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"before": "return 4 * number"}, "0 lines are"),
        ({"inside": ""}, "2 lines are"),
        ({"inside": "triple"}, "0 things are called triple"),
        ({"after": "return 2 * (number"}, "no Python"),
        ({"after": "return 2 * number"}, "changes nothing"),
        ({"caught_by": "node/tests/test_doubling.py::test_three"}, "has no test test_three"),
        ({"caught_by": "node/tests/test_tripling.py::test_two"}, "No such file"),
        ({"file": "node/tripling.py"}, "No such file"),
    ],
)
def test_a_fault_that_does_not_match_the_source_code_is_reported(
    tree: Path, change: dict[str, Any], problem: str
) -> None:
    (found,) = problems(replace(FAULT, **change), tree)
    assert problem in found


def test_a_fault_replaces_or_deletes_one_line() -> None:
    changed = mutated(FAULT, CODE)
    assert changed == CODE.replace(
        "    return 2 * number\n\n\nclass", "    return 3 * number\n\n\nclass"
    )
    gone = mutated(replace(FAULT, after=""), CODE)
    assert gone == CODE.replace("    return 2 * number\n\n\nclass", "\n\nclass")


def test_faults_are_chosen_by_parts_of_their_names_and_files() -> None:
    others = [replace(FAULT, name="other"), replace(FAULT, file="client/doubling.py")]
    assert session.chosen([FAULT, *others], "wrong way", "node/") == [FAULT]


def test_the_summary_and_the_exit_code_report_faults_that_were_not_caught(tree: Path) -> None:
    shown = StringIO()
    survivor = by("test_nothing_at_all", name="nobody sees it")
    tried = [
        (FAULT, Trial(Verdict.CAUGHT, 0.5)),
        (survivor, Trial(Verdict.SURVIVED, 0.5, "the test passes with the fault")),
    ]
    code = session.show(tried, tree, Console(file=shown, width=160))
    assert code == session.SOME_SURVIVED
    assert "node/doubling.py:7 " in shown.getvalue()
    assert "SURVIVED: nobody sees it. Nothing is doubled any more." in shown.getvalue()
    assert "1 of 2 faults caught" in shown.getvalue()
    assert session.show(tried[:1], tree, Console(file=shown)) == session.ALL_CAUGHT

"""The test command installs only the tools that it needs, and its checks suit every system."""

import runpy
import tomllib
from unittest.mock import Mock

import pytest

from integration import ROOT

DEFAULT_FILE = "engines/tests/leases/test_leases.py"  # the example in CONTRIBUTING.md
STATUS_PAGE = (ROOT / "docs/operations/raft-status.md").read_text("utf-8")
STATUS_FILES = STATUS_PAGE.partition("scripts/run_tests.py ")[2].splitlines()[0]


@pytest.mark.parametrize(
    ("arguments", "group"),
    [
        ("", "test"),
        (DEFAULT_FILE, "test"),
        (f"-x -k lease {DEFAULT_FILE}::test_name", "test"),
        (STATUS_FILES, "test"),
        ("--all", "dev"),
        ("-k lease", "dev"),
        (f"--ignore {DEFAULT_FILE}", "dev"),
        (f"{DEFAULT_FILE} --cov", "dev"),
        (f"{DEFAULT_FILE} integration/frameworks/test_libraries.py", "dev"),
        ("node/tests/storage/test_conversion.py", "dev"),
        ("node/tests/storage", "dev"),
    ],
)
def test_all_tools_are_installed_only_for_tests_that_may_need_them(
    monkeypatch: pytest.MonkeyPatch, arguments: str, group: str
) -> None:
    enter = Mock(side_effect=SystemExit)
    monkeypatch.syspath_prepend(ROOT / "scripts")
    monkeypatch.setattr("support.environment.enter", enter)
    monkeypatch.setattr("sys.argv", ["run_tests.py", *arguments.split()])
    with pytest.raises(SystemExit):
        runpy.run_path(str(ROOT / "scripts/run_tests.py"), run_name="__main__")
    enter.assert_called_once_with(extras=(group,))


def test_the_type_check_does_not_depend_on_the_system() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    assert settings["tool"]["mypy"]["platform"] == "linux"

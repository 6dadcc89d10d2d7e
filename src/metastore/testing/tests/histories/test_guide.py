"""Runs the example of the guide about checking histories."""

import re
from pathlib import Path
from typing import Any

import pytest

from metastore.testing.histories import Verdict

PAGE = Path(__file__).resolve().parents[5] / "docs" / "guide" / "checking-histories.md"


def test_the_example_of_the_histories_guide_checks_40_operations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (code,) = re.findall(r"^```python\n(.*?)^```", PAGE.read_text("utf-8"), re.M | re.S)
    names: dict[str, Any] = {}
    exec(compile(code, str(PAGE), "exec"), names)
    verdict = names["verdict"]
    assert isinstance(verdict, Verdict)
    assert dict(verdict.checked)["operation"] == 40
    assert not list(tmp_path.iterdir())

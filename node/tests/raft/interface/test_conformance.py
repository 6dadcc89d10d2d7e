"""The core reproduces every datadriven file byte for byte, logs included."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from integration.conformance.runner import run_file

DATA = Path(__file__).resolve().parents[1] / "data"
SCRIPT = Path(__file__).resolve().parents[4] / "scripts" / "raft_conformance.py"
FILES = sorted(DATA.rglob("*.txt"))


def test_all_files_of_the_conformance_suite_are_present() -> None:
    assert len(FILES) == 29


@pytest.mark.parametrize("path", FILES, ids=lambda path: str(path.relative_to(DATA)))
def test_the_core_produces_the_expected_output_of_every_file(path: Path) -> None:
    outcome = run_file(path)
    assert outcome.passed, outcome.report


def _write(folder: Path, text: str) -> Path:
    path = folder / "file.txt"
    path.write_text(text, encoding="utf-8")
    return path


def test_a_difference_is_shown_as_a_diff_with_the_place_of_its_directive(tmp_path: Path) -> None:
    path = _write(tmp_path, "# why\nlog-level none\n----\nok\n\nstabilize\n----\nnot ok\n")
    report = run_file(path).report
    assert f"--- {path}:6 stabilize (expected)" in report
    assert "-not ok\n" in report
    assert "+ok\n" in report


def _script(*paths: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(SCRIPT), *map(str, paths)]
    variables = os.environ | {"METASTORE_PYTHON": sys.executable}
    return subprocess.run(
        command, capture_output=True, text=True, timeout=60, check=False, env=variables
    )


@pytest.mark.extended
def test_the_script_runs_files_and_folders(tmp_path: Path) -> None:
    passed = _script(DATA / "quorum", DATA / "testdata" / "single_node.txt")
    assert (passed.returncode, passed.stdout) == (0, "4 passed, 0 failed\n")
    failed = _script(DATA / "quorum", tmp_path / "absent.txt")
    assert failed.returncode == 1
    assert failed.stdout.endswith("3 passed, 1 failed\n")
    assert failed.stderr == ""

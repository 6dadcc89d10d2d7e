"""The report of a failed test shows what its child processes wrote."""

import subprocess
import sys
from pathlib import Path

from integration import ROOT

FAILING_TEST = """
import subprocess, sys

def child(word):
    return [sys.executable, "-c", f"import sys; sys.exit({word!r}.upper())"]

def test_earlier():
    subprocess.run(child("unrelated"), capture_output=True)

def test_failing(tmp_path):
    subprocess.run(child("collected"), capture_output=True)
    piped = subprocess.Popen(child("piped"), stderr=subprocess.PIPE)
    piped.wait()
    with open(tmp_path / "errors", "w") as errors:
        subprocess.run(child("redirected"), stderr=errors)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "node.log").write_text("logged".upper())
    assert False
"""


def test_a_failure_shows_the_stderr_of_children_and_the_logs_of_nodes(tmp_path: Path) -> None:
    (tmp_path / "test_children.py").write_text(FAILING_TEST)
    plugins = ["-p", "integration.support.failure_reports", "-p", "no:cacheprovider"]
    command = [sys.executable, "-m", "pytest", *plugins, str(tmp_path / "test_children.py")]
    report = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    assert "1 failed, 1 passed" in report
    assert {"COLLECTED", "PIPED", "REDIRECTED", "LOGGED"} <= set(report.split())
    assert "UNRELATED" not in report

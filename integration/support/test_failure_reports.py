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


def report_of(folder: Path, tests: str, *options: str) -> str:
    (folder / "test_children.py").write_text(tests)
    plugins = ["-p", "integration.support.failure_reports", "-p", "no:cacheprovider"]
    command = [sys.executable, "-m", "pytest", *plugins, *options, str(folder / "test_children.py")]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout


def test_a_failure_shows_the_stderr_of_children_and_the_logs_of_nodes(tmp_path: Path) -> None:
    report = report_of(tmp_path, FAILING_TEST)
    assert "1 failed, 1 passed" in report
    assert {"COLLECTED", "PIPED", "REDIRECTED", "LOGGED"} <= set(report.split())
    assert "UNRELATED" not in report


def test_the_signal_that_killed_a_worker_is_shown(tmp_path: Path) -> None:
    tests = "import signal\ndef test_killed(): signal.raise_signal(signal.SIGTERM)"
    report = report_of(tmp_path, tests, "-n", "1", "--max-worker-restart", "0")
    assert "[gw0] killed by signal 15" in report

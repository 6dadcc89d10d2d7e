"""Runs tests in a copy of the tree and reports whether they caught a fault.

A fault is caught only if the named test itself failed. An error during import or in a fixture
proves nothing about the test. Neither does a fault that is not valid code.
"""

import os
import re
import select
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from xml.etree import ElementTree

from integration.mutations.copies import Copy
from integration.mutations.faults import Fault
from metastore.base import system
from metastore.testing.reaper import end_group

_GRACE_SECONDS = 20.0  # for pytest to start, and to exit after a test's time limit
_OUTPUT_CHARACTERS_SHOWN = 2000
# Every test that reaches a line of invalid code finds the fault, so such a failure proves nothing.
_NO_WORKING_CODE = (
    "NameError",
    "UnboundLocalError",
    "SyntaxError",
    "IndentationError",
    "ImportError",
    "ModuleNotFoundError",
)
# After a rename, a fault can use a name that no longer exists. A thread or a node only logs that
# error, and the test fails later. An attribute of None, however, is the effect of a removed check.
_UNKNOWN_NAME = re.compile(
    r"\b(NameError|UnboundLocalError|AttributeError)(: |\(\")(?!'NoneType')[\w'].*"
)


class Verdict(Enum):
    CAUGHT = "caught"
    SURVIVED = "SURVIVED"
    HUNG = "HUNG"
    BROKEN = "BROKEN"  # something failed, but not the named test


class Result(Enum):
    """The result of one case of a test."""

    PASSED = "passed"
    FAILED = "failed"
    TIMED_OUT = "timed out"
    ERROR = "error"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Case:
    test: str  # pytest's name of the test, with its parameters
    result: Result
    message: str = ""

    def is_of(self, test: str) -> bool:
        return self.test == test or self.test.startswith(test + "[")


@dataclass(frozen=True, slots=True)
class Report:
    cases: Sequence[Case]
    seconds: float
    output: str

    def of(self, test: str) -> Sequence[Case]:
        return [case for case in self.cases if case.is_of(test)]


@dataclass(frozen=True, slots=True)
class Trial:
    verdict: Verdict
    seconds: float
    explanation: str = ""


def try_fault(copy: Copy, fault: Fault, limit_s: float, running: Running) -> Trial:
    """Runs the named test with the fault in the copy, then removes the fault from the copy."""
    with copy.with_fault(fault):
        report = run_tests(copy, (fault.caught_by,), limit_s, running, stop_at_first=True)
    verdict, explanation = judge(fault, report)
    return Trial(verdict, report.seconds, explanation)


def judge(fault: Fault, report: Report) -> tuple[Verdict, str]:
    """Returns the verdict and an explanation for the person who must correct the test or the list
    of faults.
    """
    cases = report.of(fault.caught_by)
    results = {case.result for case in cases}
    output = report.output[-_OUTPUT_CHARACTERS_SHOWN:]
    if unknown_name := _UNKNOWN_NAME.search(report.output):
        return Verdict.BROKEN, unknown_name[0]
    if Result.TIMED_OUT in results or not report.cases:
        if not fault.hangs:
            return Verdict.HUNG, output
        return Verdict.CAUGHT, ""
    failed = [case for case in cases if case.result is Result.FAILED]
    for case in failed:
        if case.message.startswith(_NO_WORKING_CODE):
            return Verdict.BROKEN, case.message
    if failed:
        return Verdict.CAUGHT, ""
    if results - {Result.SKIPPED} == {Result.PASSED}:
        return Verdict.SURVIVED, "the test passes with the fault"
    return Verdict.BROKEN, output


def run_tests(
    copy: Copy,
    tests: Sequence[str],
    limit_s: float,
    running: Running,
    *,
    stop_at_first: bool = False,
) -> Report:
    """Runs the given tests, each for at most `limit_s` seconds. The report contains no cases if
    pytest itself did not finish.
    """
    record, output = copy.folder / "build" / "report.xml", copy.folder / "build" / "output.txt"
    record.unlink(missing_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    command += ["-o", "junit_family=xunit1", f"--junitxml={record}", f"--timeout={limit_s}"]
    command += [f"--basetemp={copy.folder / 'build' / 'tests'}", *(["-x"] if stop_at_first else [])]
    began = time.monotonic()
    with output.open("wb") as file:
        running.run([*command, *tests], copy, file.fileno(), limit_s * len(tests) + _GRACE_SECONDS)
    seconds = time.monotonic() - began
    cases = read_cases(record) if record.exists() else []
    return Report(cases, seconds, output.read_text("utf-8", "replace"))


def read_cases(record: Path) -> Sequence[Case]:
    """Reads the result of each case from pytest's JUnit file."""
    return [_case(element) for element in ElementTree.parse(record).iter("testcase")]


def _case(element: ElementTree.Element) -> Case:
    test = f"{element.get('file', '')}::{element.get('name', '')}"
    for tag, result in (
        ("failure", Result.FAILED),
        ("error", Result.ERROR),
        ("skipped", Result.SKIPPED),
    ):
        found = element.find(tag)
        if found is not None:
            message = found.get("message", "")
            if message.startswith("Failed: Timeout"):
                result = Result.TIMED_OUT
            return Case(test, result, message)
    return Case(test, Result.PASSED)


class Running:
    """The running test processes. Ctrl-C uses this list to end all of them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._processes: set[subprocess.Popen[bytes]] = set()  # none is waited for yet
        self._is_over = False

    def run(self, command: Sequence[str], copy: Copy, output: int, seconds: float) -> None:
        """Runs the command in its own session for at most `seconds`. Afterwards kills all processes
        left in that session.
        """
        with self._lock:
            if self._is_over:
                return
            process = subprocess.Popen(
                command,
                cwd=copy.folder,
                env=copy.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            self._processes.add(process)
        try:
            _wait_for_end(process, seconds)
        finally:
            with self._lock:
                self._processes.discard(process)
                # Must come before process.wait(). Until then no other session can get the same id.
                end_group(process.pid)
            process.wait()

    def stop(self) -> None:
        """Kills the running processes. Later calls of `run` start nothing."""
        with self._lock:
            self._is_over = True
            for process in self._processes:
                end_group(process.pid)


def _wait_for_end(process: subprocess.Popen[bytes], seconds: float) -> None:
    """Waits at most `seconds`. If the system allows it, the process keeps its id as a zombie."""
    with suppress(ProcessLookupError, subprocess.TimeoutExpired):
        end = system.watch_process_end(process.pid)
        if end is None:
            process.wait(seconds)
            return
        try:
            select.select([end], [], [], seconds)
        finally:
            os.close(end)

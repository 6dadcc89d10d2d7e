"""The checks that run_tests.py, check and fix share. Each check is a named step.

All steps run even if one fails. A summary at the end contains the result and duration of each step.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path
from textwrap import shorten

from support.environment import ROOT

PACKAGES = ("node", "engines", "transport", "src")
# Outside the default tier, but new users run them: see docs/operations/raft-status.md.
_STATUS_TESTS = (
    ROOT / "integration/cluster/test_status.py",
    ROOT / "integration/documentation/test_raft_status.py",
)
_KEEP_BYTECODE = {"PYTHONDONTWRITEBYTECODE": ""}


@dataclass(frozen=True, slots=True)
class Step:
    name: str
    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)
    in_background: bool = False  # beside the next steps, in the time that they leave unused


def static() -> Sequence[Step]:
    """Returns all checks that only read the code."""
    return (
        Step("format", _module("ruff", "format", "--check", "--quiet")),
        Step("lint", _module("ruff", "check", "--quiet")),
        Step("imports", (str(Path(sys.executable).with_name("lint-imports")), "--no-logo")),
        Step("tidy", (sys.executable, "scripts/support/tidy.py")),
        Step("types", _module("mypy")),
        Step("example types", (sys.executable, "scripts/support/type_check_examples.py")),
    )


def seeds(
    ordinary: str, lifecycle: str, gray: str, workers: int = 1, *, in_background: bool = True
) -> Sequence[Step]:
    """Runs the simulator with a range of seeds of each kind, such as "1-10"."""
    command = (sys.executable, "scripts/simulate", "--workers", str(workers), "--seeds")
    return (
        Step("simulator", (*command, ordinary), in_background=in_background),
        Step("lifecycles", (*command, lifecycle, "--lifecycle"), in_background=in_background),
        Step("gray failures", (*command, gray, "--gray"), in_background=in_background),
    )


def default_tests(*arguments: str, also: str = "smoke") -> Step:
    """Runs the tests of the default tier, and those with the mark `also`; conftest.py defines the
    tiers.

    Files without such a test are not even collected, because they may import packages that the
    dependency group `test` lacks.
    """
    others = (
        path for name in ("integration", "scripts") for path in (ROOT / name).rglob("test_*.py")
    )
    marked = re.compile(rf"mark\.(smoke|{also})")
    files = [str(one.relative_to(ROOT)) for one in others if marked.search(one.read_text("utf-8"))]
    return tests(f"({also} or not extended) and not long", *PACKAGES, *sorted(files), *arguments)


def default_tests_like_macos(*arguments: str) -> Step:
    """Runs the tests of the default tier with the calls of Linux hidden."""
    step = default_tests(*arguments)
    folders = (str(ROOT / "integration/systems/like_macos"), os.environ.get("PYTHONPATH"))
    environment = {
        **step.environment,
        "PYTHONPATH": os.pathsep.join(filter(None, folders)),
        "METASTORE_EXPECTED_SKIPS": "",  # that list forbids skipping the tests marked `linux`
    }
    return replace(step, name="tests like macOS", environment=environment)


def needs_only_test_group(arguments: Sequence[str]) -> bool:
    """Returns whether the dependency group `test` is enough for these arguments of pytest: there
    are none, or they name only the status tests and paths whose tests are in the default tier."""
    if not arguments:
        return True
    # --cov needs a plugin, and the others take a path without selecting it.
    if any(argument.startswith(("--cov", "--ignore", "--deselect")) for argument in arguments):
        return False
    candidates = (ROOT / argument.partition("::")[0] for argument in arguments)
    paths = [path.resolve() for path in candidates if os.path.exists(path)]
    return bool(paths) and all(
        path in _STATUS_TESTS or _has_only_default_tests(path) for path in paths
    )


def _has_only_default_tests(path: Path) -> bool:
    if not any(path.is_relative_to(ROOT / name) for name in PACKAGES):
        return False
    files = path.rglob("test_*.py") if path.is_dir() else [path]
    return not any(re.search(rb"mark\.(extended|long)", file.read_bytes()) for file in files)


def long_tier(arguments: Sequence[str]) -> Sequence[Step]:
    """Runs everything. The long tests run without coverage, which slows down their simulations."""
    return (
        *static(),
        *seeds("1-2000", "1-2000", "1-500", workers=2),
        tests("not long", "--cov", "--cov-report=term:skip-covered", *arguments),
        default_tests_like_macos(*arguments),
        replace(tests("long and not alone", *arguments), name="long tests"),
        replace(tests("alone", "-n", "0", *arguments), name="long tests alone"),
        Step("mutations", (sys.executable, "scripts/mutate")),
    )


def tests(marks: str, *arguments: str) -> Step:
    """Runs the tests that match the mark expression and the arguments of pytest.

    Three files run in parallel on two processors, because tests often wait. With more, processes
    displace each other and need more processor time. Compiled modules are always stored: the tests
    start some thousand processes, and compiling takes a third of a node's start time.
    """
    parallel = ("-n", "3", "--dist", "loadfile", "--no-loadscope-reorder")
    command = _module("pytest", "-rsfE", *parallel, *(("-m", marks) if marks else ()), *arguments)
    return Step("tests", command, _KEEP_BYTECODE)


def end_shared_cluster() -> None:
    """Ends the processes that tests keep running for the next run (pytest-xprocess)."""
    command = _module("pytest", "--xkill", "--noconftest", "-p", "integration.support.stale_pids")
    subprocess.run(command, cwd=ROOT, capture_output=True, check=False)


def fixes() -> Sequence[Step]:
    return (
        Step("lint", _module("ruff", "check", "--fix", "--quiet", ".")),
        Step("format", _module("ruff", "format", "--quiet", ".")),
        Step("examples", (sys.executable, "scripts/support/include_examples.py")),
    )


def run(steps: Sequence[Step]) -> int:
    """Runs all steps. Returns the exit code of the first failed step, or 0 if all passed."""
    results, running = [], []
    with ThreadPoolExecutor() as pool:
        for step in steps:
            command = " ".join(step.command[1:]).removeprefix("-m ")
            print(f"== {step.name}: {shorten(command, 150)}", flush=True)
            if step.in_background:
                running.append(pool.submit(_run_step, step))
            else:
                results.append(_run_step(step))
    for future in running:
        done, summary = future.result()
        print(done.stdout if done.returncode else done.stdout.strip().rpartition("\n")[2])
        results.append((done, summary))
    print("== " + "; ".join(summary for _, summary in results))
    return next((done.returncode for done, _ in results if done.returncode), 0)


def _run_step(step: Step) -> tuple[subprocess.CompletedProcess[str], str]:
    """Returns the ended process, and its part of the summary."""
    started = time.monotonic()
    done = subprocess.run(
        ("nice", "-n", "19", *step.command) if step.in_background else step.command,
        cwd=ROOT,
        env={**os.environ, **step.environment},
        stdout=subprocess.PIPE if step.in_background else None,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    verdict = f"FAILED ({done.returncode})" if done.returncode else "ok"
    return done, f"{step.name} {verdict} in {time.monotonic() - started:.0f} s"


def _module(name: str, *arguments: str) -> Sequence[str]:
    return (sys.executable, "-m", name, *arguments)

"""Runs data files of all three kinds and reports the first difference from the expected output of
each file.
"""

import difflib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from integration.conformance.configuration_files import ConfigurationRunner
from integration.conformance.datadriven import Directive, MalformedFile, read_directives
from integration.conformance.interaction import COMMANDS, InteractionRunner
from integration.conformance.quorum_files import QuorumRunner


class _Runner(Protocol):
    def run(self, directive: Directive) -> str: ...


_KINDS: tuple[tuple[frozenset[str], type[_Runner]], ...] = (
    (frozenset(COMMANDS), InteractionRunner),
    (frozenset(("committed", "vote")), QuorumRunner),
    (frozenset(("simple", "enter-joint", "leave-joint")), ConfigurationRunner),
)


@dataclass(frozen=True, slots=True)
class FileResult:
    """The result of one file. `report` is empty if the file passed."""

    path: Path
    report: str = ""

    @property
    def passed(self) -> bool:
        return not self.report


def run_file(path: Path) -> FileResult:
    """Runs a file up to its first difference. Later differences would only be consequences of the
    first one.
    """
    try:
        directives = read_directives(path)
        runner = _runner_for(directives)
        for directive in directives:
            if report := _difference(path, directive, runner):
                return FileResult(path, report)
    except OSError as error:
        return FileResult(path, f"{path}: cannot be read: {error.strerror or error}\n")
    except MalformedFile as error:
        return FileResult(path, f"{path}:{error.line}: {error.reason}\n")
    return FileResult(path)


def _runner_for(directives: Iterable[Directive]) -> _Runner:
    for directive in directives:
        for commands, runner in _KINDS:
            if directive.command in commands:
                return runner()
    raise MalformedFile(1, "no directive of an interaction, quorum or confchange file in it")


def _difference(path: Path, directive: Directive, runner: _Runner) -> str:
    try:
        actual = runner.run(directive)
    except MalformedFile:
        raise
    # Any failure inside the core is reported in one line, and the next file still runs.
    except Exception as error:
        what = f"{type(error).__name__}: {error}".replace("\n", " ")
        return f"{path}:{directive.line}: {directive.command}: the core failed: {what}\n"
    if actual and not actual.endswith("\n"):
        actual += "\n"
    if actual == directive.expected:
        return ""
    place = f"{path}:{directive.line}"
    lines = difflib.unified_diff(
        directive.expected.splitlines(keepends=True),
        actual.splitlines(keepends=True),
        f"{place} {directive.command} (expected)",
        f"{place} {directive.command} (actual)",
    )
    return "".join(lines)


def find_files(paths: Iterable[Path]) -> Iterator[Path]:
    """Yields the given files and all .txt files below the given folders. The files of each folder
    are sorted.
    """
    for path in paths:
        if path.is_dir():
            yield from sorted(path.rglob("*.txt"))
        else:
            yield path

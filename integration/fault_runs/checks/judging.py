"""Checks each round of a run as soon as all its files are written. Can also check a kept folder
again.

The checks run in a separate process with low priority. Even after a run of one hour, they finish
soon after its end.
"""

import json
import os
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path

from fault_runs.checks.rounds import Round, check_round
from fault_runs.clients.auditor import NAME as AUDITOR
from fault_runs.clients.client_process import WATCHERS_EACH
from fault_runs.clients.watchers import SUFFIX
from fault_runs.records import Change, Operation, read_lines, read_operations, write_lines

NICE = 15
LOOK_S = 0.5
PROBLEMS_KEPT = 5  # for each round, because one fault causes many problems
VERDICT = "verdict.json"
OVER = "over"  # a file that marks the end of all writes


def judge_as_they_come(history: Path, clients: Sequence[str]) -> None:
    """Checks rounds until the file `over` exists and all rounds are checked. This is the main
    function of the process.
    """
    os.nice(NICE)
    while True:
        is_over = (history / OVER).exists()
        judged = 0
        for folder in _rounds(history):
            if not (folder / VERDICT).exists() and (is_over or _is_complete(folder, clients)):
                _judge_and_note(folder)
                judged += 1
        if is_over and not judged:
            return
        if not judged:
            time.sleep(LOOK_S)


def judge_again(history: Path) -> Iterator[tuple[str, list[str]]]:
    """Yields the name of each round of a kept run and the problems found in it."""
    for folder in _rounds(history):
        yield folder.name, judge(folder)


def judge(folder: Path) -> list[str]:
    """Returns the problems found in a round."""
    return check_round(read_round(folder))


def read_round(folder: Path) -> Round:
    operations: list[Operation] = []
    for path in sorted(folder.glob("*.operations")):
        operations += read_operations(path)
    watched = {
        path.name.removesuffix(SUFFIX): [Change(*line) for line in read_lines(path)]
        for path in sorted(folder.glob(f"*{SUFFIX}"))
    }
    late = [Change(*line) for path in folder.glob("*.late") for line in read_lines(path)]
    return Round(operations, watched, sorted(set(late), key=lambda change: change.revision))


def verdicts(history: Path) -> dict[str, list[str]]:
    """Returns the problems of all rounds checked so far, by round."""
    return {
        path.parent.name: json.loads(path.read_text())
        for path in sorted(history.glob(f"round-*/{VERDICT}"))
    }


def _rounds(history: Path) -> list[Path]:
    return sorted(history.glob("round-*"))


def _is_complete(folder: Path, clients: Sequence[str]) -> bool:
    names = {path.name for path in folder.iterdir()}
    wanted = {f"{name}.operations" for name in (*clients, AUDITOR)}
    wanted |= {
        f"{name}-watch-{number}{SUFFIX}" for name in clients for number in range(WATCHERS_EACH)
    }
    return wanted <= names


def _judge_and_note(folder: Path) -> None:
    try:
        problems = judge(folder)
    except Exception:
        problems = [f"it could not be checked:\n{traceback.format_exc()}"]
    write_lines(folder / VERDICT, [json.dumps(problems[:PROBLEMS_KEPT])])

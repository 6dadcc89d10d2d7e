"""Checks each round as soon as all its files are written, in a process with low priority.

In a round, every written value is unique. So the events of the watches also show which operation
caused each change, and whether a write with an unknown outcome was applied.
"""

import math
import os
import time
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby, takewhile
from pathlib import Path

from integration.fault_runs.client_process import WATCHERS_EACH
from integration.fault_runs.records import load, save
from integration.fault_runs.workers import AUDITOR, SUFFIX
from integration.histories.checking import check, check_origins
from integration.histories.history import (
    Change,
    Completion,
    Delete,
    History,
    Operation,
    Put,
    Result,
    Watch,
    steps_of,
)

NICE = 15
POLL_INTERVAL_S = 0.5
PROBLEMS_KEPT = 5  # for each round, because one fault causes many problems
VERDICT = "verdict"
OVER = "over"  # a file that marks the end of all writes


def check_round(
    operations: list[Operation], watched: Mapping[str, list[Change]], late: Sequence[Change] = ()
) -> list[str]:
    """Returns the problems, and the checks that could not be decided. `watched` contains the
    changes that each watcher received, and `late` those after the end of the round."""
    if not watched:
        return ["no watcher has recorded this round"]
    # The check of the watches compares these changes with those of the other watchers.
    changes = next(iter(watched.values()))
    completed = [*_completed_by_events(operations, changes)]
    revisions = [one.result.revision for one in completed if one.result]
    revisions += [change.mod_revision for some in watched.values() for change in some]
    watches = [_watch(name, some, max(revisions, default=0)) for name, some in watched.items()]
    findings = check(History(completed, watches))
    if late:
        findings += check_origins(History(operations, [_watch("late", late, 0)]))
    puts = {(one.value, one.mod_revision) for one in (*changes, *late) if one.value is not None}
    repeated = [value for value, count in Counter(value for value, _ in puts).items() if count > 1]
    return [*(f"{value!r} was written more than once" for value in repeated), *map(str, findings)]


def _completed_by_events(operations: list[Operation], changes: list[Change]) -> Iterator[Operation]:
    """Yields the operations, and the auditor's deletions, which only the watches have recorded. A
    write with an unknown outcome becomes a success if its event came before the deletions."""
    audited_s = max((operation.returned for operation in operations), default=0.0)
    puts = takewhile(lambda change: change.value is not None, changes)
    revisions = {Put(change.key, change.value): change.mod_revision for change in puts}
    for operation in operations:
        found = [revisions[step] for step in steps_of(operation.call) if step in revisions]
        if operation.outcome is Completion.UNKNOWN and found:
            result = Result(succeeded=True, revision=found[0])
            yield replace(operation, outcome=Completion.OK, result=result, returned=audited_s)
        else:
            yield operation
    for change in changes:
        if change.value is None:
            yield Operation(client=AUDITOR, call=Delete(change.key), invoked=audited_s)


def _watch(name: str, changes: Iterable[Change], must_reach: int) -> Watch:
    by_revision = groupby(changes, lambda change: change.mod_revision)
    batches = [(math.inf, tuple(batch)) for _, batch in by_revision]  # arrivals are not timed
    return Watch(watcher=name, batches=batches, must_reach=must_reach)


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
            # The watchers write the late changes at their end, long after most verdicts.
            for folder in {path.parent for path in history.glob("round-*/*.late")}:
                _judge_and_note(folder)
            return
        if not judged:
            time.sleep(POLL_INTERVAL_S)


def judge_again(history: Path) -> Iterator[tuple[str, list[str]]]:
    """Yields the name of each round of a kept run and the problems found in it."""
    for folder in _rounds(history):
        yield folder.name, judge(folder)


def judge(folder: Path) -> list[str]:
    """Returns the problems found in a round."""
    watched = {path.stem: load(path) for path in sorted(folder.glob(f"*{SUFFIX}"))}
    return check_round(load(*folder.glob("*.operations")), watched, load(*folder.glob("*.late")))


def verdicts(history: Path) -> dict[str, list[str]]:
    """Returns the problems of all rounds checked so far, by round."""
    return {path.parent.name: load(path) for path in sorted(history.glob(f"round-*/{VERDICT}"))}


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
    save(folder / VERDICT, problems[:PROBLEMS_KEPT])

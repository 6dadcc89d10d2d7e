"""The final checks of a run, after everything was healed and the load has ended.

The checks cover equal replicas, expired leases, locks, counted increments, and log lines that must
not appear.
"""

import json
import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

from fault_runs.checks import judging
from fault_runs.checks.growth import trends
from fault_runs.checks.locks import Holding, check_lock
from fault_runs.clients.auditor import Auditor
from fault_runs.clients.fenced_register import accesses
from fault_runs.clients.holders import GUARDED, LEASES
from fault_runs.machines import Machines
from fault_runs.monitor import Monitor, check_terms
from fault_runs.nemesis import Nemesis
from fault_runs.records import SUCCESS, read_lines, read_operations
from fault_runs.report import Report
from node_processes import eventually
from replicas import wait_for_same_hash

from metastore import Client, MetastoreError, prefix_range

LEASES_END_S = 60.0
BAD_WORDS = re.compile(r"Traceback|invariant|InvariantViolated|CORRUPT")


def final_state(machines: Machines, client: Client) -> list[str]:
    """Waits until all leases have expired, then compares the replicas. Returns the problems
    found."""
    problems = []
    start, end = prefix_range(LEASES.encode())

    def leases_ended() -> bool:
        with suppress(MetastoreError):
            return not client.range(start, end, count_only=True).count and not client.admin.leases()
        return False

    try:
        eventually("all leases have ended, and their keys", leases_ended, LEASES_END_S)
        # After this write, no earlier change is still in progress.
        wait_for_same_hash(machines, client.put("last", "").revision)
    except (AssertionError, MetastoreError) as error:
        problems.append(f"in the end: {error}")
    return problems


def guarded_count(client: Client) -> int:
    found = client.get(GUARDED)
    return int(found.value) if found is not None else 0


def check_guarded(found: int, counts: Mapping[str, int]) -> list[str]:
    """Checks that the number in the store contains each acknowledged increment exactly once.
    Increments with an unknown outcome may be missing.
    """
    done, unknown = counts.get("guarded increments", 0), counts.get("guarded unknown", 0)
    if done <= found <= done + unknown:
        return []
    return [f"the number under the lock is {found}: {done} increments done, {unknown} unknown"]


def check_locks(history: Path, counts: Mapping[str, int]) -> list[str]:
    noted = accesses(history / "register.accesses")
    done = counts.get("register increments", 0)
    written = sum(one.accepted and one.kind == "write" for one in noted)
    problems = check_lock("register", _holdings(history), noted)
    if written != done:
        problems.append(f"the register was incremented {written} times, and {done} were reported")
    return problems


def _holdings(history: Path) -> list[Holding]:
    return [
        Holding(*line) for path in sorted(history.glob("*.holdings")) for line in read_lines(path)
    ]


def check_logs(machines: Machines) -> Iterator[str]:
    for node_id in machines.node_ids:
        for number, line in enumerate(machines.log(node_id).splitlines(), 1):
            if BAD_WORDS.search(line):
                yield f"{machines.log_path(node_id)}:{number}: {line}"


def longest_unavailable(history: Path) -> float:
    """Returns the longest time in seconds between two successful writes of any clients."""
    times = sorted(
        operation.returned_s
        for path in history.glob("round-*/*.operations")
        for operation in read_operations(path)
        if operation.writes and operation.outcome == SUCCESS
    )
    return max((late - early for early, late in pairwise(times)), default=0.0)


class Summaries:
    """The summaries that the client processes wrote at their end."""

    def __init__(self, folder: Path, names: tuple[str, ...]) -> None:
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        self.operations: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.longest_s = 0.0
        for name in names:
            path = folder / f"{name}.summary.json"
            if not path.exists():
                self.problems.append(f"{name} left no summary: it did not end in order")
                continue
            self._add(json.loads(path.read_text()))

    def _add(self, summary: Mapping[str, Any]) -> None:
        self.problems += summary["problems"]
        self.counts.update(summary["counts"])
        for kind, outcome, count in summary["operations"]:
            self.operations[kind][outcome] += count
        self.longest_s = max(self.longest_s, summary["longest_request_s"])


def fill_in(
    report: Report,
    folder: Path,
    machines: Machines,
    nemesis: Nemesis,
    monitor: Monitor,
    auditor: Auditor,
    summaries: Summaries,
) -> None:
    """Copies all findings and counts into the report."""
    history = folder / "history"
    verdicts = judging.verdicts(history)
    report.rounds = len(list(history.glob("round-*")))
    report.rounds_judged = len(verdicts)
    report.faults = dict(nemesis.counts)
    report.skipped = {kind: machines.why_not[kind] for kind in nemesis.skipped}
    report.operations = summaries.operations
    report.counts = summaries.counts
    report.longest_request_s = round(summaries.longest_s, 2)
    report.longest_unavailable_s = round(longest_unavailable(history), 2)
    faults = sum(nemesis.counts.values())
    found, report.elections = check_terms(monitor, machines, faults)
    report.terms = monitor.term
    report.trends = trends(monitor.samples)
    report.problems += [*nemesis.problems, *monitor.problems, *auditor.problems, *found]
    report.problems += [*summaries.problems, *check_logs(machines)]
    report.problems += check_locks(history, summaries.counts)
    report.problems += [problem for trend in report.trends for problem in trend.problems]
    for name, problems in verdicts.items():
        report.problems += [f"{name}: {problem}" for problem in problems]
    if report.rounds_judged != report.rounds:
        report.problems.append("not every round was judged")
    write_stories(folder, nemesis)


def write_stories(folder: Path, nemesis: Nemesis) -> None:
    lines = [f"{at_s:.3f} {what}\n" for at_s, what in nemesis.story]
    (folder / "faults.txt").write_text("".join(lines))


def check_again(folder: Path) -> str:
    return shlex.join(["scripts/faults", "--check", str(folder)])

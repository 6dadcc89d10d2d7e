"""The final checks of a run, after everything was healed and the load has ended.

The checks cover equal replicas, expired leases, locks, counted increments, and log lines that must
not appear.
"""

import json
import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from integration.fault_runs import rounds
from integration.fault_runs.locks import check_locks
from integration.fault_runs.machines import Machines
from integration.fault_runs.monitor import Monitor, Trend, check_terms, trends
from integration.fault_runs.nemesis import Nemesis
from integration.fault_runs.recipe_users import GUARDED, LEASES
from integration.fault_runs.records import load
from integration.fault_runs.workers import Auditor
from integration.histories.history import Completion
from integration.support.replicas import wait_for_same_hash
from metastore import Client, MetastoreError, prefix_range
from metastore.testing.waiting import eventually

PROBLEMS_SHOWN = 10


@dataclass(kw_only=True)
class Report:
    """The results of a run. `operations` has counts by kind and outcome. Times are in seconds."""

    engine: str
    nodes: int
    seed: int
    seconds: float
    storms: int = 0
    faults: Mapping[str, int] = field(default_factory=dict)
    skipped: Mapping[str, str] = field(default_factory=dict)
    operations: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    counts: Mapping[str, int] = field(default_factory=dict)
    rounds: int = 0
    rounds_judged: int = 0
    longest_unavailable_s: float = 0.0
    longest_request_s: float = 0.0
    terms: int = 0
    elections: int = 0
    trends: Sequence[Trend] = ()
    problems: list[str] = field(default_factory=list)
    replay: str = ""
    check_again: str = ""

    def as_document(self) -> dict[str, Any]:
        document = {name: value for name, value in vars(self).items() if name != "trends"}
        document["trends"] = [asdict(trend) for trend in self.trends]
        document["passed"] = not self.problems
        return document

    def as_text(self) -> str:
        total = dict.fromkeys(("ok", "failed", "unknown"), 0)
        for outcomes in self.operations.values():
            for outcome, count in outcomes.items():
                total[outcome] = total.get(outcome, 0) + count
        lines = [
            f"{self.nodes} nodes, engine {self.engine}, {self.seconds:.0f} s, seed {self.seed}",
            "",
            f"faults      {_listed(self.faults)}",
            f"operations  {_listed(total)}; the longest took {self.longest_request_s:.1f} s",
            f"also        {_listed(self.counts)}",
            f"elections   {self.elections}, up to term {self.terms}",
            f"no write    for at most {self.longest_unavailable_s:.1f} s",
            f"rounds      {self.rounds_judged} of {self.rounds} judged",
        ]
        lines += [f"not played  {kind}: {why}" for kind, why in self.skipped.items()]
        lines += ["", *map(_trend_line, self.trends), ""]
        if not self.problems:
            return "\n".join([*lines, "passed"])
        shown = self.problems[:PROBLEMS_SHOWN]
        lines += [f"FAILED: {len(self.problems)} findings", *(f"* {one}" for one in shown)]
        return "\n".join(
            [*lines, f"play it again:  {self.replay}", f"check it again: {self.check_again}"]
        )


def _listed(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in counts.items()) or "none"


def _trend_line(trend: Trend) -> str:
    reported = [
        f"{growth.early:.0f} to {growth.late:.0f} {measure} (most {growth.most:.0f})"
        for measure, growth in trend.growths.items()
    ]
    what = "" if trend.is_judged else "; too few samples to judge"
    return f"{trend.name:<10}  {', '.join(reported)}{what}"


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
    except (AssertionError, TimeoutError, MetastoreError) as error:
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


def check_logs(machines: Machines) -> Iterator[str]:
    for node_id in machines.node_ids:
        for number, line in enumerate(machines.logs(node_id).splitlines(), 1):
            if BAD_WORDS.search(line):
                yield f"{machines.log_path(node_id)}:{number}: {line}"


def longest_unavailable(history: Path) -> float:
    """Returns the longest time in seconds between two successful writes of any clients."""
    times = sorted(
        operation.returned
        for path in history.glob("round-*/*.operations")
        for operation in load(path)
        if operation.outcome is Completion.OK and not operation.changes_nothing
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
    verdicts = rounds.verdicts(history)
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
    report.problems += check_locks(history, summaries.counts["register increments"])
    report.problems += [problem for trend in report.trends for problem in trend.problems]
    for name, problems in verdicts.items():
        report.problems += [f"{name}: {problem}" for problem in problems]
    if report.rounds_judged != report.rounds:
        report.problems.append("not every round was judged")
    lines = [f"{at_s:.3f} {what}\n" for at_s, what in nemesis.story]
    (folder / "faults.txt").write_text("".join(lines))


def check_again(folder: Path) -> str:
    return shlex.join(["scripts/faults", "--check", str(folder)])

"""The report of a run, as a document for programs and as a page for people."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from fault_runs.checks.growth import Trend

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
        total = dict.fromkeys(("success", "failure", "unknown"), 0)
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

"""Measures the resources of processes over time (memory, descriptors and so on) and finds growth.

Nodes are killed and restarted during the run, so the samples of one node come from many processes.
The comparison is between the early and the late samples of the same node or client.
"""

import statistics
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import psutil

WARM_UP_SHARE = 0.2  # share of the run
SAMPLES_MIN = 30  # for each name, in both of the compared thirds
MEMORY, DESCRIPTORS, LOG, KEYS = "MiB", "descriptors", "entries of the log", "keys"
# Allowed growth from the first to the last third. The log is measured in entries, because log files
# grow to 16 MiB before the first one is deleted.
MORE_MAX = {MEMORY: 48.0, DESCRIPTORS: 16.0, LOG: 2000.0, KEYS: 1000.0}


@dataclass(frozen=True, slots=True)
class Sample:
    """One measurement. `name` is a node or a client, independent of its current process. `needs`
    contains the value of each measure.
    """

    name: str
    at_s: float  # since the start of the run
    needs: Mapping[str, float]


def sample(name: str, pid: int, at_s: float) -> Sample | None:
    """Measures a process. Returns None if the process no longer exists."""
    try:
        process = psutil.Process(pid)
        needs = {MEMORY: process.memory_info().rss / (1 << 20), DESCRIPTORS: process.num_fds()}
    except psutil.Error:
        return None
    return Sample(name, at_s, needs) if needs[MEMORY] else None


def sample_of_status(name: str, status: Mapping[str, Any], at_s: float) -> Sample:
    """Returns the log and key counts from a node's status reply."""
    entries = status["log"]["last_index"] - status["log"]["first_index"] + 1
    return Sample(name, at_s, {LOG: entries, KEYS: status["store"]["key_count"]})


@dataclass(frozen=True, slots=True)
class Growth:
    """The medians of the first and the last third after the warm-up, and the maximum of all
    samples.
    """

    early: float
    late: float
    most: float


@dataclass(frozen=True, slots=True)
class Trend:
    """The growth of one name. `is_judged` is False if there were too few samples."""

    name: str
    is_judged: bool
    growths: dict[str, Growth] = field(default_factory=dict)

    @property
    def problems(self) -> list[str]:
        """One sentence for each measure that grew too much. Empty if none did."""
        return [
            f"{self.name} went from {growth.early:.0f} to {growth.late:.0f} {measure}"
            for measure, growth in self.growths.items()
            if self.is_judged and growth.late - growth.early > MORE_MAX[measure]
        ]


def trends(samples: Sequence[Sample]) -> list[Trend]:
    by_name: defaultdict[str, list[Sample]] = defaultdict(list)
    for one in samples:
        by_name[one.name].append(one)
    return [_trend(name, by_name[name]) for name in sorted(by_name)]


def _trend(name: str, samples: Sequence[Sample]) -> Trend:
    end_s = max(one.at_s for one in samples)
    warm_s, third_s = end_s * WARM_UP_SHARE, end_s * (1 - WARM_UP_SHARE) / 3
    growths, is_judged = {}, True
    for measure in MORE_MAX:
        needs = [(one.at_s, one.needs[measure]) for one in samples if measure in one.needs]
        if not needs:
            continue
        early = [need for at_s, need in needs if warm_s <= at_s < warm_s + third_s]
        late = [need for at_s, need in needs if at_s > end_s - third_s]
        is_judged &= min(len(early), len(late)) >= SAMPLES_MIN
        every = [need for _, need in needs]
        growths[measure] = Growth(
            early=round(statistics.median(early or every), 1),
            late=round(statistics.median(late or every), 1),
            most=round(max(every), 1),
        )
    return Trend(name, is_judged, growths)

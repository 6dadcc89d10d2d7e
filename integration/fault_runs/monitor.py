"""Continuously samples the nodes and clients: terms, leaders, memory and descriptors.

The monitor runs in its own thread. It detects a node whose term decreases, and two leaders in one
term. It cannot detect a slow leak in a node, because nodes are killed several times a minute.
"""

import re
import statistics
import threading
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import psutil

from integration.fault_runs.machines import Machines
from metastore.cli.local.status import ask_all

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


ASK_S = 0.4
PAUSE_S = 0.5
NEW_LEADER = re.compile(r"\bnew leader .*?\bleader=(\d+) .*?\bterm=(\d+)")


class Monitor(threading.Thread):
    """The monitoring thread. `client_pids` maps the names of clients to their process ids."""

    def __init__(self, machines: Machines, client_pids: Mapping[str, int]) -> None:
        super().__init__(name="monitor", daemon=True)
        self._machines = machines
        self._client_pids = client_pids
        self._stopping = threading.Event()
        self._started_at = time.monotonic()
        self._terms: dict[tuple[int, int], int] = {}  # by node and its data directory
        self._directories: Counter[int] = Counter()
        self.leaders: defaultdict[int, set[int]] = defaultdict(set)  # by term
        self.samples: list[Sample] = []
        self.problems: list[str] = []
        self.term = 0

    def stop(self) -> None:
        self._stopping.set()
        self.join()

    def replaced(self, node_id: int) -> None:
        """Records that the node has a new data directory, so its term may start again."""
        self._directories[node_id] += 1

    def run(self) -> None:
        try:
            while not self._stopping.wait(PAUSE_S):
                self._look()
        except Exception:
            self.problems.append(f"the monitor died:\n{traceback.format_exc()}")

    def _look(self) -> None:
        pids = dict(self._machines.pids)
        places = [self._machines.address(node_id, "status") for node_id in pids]
        at_s = time.monotonic() - self._started_at
        for answer in ask_all(places, "status", ASK_S):
            if "error" not in answer:
                self._take(answer, at_s)
        names = {f"node {node_id}": pid for node_id, pid in pids.items()} | dict(self._client_pids)
        found = [sample(name, pid, at_s) for name, pid in names.items()]
        self.samples += [one for one in found if one is not None]

    def _take(self, status: Mapping[str, Any], at_s: float) -> None:
        node_id, term = int(status["node_id"]), int(status["term"])
        if not term:
            return  # the node replies, but has not read its log yet
        self.samples.append(sample_of_status(f"node {node_id}", status, at_s))
        key = (node_id, self._directories[node_id])
        if term < self._terms.get(key, 0):
            self.problems.append(f"node {node_id} went from term {self._terms[key]} to {term}")
        self._terms[key] = term
        self.term = max(self.term, term)
        if status["state"] == "leader":
            self.leaders[term].add(node_id)


def check_terms(monitor: Monitor, machines: Machines, faults: int) -> tuple[list[str], int]:
    """Returns the problems and the number of won elections, from the statuses and all logs."""
    leaders = {term: set(nodes) for term, nodes in monitor.leaders.items()}
    for node_id in machines.node_ids:
        for leader, term in NEW_LEADER.findall(machines.logs(node_id)):
            leaders.setdefault(int(term), set()).add(int(leader))
    problems = [
        f"two leaders in term {term}: {sorted(nodes)}"
        for term, nodes in sorted(leaders.items())
        if len(nodes) > 1
    ]
    if monitor.term > term_bound(faults):
        problems.append(f"term {monitor.term} after {faults} faults: terms escalate")
    return problems, len(leaders)


def term_bound(faults: int) -> int:
    """Returns the highest acceptable term. Each fault may cause a few elections, some with split
    votes. More elections indicate an escalation."""
    return 20 + 6 * faults

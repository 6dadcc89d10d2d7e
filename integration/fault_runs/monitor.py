"""Continuously samples the nodes and clients: terms, leaders, memory and descriptors.

The monitor runs in its own thread. It detects a node whose term decreases, and two leaders in one
term.
"""

import re
import threading
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Any

from fault_runs.checks.growth import Sample, sample, sample_of_status
from fault_runs.machines import Machines

from metastore.cli.local.status import ask_all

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
        for leader, term in NEW_LEADER.findall(machines.log(node_id)):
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

"""Nodes and disks without one of their protections. The simulator must detect each missing
protection.

These are the faulty twins of the seeded runs (scripts/simulate). Each twin runs seeds until one
fails.
"""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from integration.simulator.machine.disk import SimulatedDisk
from integration.simulator.options import Options, draw
from integration.simulator.run import Run
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node.storage import disk as disk_module

SEEDS = 40

# The expected violations. Another one would come from another defect.
LOST_TERM_OR_VOTE = r"starts in term \d+; term \d+ was durable|in which it voted for|both lead"
LOST_ENTRY = "which was committed|committed there was"
LOST_DATA = f"{LOST_TERM_OR_VOTE}|{LOST_ENTRY}|it has lost its log"


def first_violation(
    change: Callable[[Options], Options] = lambda options: options,
    seeds: int = SEEDS,
    first: int = 1,
) -> str:
    """Returns the violation of the first seed that fails, or "" if none fails."""
    for seed in range(first, first + seeds):
        options = change(replace(draw(seed), fault_s=6.0))
        violation = Run(seed, options=options).play().violation
        if violation:
            return violation
    return ""


def harsh(options: Options) -> Options:
    """Cuts the power often, also that of all nodes at once."""
    return replace(options, size=3, kinds=("power", "power of all"), pause_s=0.6)


def restless(options: Options) -> Options:
    """Isolates leaders repeatedly while clients write."""
    kinds = ("isolated leader", "lonely node", "kill")
    return replace(options, size=3, kinds=kinds, pause_s=0.6, clients=5)


def test_the_simulator_detects_a_disk_that_ignores_syncs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # A3
    made = SimulatedDisk.__init__

    def lying(self: SimulatedDisk, rng: Any) -> None:
        made(self, rng)
        self.lie()

    monkeypatch.setattr(SimulatedDisk, "__init__", lying)
    assert re.search(LOST_DATA, first_violation(harsh))


def test_the_simulator_detects_a_node_that_does_not_sync(
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # A3
    monkeypatch.setattr(disk_module.DiskWriter, "_sync", lambda self: None)
    assert re.search(LOST_DATA, first_violation(harsh))


def test_the_simulator_detects_terms_and_votes_that_are_not_written(
    monkeypatch: pytest.MonkeyPatch,
) -> None:  # A1
    write = disk_module.DiskWriter._write

    def without_state(self: Any, job: Any) -> None:
        write(self, structs.replace(job, message=structs.replace(job.message, hard_state=None)))

    monkeypatch.setattr(disk_module.DiskWriter, "_write", without_state)
    assert re.search(LOST_TERM_OR_VOTE, first_violation(harsh))


def test_the_simulator_detects_a_log_that_fails_on_a_healthy_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delattr(WriteAheadLog, "_remove_covered")
    options = Options(fault_s=1.0, settings={"snapshot_entries": 20})
    assert "ended by itself: StorageFailed" in Run(1, options=options).play().violation


@pytest.mark.long
def test_the_simulator_detects_votes_for_candidates_with_an_outdated_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Nodes also vote for a candidate whose log ends before their own."""
    monkeypatch.setattr(
        "metastore.node.raft.log.RaftLog.is_up_to_date", lambda self, term, index: True
    )
    # Seeds 1 to 11 do not reveal this defect, and they take minutes with coverage.
    assert re.search(LOST_ENTRY, first_violation(restless, first=12))

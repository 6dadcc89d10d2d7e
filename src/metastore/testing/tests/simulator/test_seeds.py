"""Simulated runs with all faults. This is the shortest form of scripts/simulate, and CI runs more
seeds.

METASTORE_SIMULATED_SEEDS=FIRST-LAST selects other seeds. A run that fails prints the command that
repeats it.
"""

import os
from dataclasses import replace

import pytest

from metastore.node.storage.disk import DiskWriter
from metastore.testing.simulator.options import RESET, Options, draw
from metastore.testing.simulator.run import Run, Trace
from metastore.testing.simulator.seeds import Shrinking, Totals, failures, play

FIRST, LAST = (int(part) for part in os.environ.get("METASTORE_SIMULATED_SEEDS", "1-20").split("-"))
GROUP = 10  # seeds of one test; each group has its own time limit
GROUPS = [(low, min(low + GROUP - 1, LAST)) for low in range(FIRST, LAST + 1, GROUP)]


@pytest.mark.long
@pytest.mark.parametrize("group", GROUPS, ids=lambda group: f"{group[0]}-{group[1]}")
def test_simulated_runs_with_all_faults_have_no_violation(group: tuple[int, int]) -> None:
    totals = Totals()
    for seed in range(group[0], group[1] + 1):
        totals.add(play(seed))
    assert not totals.failed, "\n".join(failures(totals.failed))
    assert totals.operations["ok"] > 0


def short(seed: int) -> Options:
    return replace(draw(seed), fault_s=2.0)


def traced(seed: int) -> list[str]:
    lines: list[str] = []
    Run(seed, options=short(seed), trace=Trace(lines.append)).play()
    return lines


def test_the_same_seed_repeats_every_step_of_a_simulated_run() -> None:
    first = traced(3)
    assert len(first) > 100
    assert traced(3) == first
    assert traced(4) != first


def test_skipping_some_faults_of_a_run_does_not_change_its_other_faults() -> None:
    options = Options(kinds=("sleep", "slow disk"), pause_s=0.3, fault_s=3.0)
    whole = Run(3, options=options).play()
    skipped = [number for number, _, _ in whole.faults[::2]]
    left = Run(3, options=options, skip=skipped).play()
    assert len(left.faults) > 1
    assert left.faults == whole.faults[1::2]


def test_shrinking_a_failing_run_reduces_the_number_of_its_faults(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The nodes sync nothing, so a single power loss is enough for a violation."""
    monkeypatch.setattr(DiskWriter, "_sync", lambda self: None)
    options = replace(draw(4), size=3, kinds=("power of all", "sleep"), pause_s=0.3)
    options = replace(options, fault_s=3.0)
    whole = Run(4, options=options).play()
    assert whole.violation
    smallest, skipped = Shrinking(4).run(options)
    assert smallest.violation
    assert len(smallest.faults) < len(whole.faults)
    assert skipped
    again = Run(4, options=smallest.options, skip=skipped).play()
    assert (again.violation, again.steps) == (smallest.violation, smallest.steps)


def test_shrinking_a_run_without_a_violation_raises_an_error() -> None:
    with pytest.raises(ValueError, match="does not fail"):
        Shrinking(3).run(short(3))


@pytest.mark.parametrize("seed", range(1, 5))
def test_resets_of_connections_under_reads_by_the_lease_cause_no_violation(seed: int) -> None:
    options = Options(kinds=(RESET,), pause_s=0.6, fault_s=3.0, clients=2, watchers=0)
    outcome = Run(seed, options=options).play()
    assert outcome.faults
    assert not outcome.violation

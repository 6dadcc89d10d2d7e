"""Seeded runs can be repeated and made smaller. scripts/simulate runs many seeds."""

from dataclasses import replace

import pytest

from integration.simulator.options import RECIPES, RESET, Options, draw
from integration.simulator.run import Run, Trace
from integration.simulator.seeds import Shrinking
from metastore.node.requests.read_quorum import ReadQuorum
from metastore.node.storage.disk import DiskWriter
from metastore.transport.protocol.envelope import Quorum


def traced(seed: int) -> list[str]:
    lines: list[str] = []
    options = replace(draw(seed), size=3, fault_s=2.0, recipes=RECIPES)
    outcome = Run(seed, options=options, trace=Trace(lines.append)).play()
    assert not outcome.violation
    return [*lines, outcome.summary]


def test_the_same_seed_repeats_every_step_of_a_simulated_run() -> None:
    first = traced(3)
    assert len(first) > 100
    assert traced(3) == first


@pytest.mark.parametrize("recipe", ["lock", "lead"])
def test_a_quarter_of_the_seeds_check_mutual_exclusion_in_a_cluster(recipe: str) -> None:
    drawn = [draw(seed) for seed in range(1, 181)]
    clusters = [options for options in drawn if options.size >= 3 and options.has_correct_clocks]
    assert sum(recipe in options.recipes for options in clusters) >= len(drawn) / 4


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


@pytest.mark.parametrize("seed", range(1, 5))
def test_resets_of_connections_cause_no_violation(seed: int) -> None:
    options = Options(kinds=(RESET,), pause_s=0.6, fault_s=3.0, clients=2, watchers=0)
    outcome = Run(seed, options=options).play()
    assert outcome.faults
    assert not outcome.violation


@pytest.mark.long
def test_random_seeds_find_a_read_that_a_deposed_leader_serves_unconfirmed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ReadQuorum, "_quorum_of", lambda *_: Quorum(0, ()))
    options = Options(kinds=("isolated leader",), fault_s=6.0, clients=5, watchers=0)
    outcomes = (Run(seed, options=options).play() for seed in range(1, 50))
    assert "what clients saw is wrong" in next(one.violation for one in outcomes if one.violation)

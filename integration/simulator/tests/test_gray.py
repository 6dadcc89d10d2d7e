"""Gray seeds can be repeated, and they notice when a rule about slow parts is switched off."""

import math
from collections.abc import Callable
from dataclasses import replace

import pytest

from integration.simulator.gray.options import Gray, GrayOptions, draw_gray
from integration.simulator.run import Trace
from integration.simulator.seeds import failures, play_gray, play_with
from metastore.client.connections.driver import Driver
from metastore.health.statuses import Statuses
from metastore.node.membership.standstills import Standstills
from metastore.node.raft import elections
from metastore.node.raft.node import RaftCore

SEEDS = range(1, 501)


def one_incident(kind: Gray) -> GrayOptions:
    return replace(draw_gray(1), kinds=(kind,), incidents=1, ordinary_share=0.0)


def test_the_same_seed_repeats_every_step() -> None:
    first: list[str] = []
    second: list[str] = []
    for lines in (first, second):
        options = one_incident(Gray.LARGE_MESSAGES_LOST)
        assert not play_with(1, options, trace=Trace(lines.append)).violation
    assert len(first) > 100
    assert first == second


def test_a_failing_seed_prints_its_faults_and_how_to_replay_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    giving_way_for_the_disk(monkeypatch)
    options = one_incident(Gray.HUNG_DISK)
    failed = next(run for seed in range(1, 20) if (run := play_with(seed, options)).violation)
    (report,) = failures([failed])
    assert "progress: the write of" in report
    assert "fault 1, hung disk: on" in report
    assert report.endswith(f"scripts/simulate --gray --seed {failed.seed}")
    assert not play_with(failed.seed, options, skip=(1, 2)).violation


# Each of these functions switches off one rule.


def timer_that_stands_still(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RaftCore, "tick", lambda core, is_disk_busy=False: core.raft.tick())


def longer_election(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(elections, "VOTE_TIMEOUTS_MAX", 0)


def giving_way_for_the_disk(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Standstills, "_is_outrun", lambda _: False)


def giving_way_for_the_links(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Standstills, "_are_entries_lost", lambda *_: False)


def patience_with_a_slow_majority(patch: pytest.MonkeyPatch) -> None:
    always_zero = property(lambda _: 0.0, lambda *_: None)
    patch.setattr(Standstills, "_commit_ticks", always_zero, raising=False)


def lag_in_seconds(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Statuses, "lagging", lambda _: {})


def lease_that_stays_in_doubt(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Driver, "heard_at", -math.inf)


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "switch_off",
    [
        timer_that_stands_still,
        longer_election,
        giving_way_for_the_disk,
        giving_way_for_the_links,
        patience_with_a_slow_majority,
        lag_in_seconds,
        lease_that_stays_in_doubt,
    ],
)
def test_random_seeds_notice_a_missing_rule(
    switch_off: Callable[[pytest.MonkeyPatch], None],
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        switch_off(patch)
        failed = next((run for run in map(play_gray, SEEDS) if run.violation), None)
    assert failed is not None
    assert not play_gray(failed.seed).violation, "the seed also fails with the rule"

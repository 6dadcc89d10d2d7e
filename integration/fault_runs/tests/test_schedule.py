"""The random schedule of the faults of a run."""

from itertools import islice

import pytest
from fault_runs.partitions import cut_pairs
from fault_runs.schedule import ALONE, TARGETS, WEIGHTS, storms


def test_the_seed_determines_the_schedule_of_faults() -> None:
    first, again, other = (list(islice(storms(seed), 50)) for seed in (1, 1, 2))
    assert first == again
    assert first != other


def test_a_long_schedule_contains_every_kind_of_fault_and_every_target() -> None:
    faults = [fault for storm in islice(storms(3), 500) for fault in storm.faults]
    assert {fault.kind for fault in faults} == set(WEIGHTS)
    for kind, targets in TARGETS.items():
        assert {fault.target for fault in faults if fault.kind == kind} == set(targets)


def test_faults_that_need_healthy_other_nodes_occur_alone() -> None:
    for storm in islice(storms(4), 500):
        if any(fault.kind in ALONE for fault in storm.faults):
            assert len(storm.faults) == 1


def test_pauses_and_partitions_do_not_exceed_the_configured_maximum() -> None:
    faults = [fault for storm in islice(storms(5, 2.0), 200) for fault in storm.faults]
    assert max(fault.seconds for fault in faults if fault.kind in ("pause", "partition")) <= 2.0


@pytest.mark.parametrize("nodes", [(1, 2, 3), (1, 2, 3, 4, 5)])
@pytest.mark.parametrize("draw", [0.0, 0.4, 0.99])
def test_each_kind_of_partition_cuts_the_expected_links(
    nodes: tuple[int, ...], draw: float
) -> None:
    leader, others = nodes[1], [node for node in nodes if node != nodes[1]]
    alone = cut_pairs("leader alone", nodes, leader, draw)
    assert alone == {pair for other in others for pair in ((leader, other), (other, leader))}
    assert cut_pairs("leader mute", nodes, leader, draw) == {(leader, other) for other in others}
    (speaker,) = {near for near, _ in cut_pairs("one way", nodes, leader, draw)}
    assert speaker != leader
    bridge = cut_pairs("bridge", nodes, leader, draw)
    untouched = set(nodes) - {near for near, _ in bridge}
    assert len(untouched) == 1
    halves = cut_pairs("halves", nodes, leader, draw)
    assert len(halves) == 2 * (len(nodes) // 2) * (len(nodes) - len(nodes) // 2)

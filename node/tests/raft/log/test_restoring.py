"""Restored configurations, and joint changes against single steps."""

from random import Random

import pytest

from metastore.node.raft.changes import Changer, restore
from metastore.node.raft.configuration import Configuration
from metastore.node.raft.model import Change, ChangeType, ConfigurationState, RaftFailed
from metastore.node.tests.raft.change_group import Group, changes

# Restoring


@pytest.mark.parametrize(
    "state",
    [
        ConfigurationState(),
        ConfigurationState((1, 2, 3)),
        ConfigurationState((1, 2, 3), learners=(4, 5, 6)),
        ConfigurationState((1, 2, 3), (1, 2, 4, 6), (5,), (4,)),
        ConfigurationState((1, 2, 3), (1, 2, 4, 6), (5,), (4,), True),
    ],
)
def test_restoring_a_state_gives_that_state(state: ConfigurationState) -> None:
    configuration, progress = restore(state, 20, 256)
    assert configuration.to_state() == state
    assert tuple(progress) == configuration.all_ids()
    assert {node for node in progress if progress[node].is_learner} == set(state.learners)
    for tracked in progress.values():
        assert (tracked.match_index, tracked.next_index) == (0, 20)


def test_restoring_an_impossible_configuration_is_refused() -> None:
    with pytest.raises(RaftFailed):
        restore(ConfigurationState(learners=(1,)), 1, 256)
    with pytest.raises(RaftFailed):
        restore(ConfigurationState((1, 2), learners=(2, 3)), 1, 256)


# Joint changes are equivalent to the same ones made one by one


def test_a_joint_change_leads_to_the_same_configuration_as_single_changes() -> None:
    random = Random(11)
    kinds = list(ChangeType)
    for _ in range(300):
        # Voter 1 is never touched, so that no step can remove the last one.
        steps = [
            Change(random.choice(kinds), random.randrange(2, 6))
            for _ in range(random.randrange(1, 9))
        ]
        start = "v1 " + " ".join(f"{random.choice('vl')}{node}" for node in range(2, 5))
        singles, joint = Group(start), Group(start)
        for step in steps:
            singles.take(singles.changer.simple([step]))
        joint.take(joint.changer.enter_joint(bool(random.randrange(2)), steps))
        joint.leave()
        assert str(singles) == str(joint), (start, steps)
        assert {n: str(p) for n, p in singles.progress.items()} == {
            n: str(p) for n, p in joint.progress.items()
        }, (start, steps)


def test_new_and_restored_peers_have_the_configured_in_flight_limits() -> None:
    _, progress = Changer(Configuration(), {}, 1, 5, 10).simple(changes("v1"))
    progress[1].inflights.add(1, 10)
    assert progress[1].inflights.is_full
    _, restored = restore(ConfigurationState((1,)), 1, 1)
    restored[1].inflights.add(1, 10)
    assert restored[1].inflights.is_full

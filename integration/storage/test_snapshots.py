"""A follower whose next entry has been compacted away at the leader catches up by a snapshot."""

from collections.abc import Callable

import pytest

from integration.support.lagging_followers import all_hold_the_same, leave_behind
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses

OPTIONS = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")

pytestmark = BOTH_ENGINES


@pytest.fixture
def compacting(make_cluster: Callable[..., NodeProcesses]) -> NodeProcesses:
    """Three running nodes that take a snapshot every hundred entries and keep the last ten before
    it.
    """
    cluster = make_cluster(3, OPTIONS)
    cluster.start()
    cluster.leader()
    return cluster


def test_a_follower_behind_the_compacted_log_catches_up_through_a_snapshot(
    compacting: NodeProcesses,
) -> None:
    follower = leave_behind(compacting)
    compacting.start(follower)
    leader = compacting.leader()
    all_hold_the_same(compacting)
    assert "snapshot sent" in compacting.logs(leader, of_this_start=True)
    log = compacting.settle()[follower]["log"]
    assert log["first_index"] > 100, "the follower's log must begin after the snapshot"
    assert "snapshot received" in compacting.logs(follower, of_this_start=True)

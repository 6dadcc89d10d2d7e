"""A slow or paused follower catches up under load although the log keeps only a few entries. No
election takes place (D7).
"""

import signal
from collections.abc import Callable

import pytest

from integration.support.lagging_followers import all_hold_the_same, log_of
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.workloads.load import Written, start_writers, terms
from metastore.testing.waiting import eventually

OPTIONS = ("--snapshot-entries", "100", "--snapshot-trailing-entries", "10")
PAUSES = 2
MORE_THAN_IN_FLIGHT = 600  # entries that only a snapshot can bring to the follower

pytestmark = BOTH_ENGINES


def pause_until_left_behind(cluster: NodeProcesses, follower: int) -> None:
    reached = cluster.status(follower)["applied"]
    cluster.signal(signal.SIGSTOP, follower)
    leader = cluster.leader(among=cluster.others(follower))
    eventually(
        "the leader's log has gone on without the paused follower",
        lambda: log_of(cluster, leader).get("first_index", 0) > reached + MORE_THAN_IN_FLIGHT,
    )
    cluster.signal(signal.SIGCONT, follower)


@pytest.mark.long
@pytest.mark.parametrize("fault", [(), ("slow@sync:0",)], ids=["paused", "slow disk and paused"])
def test_a_follower_behind_a_compacted_log_catches_up_under_load_without_an_election(
    make_cluster: Callable[..., NodeProcesses], fault: tuple[str, ...]
) -> None:
    cluster = make_cluster(3, OPTIONS)
    cluster.start()
    follower = cluster.others(cluster.leader())[0]
    if fault:
        cluster.kill(follower)
        cluster.faults[follower] = fault
        cluster.start(follower)
    leader, before = cluster.leader(), terms(cluster)
    written = Written()
    with cluster.client() as client:
        writers = start_writers(client, "0")
        try:
            for _ in range(PAUSES):
                pause_until_left_behind(cluster, follower)
                cluster.settle()
        finally:
            written.stop(writers)
        written.check(client, "at the end")
    assert (cluster.leader(), terms(cluster)) == (leader, before)
    assert "snapshot sent" in cluster.logs(leader, of_this_start=True)
    all_hold_the_same(cluster)

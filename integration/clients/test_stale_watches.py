"""A watch is never silently stale: it leaves a node that no longer gets the changes of its cluster.

In all tests, the clients can reach every node. Node 1 is their first choice.
"""

import logging
from collections.abc import Callable

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Unavailable, Watch
from metastore.node.runtime.parts.replication import INFLIGHT_COUNT_MAX

MOVE_S = 6.0  # with an election timeout of one second


def texts(watch: Watch) -> list[str]:
    return [event.item.text for event in iter(lambda: watch.get(MOVE_S), None)]


@pytest.mark.parametrize(
    ("leader", "cut"),
    [
        pytest.param(5, lambda cluster: cluster.isolate(1), id="follower"),
        pytest.param(1, lambda cluster: cluster.isolate(1), id="deposed leader"),
        pytest.param(1, lambda cluster: cluster.partition([1, 2], [3, 4, 5]), id="two nodes"),
    ],
)
def test_a_watch_leaves_nodes_that_are_cut_off_and_misses_nothing(
    leader: int, cut: Callable[[SimulatedCluster], None]
) -> None:
    with SimulatedCluster(5) as cluster:
        client = cluster.client(timeout_s=30)
        client.admin.move_leader(leader)
        watch = client.watch("k")
        client.put("k", "before")
        cut(cluster)
        client.put("k", "after")
        assert texts(watch) == ["before", "after"]
        assert watch.is_current
        later = client.watch("k")
        client.put("k", "later")
        assert later.get(0.1) is not None


def test_a_watch_leaves_a_node_that_gets_heartbeats_but_cannot_reply() -> None:
    with SimulatedCluster(3) as cluster:
        client = cluster.client(timeout_s=30)
        client.admin.move_leader(3)
        watch = client.watch("k")
        cluster.cut(1, 3)
        for _ in range(INFLIGHT_COUNT_MAX):  # until the leader waits for a reply
            client.put("other", "")
        client.put("k", "after")
        assert texts(watch) == ["after"]


def test_without_a_leader_a_watch_is_not_current_and_the_log_reports_start_and_end(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING, "metastore")

    def reports() -> list[str]:
        return [line.split(":")[0] for line in caplog.messages if line.startswith("watches")]

    with SimulatedCluster(3) as cluster:
        client = cluster.client()
        watch = client.watch("k")
        cluster.run_for(30)
        assert (watch.is_current, reports()) == (True, [])
        cluster.partition([1], [2], [3])
        cluster.run_for(MOVE_S)
        assert not watch.is_current
        cluster.run_for(30)  # no thread waits for the watch
        assert reports() == ["watches and mirrors are not current"]
        with pytest.raises(Unavailable, match="has no leader"):
            client.watch("other")
        cluster.heal()
        cluster.run_for(MOVE_S)
        assert watch.is_current
        assert reports()[1:] == ["watches and mirrors are current again"]


def test_the_watch_of_a_pinned_client_waits_until_its_node_is_back() -> None:
    with SimulatedCluster(3) as cluster:
        writer, pinned = cluster.client(timeout_s=30), cluster.client(is_pinned=True)
        pinned._discovery.given = pinned._discovery.given[:1]
        watch = pinned.watch("k")
        cluster.isolate(1)
        writer.put("k", "meanwhile")
        assert (texts(watch), watch.is_current) == ([], False)
        cluster.heal()
        assert (texts(watch), watch.is_current) == (["meanwhile"], True)


def test_a_lock_is_passed_on_while_the_node_of_the_waiter_is_cut_off() -> None:
    with SimulatedCluster(3) as cluster:
        client = cluster.client()
        client.admin.move_leader(3)
        lease = client.lease(3, keep_alive=False)
        client.put(f"_locks/nightly/{lease.id:x}", "", lease=lease)  # a holder that has failed
        cluster.at(1.0, lambda: cluster.isolate(1))
        began = cluster.now
        with client.lock("nightly", timeout_s=60):
            assert cluster.now - began < 2 * MOVE_S

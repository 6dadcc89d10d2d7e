"""Tests the testing kit with real clusters: each fault has the documented effect, and mistakes
cause clear errors.
"""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import psutil
import pytest

from metastore import ALL_KEYS, Client, OutcomeUnknown, Unavailable
from metastore.testing import LocalCluster, NodeFailed
from metastore.testing.nodes import checked_settings
from metastore.testing.waiting import WAIT_S, eventually


@pytest.fixture(scope="module")
def running() -> Iterator[LocalCluster]:
    with LocalCluster(partitions=True) as cluster:
        yield cluster


@pytest.fixture
def cluster(running: LocalCluster) -> LocalCluster:
    """Three nodes with links between them, reset for each test."""
    running.reset()
    return running


@pytest.mark.extended
def test_a_started_cluster_serves_blocking_and_asyncio_clients(cluster: LocalCluster) -> None:
    assert cluster.node_ids == cluster.running == [1, 2, 3]
    assert cluster.leader() in cluster.node_ids
    cluster.client().put("who", "threads")

    async def read() -> bytes:
        async with cluster.aio_client() as client:
            found = await client.get("who")
            return found.value if found is not None else b""

    assert asyncio.run(read()) == b"threads"
    status = cluster.status(2)
    assert (status["node_id"], status["engine"], status["leader_id"]) == (
        2,
        "memory",
        cluster.leader(),
    )
    assert "node started" in cluster.logs(1)


def value_at(cluster: LocalCluster, node_id: int, key: str) -> bytes | None:
    """Returns the value that this node itself has."""
    with cluster.client(node_id, is_pinned=True) as client:
        found = client.get(key, level="local")
    return found.value if found is not None else None


@pytest.mark.extended
def test_a_killed_leader_is_replaced_and_still_has_its_data_after_a_restart(
    cluster: LocalCluster,
) -> None:
    first = cluster.leader()
    cluster.client().put("k", "v")
    cluster.kill(first)
    assert cluster.running == cluster.others(first)
    assert cluster.pid(first) == 0
    assert cluster.leader() != first
    cluster.start()
    assert cluster.running == cluster.node_ids
    cluster.settle()
    assert value_at(cluster, first, "k") == b"v"


@pytest.mark.extended
def test_a_paused_node_can_be_stopped_and_exits_without_an_error(cluster: LocalCluster) -> None:
    follower = cluster.others(cluster.leader())[0]
    cluster.pause(follower)
    assert cluster.is_paused(follower)
    with pytest.raises(TimeoutError, match=f"node {follower} did not reply"):
        cluster.status(follower, timeout_s=0.1)
    cluster.stop(follower)
    assert cluster.wait_until_gone(follower) == 0
    assert "node stopped" in cluster.logs(follower, of_this_start=True)
    cluster.restart(follower)
    assert cluster.running == cluster.node_ids
    assert "node stopped" not in cluster.logs(follower, of_this_start=True)


@pytest.mark.extended
def test_a_node_may_exit_before_stop_has_sent_its_second_signal() -> None:
    class SlowCaller(LocalCluster):
        def signal(self, number: int, *node_ids: int) -> None:
            super().signal(number, *node_ids)
            eventually("the node has exited", lambda: not self.running)

    with SlowCaller(1) as cluster:
        cluster.stop()
        assert cluster.wait_until_gone(1) == 0


@pytest.mark.extended
@pytest.mark.parametrize("end", [LocalCluster.stop, LocalCluster.kill])
def test_pause_stop_and_kill_default_to_all_running_nodes(
    cluster: LocalCluster, end: Callable[[LocalCluster], None]
) -> None:
    cluster.kill(1)
    cluster.pause()
    assert (cluster.is_paused(2), cluster.is_paused(3)) == (True, True)
    end(cluster)
    assert cluster.running == []


def test_an_isolated_leader_is_replaced_and_gets_the_new_data_when_the_links_are_restored(
    cluster: LocalCluster,
) -> None:
    first = cluster.leader()
    cluster.isolate(first, from_clients=True)
    second = cluster.leader()
    assert second != first
    client = cluster.client()
    client.put("k", "without it")
    assert value_at(cluster, second, "k") == b"without it"
    assert cluster.status(first)["store"]["key_count"] == 0, "the isolated node received the write"
    cluster.heal()
    cluster.settle()
    assert value_at(cluster, first, "k") == b"without it"


def test_a_partition_does_not_cut_links_within_one_side(cluster: LocalCluster) -> None:
    cluster.partition([1], [2, 3])
    assert cluster.leader() in (2, 3)
    cluster.heal()
    cluster.settle()


@pytest.mark.extended
def test_settle_returns_statuses_that_include_the_latest_write(cluster: LocalCluster) -> None:
    client = cluster.client()
    for _ in range(5):
        revision = client.put("k", "v").revision
        revisions = {n: status["store"]["revision"] for n, status in cluster.settle().items()}
        assert revisions == dict.fromkeys(cluster.node_ids, revision)


@pytest.mark.extended
def test_settle_names_the_node_that_stays_behind(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    behind = cluster.others(leader)[0]
    cluster.isolate(behind)
    cluster.client(leader).put("k", "v")
    with pytest.raises(TimeoutError, match=f"node {behind} has applied index"):
        cluster.settle(timeout_s=3)


def test_one_direction_of_a_link_can_be_cut(cluster: LocalCluster) -> None:
    leader = cluster.leader()
    deaf = cluster.others(leader)[0]
    term = cluster.status(leader)["term"]
    cluster.cut(leader, deaf)
    cluster.client().put("k", "v")
    cluster.wait_for("it misses its leader", lambda: cluster.status(deaf)["leader_id"] == 0)
    # The node can still request votes. The other nodes refuse, because they receive the leader's
    # messages.
    assert cluster.leader() == leader
    assert cluster.status(leader)["term"] == term
    assert value_at(cluster, deaf, "k") is None


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_write_whose_reply_is_lost_is_applied(cluster: LocalCluster, is_connected: bool) -> None:
    leader = cluster.leader()
    client = cluster.client(leader, is_pinned=True, use_sessions=False)
    if is_connected:
        client.put("k", "before")
    cluster.lose_replies(leader)
    with pytest.raises(OutcomeUnknown):
        client.put("k", "after", timeout_s=1)
    cluster.heal()
    found = cluster.client().get("k")
    assert found is not None
    assert found.value == b"after"


@pytest.mark.extended
def test_a_reset_removes_the_data_leases_and_faults_of_the_previous_test(
    cluster: LocalCluster,
) -> None:
    client = cluster.client()
    lease = client.lease(600)
    client.put("k", "v", lease=lease)
    client.put("other", "v")
    cluster.partition([1, 2], [3])
    cluster.pause(1)
    cluster.kill(2)
    cluster.reset()
    assert cluster.running == [1, 2, 3]
    for node_id in cluster.node_ids:
        assert cluster.client(node_id, is_pinned=True).get("other", level="local") is None
    with cluster.client() as after:
        assert after.range(*ALL_KEYS).items == ()
        assert after.admin.leases() == ()

    # The status shows the store as of the last tick.
    def is_alike() -> bool:
        return len({cluster.status(n)["store"]["revision"] for n in cluster.node_ids}) == 1

    eventually("the stores are at one revision", is_alike)
    cluster.isolate(2)  # the links can be cut as before


def test_invalid_calls_raise_errors_that_explain_the_mistake(cluster: LocalCluster) -> None:
    with pytest.raises(ValueError, match="no node 4"):
        cluster.kill(4)
    with pytest.raises(ValueError, match="no node 0"):
        cluster.endpoint(0)
    with pytest.raises(ValueError, match="two sides"):
        cluster.partition([1, 2], [2, 3])
    with pytest.raises(ValueError, match="node 1 to itself"):
        cluster.cut(1, 1)
    with pytest.raises(ValueError, match=r"cannot add a node.*partitions=True"):
        cluster.add_node()
    with pytest.raises(ValueError, match="etcd=True"):
        _ = cluster.etcd_endpoints
    cluster.kill(1)
    for method in (cluster.kill, cluster.pause, cluster.status):
        with pytest.raises(RuntimeError, match=r"node 1 is not running: it was killed by signal 9"):
            method(1)
    with pytest.raises(RuntimeError, match="is already running"):
        cluster.launch(2)
    with pytest.raises(
        TimeoutError, match=r"waiting for: nothing(.*\n)+node 3 is running as process"
    ):
        cluster.wait_for("nothing", lambda: False, 0.0)


@pytest.mark.parametrize(
    "options",
    [
        {"nodes": 0},
        {"nodes": 10},
        {"nodes": True},
        {"engine": "disk"},
        {"settings": {"node_id": 7}},
        {"settings": {"node-id": 7}},
    ],
)
def test_invalid_cluster_options_are_refused_before_a_node_starts(
    options: dict[str, object],
) -> None:
    with pytest.raises(ValueError, match=r"nodes|engine|node_id"):
        LocalCluster(**options)  # type: ignore[arg-type]


@pytest.mark.extended
def test_a_failed_start_raises_an_error_with_the_log_of_the_node() -> None:
    cluster = LocalCluster(1, settings={"quota_bytes": "much"})
    with pytest.raises(NodeFailed, match=r"exited with code 2(.*\n)+.*quota_bytes = 'much'"):
        cluster.__enter__()
    assert not cluster.folder.exists()
    with pytest.raises(RuntimeError, match="closed"):
        cluster.start()


class Harness(LocalCluster):
    """Overrides what a harness for long runs needs."""

    def data_dir(self, node_id: int) -> Path:
        return self.folder / "elsewhere" / str(node_id)

    def environment(self, node_id: int) -> Mapping[str, str]:
        return {**super().environment(node_id), "MARK": f"node {node_id}"}

    def options(self, node_id: int) -> Sequence[str]:
        return ["--quota-bytes", str(1_000_000 + node_id)]

    def around(self, node_id: int) -> Sequence[str]:
        return ["env", "WRAPPED=yes"]


@pytest.mark.extended
def test_a_cluster_can_continue_in_a_kept_folder_and_a_subclass_can_change_its_nodes(
    tmp_path: Path,
) -> None:
    with Harness(1, folder=tmp_path / "kept") as first:
        first.client().put("k", "v")
        environment = psutil.Process(first.pid(1)).environ()
        assert (environment["MARK"], environment["WRAPPED"]) == ("node 1", "yes")
        assert not any(name.startswith("METASTORE_") for name in environment)
        assert first.status(1)["store"]["quota_bytes"] == 1_000_001
    assert (tmp_path / "kept" / "elsewhere" / "1").is_dir()
    with Harness(1, folder=tmp_path / "kept") as second:
        found = second.client().get("k")
    assert found is not None
    assert found.value == b"v"


def grow_and_shrink() -> None:
    with LocalCluster(1) as cluster:
        assert cluster.add_node() == 2
        assert cluster.add_node("learner", settings={"name": "third"}) == 3
        assert cluster.has_role(3, "learner")
        cluster.remove_node(2)
        assert cluster.node_ids == [1, 3]
        assert cluster.add_node() == 4
        raise ZeroDivisionError


@pytest.mark.extended
def test_nodes_can_be_added_and_removed_and_an_error_contains_the_state_of_the_nodes() -> None:
    with pytest.raises(ZeroDivisionError) as failed:
        grow_and_shrink()
    (note,) = failed.value.__notes__
    assert [line for line in note.splitlines() if line.startswith("node 3 is running as process")]


PROGRAM = """
import os, sys
from metastore.testing import LocalCluster
with LocalCluster(2) as cluster:
    cluster.pause(2)
    print(cluster.folder, cluster.pid(1), cluster.pid(2), flush=True)
    sys.stdin.read()
"""


@pytest.mark.extended
def test_nodes_do_not_outlive_a_test_process_that_is_killed() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        assert program.stdout is not None
        folder, *pids = program.stdout.readline().split()
        os.kill(program.pid, signal.SIGKILL)

    def is_gone() -> bool:
        return not Path(folder).exists() and not any(psutil.pid_exists(int(pid)) for pid in pids)

    eventually("the nodes and their folder are gone", is_gone)


@pytest.mark.extended
def test_a_cluster_with_a_secret_serves_only_its_own_clients() -> None:
    with LocalCluster(1, secret=True) as cluster:
        cluster.client().put("key", "value")
        stranger = Client(cluster.endpoints)
        with stranger, pytest.raises(Unavailable, match="URL with a token"):
            stranger.get("key", timeout_s=1)
        cluster.reset()
        assert cluster.client().get("key") is None


def test_the_files_in_settings_do_not_depend_on_a_later_working_directory() -> None:
    settings = checked_settings({"etcd_cert_file": "cert.pem", "sync": "never"})
    assert settings == {"etcd_cert_file": Path.cwd() / "cert.pem", "sync": "never"}


@pytest.mark.extended
def test_a_node_with_a_gateway_starts_without_a_quorum() -> None:
    with LocalCluster(3, etcd=True) as cluster:
        cluster.kill(1, 2, 3)
        cluster.start(1)
        assert not cluster.serves_etcd(1)
        cluster.start(2)
        assert cluster.serves_etcd(2)


def kill_and_start(cluster, node_id):
    cluster.kill(node_id)
    cluster.launch(node_id)
    cluster.wait_until_started(node_id, timeout_s=WAIT_S)


@pytest.mark.extended
def test_a_node_with_a_gateway_starts_while_the_others_are_paused() -> None:
    with LocalCluster(3, etcd=True) as cluster:
        cluster.pause(2, 3)
        kill_and_start(cluster, 1)
        assert not cluster.serves_etcd(1)
        cluster.resume(2)
        kill_and_start(cluster, 1)
        assert cluster.serves_etcd(1)


@pytest.mark.extended
def test_a_node_with_a_gateway_starts_on_each_side_of_a_partition() -> None:
    with LocalCluster(3, etcd=True, partitions=True) as cluster:
        cluster.isolate(1)
        kill_and_start(cluster, 1)
        assert not cluster.serves_etcd(1)
        kill_and_start(cluster, 2)
        assert cluster.serves_etcd(2)


@pytest.mark.extended
def test_a_node_with_a_gateway_starts_if_it_cannot_hear_the_leader() -> None:
    # A busy machine must not move the leadership to a node that the follower hears.
    steady = {"election_timeout_ms": 2000}
    with LocalCluster(3, etcd=True, partitions=True, settings=steady) as cluster:
        leader = cluster.leader()
        follower = cluster.others(leader)[0]
        cluster.cut(leader, follower)
        kill_and_start(cluster, follower)
        assert not cluster.serves_etcd(follower)


@pytest.mark.extended
def test_a_learner_with_a_gateway_starts_without_the_voter() -> None:
    with LocalCluster(1, etcd=True) as cluster:
        learners = [cluster.add_node("learner") for _ in range(2)]
        cluster.kill(1)
        kill_and_start(cluster, learners[0])
        assert not cluster.serves_etcd(learners[0])


@pytest.mark.extended
def test_a_node_with_a_gateway_starts_with_a_full_store() -> None:
    with LocalCluster(1, etcd=True, settings={"quota_bytes": 100_000}) as cluster:
        cluster.client().put("large", bytes(200_000))
        cluster.wait_for("the store is full", lambda: not cluster.serves_etcd(1))
        kill_and_start(cluster, 1)
        assert cluster.client().get("large").value == bytes(200_000)


@pytest.mark.extended
def test_a_start_with_a_gateway_counts_a_promoted_learner_as_a_voter() -> None:
    with LocalCluster(1, etcd=True) as cluster:
        promoted = cluster.add_node("learner")
        cluster.client().admin.member_promote(promoted)
        cluster.wait_for("the promotion", lambda: cluster.has_role(promoted, "voter"))
        cluster.settle()
        cluster.kill(promoted)
        kill_and_start(cluster, 1)
        assert not cluster.serves_etcd(1)


@pytest.mark.extended
def test_a_start_with_a_gateway_waits_for_an_election_that_another_node_can_win() -> None:
    # The election must take longer than the start of a gateway.
    slow = {"election_timeout_ms": 4000}
    with LocalCluster(5, etcd=True, partitions=True, settings=slow) as cluster:
        cluster.settle()
        cluster.kill()
        cluster.partition([2], [3], [4], [5])
        cluster.start(1)
        cluster.start(2, 3)
        assert cluster.serves_etcd(2)


@pytest.mark.extended
def test_a_start_with_a_gateway_counts_the_voters_that_its_node_has_missed() -> None:
    # The election must take longer than the start of a gateway.
    with LocalCluster(3, etcd=True, settings={"election_timeout_ms": 4000}) as cluster:
        cluster.stop(3)
        for old in (1, 2):
            cluster.add_node()
            cluster.remove_node(old)
        cluster.settle()
        cluster.kill()
        cluster.launch(4, 5, 3)
        cluster.wait_until_started(3)
        assert cluster.serves_etcd(3)

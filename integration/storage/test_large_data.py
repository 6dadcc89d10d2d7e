"""Stores that are larger than memory, restarts with many keys, and an empty node that joins a busy
cluster.

The default sizes are small enough for every run. For the long tests, set METASTORE_LARGE_BYTES
(5000000000: five gigabytes with a memory limit of one) and METASTORE_LARGE_KEYS (1000000) in the
environment. Add `-s` to see the printed figures. No test asserts a duration, because scripts/bench
measures speed.

RLIMIT_DATA limits the memory (see memory_limit.py), which needs no special rights and no control
group. RocksDB reads blocks through its own cache and the system's cache. The system can reclaim
only the memory of files. Therefore the limit applies to private memory, and the tests also check
the resident size.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from integration.support.hardware import memory_limit
from integration.support.node_processes import NodeProcesses, ask_status
from integration.support.replicas import wait_for_same_hash
from integration.support.workloads.filling import fill, some_are_right
from integration.support.workloads.load import Written, start_writers
from metastore.testing.waiting import eventually

MIB = 1 << 20
IS_LONG = "METASTORE_LARGE_BYTES" in os.environ or "METASTORE_LARGE_KEYS" in os.environ
LARGE_BYTES = int(os.environ.get("METASTORE_LARGE_BYTES", 300_000_000))
LARGE_KEYS = int(os.environ.get("METASTORE_LARGE_KEYS", 0))
VALUE_BYTES = 16 << 10
SMALL_VALUE_BYTES = 128
WRITERS = 4
LONG_S = 3600.0
ENGINES = ("memory", "rocksdb")

pytestmark = pytest.mark.timeout(LONG_S if IS_LONG else 400)


class LimitedNodes(NodeProcesses):
    """Nodes that can use at most `limit_bytes` of private memory."""

    limit_bytes = 0

    def program(self, node_id: int) -> list[str]:
        limiter = [sys.executable, memory_limit.__file__]
        return [*limiter, str(self.limit_bytes), *super().program(node_id)]


def peak_bytes(pid: int) -> int:
    """Returns the largest resident size that the process has had."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def detail(cluster: NodeProcesses, node_id: int, *path: str) -> Any:
    answer: Any = ask_status(cluster.address(node_id, "status"), "status")
    for name in path:
        answer = answer.get(name, {}) if isinstance(answer, dict) else {}
    return answer


def print_figures(text: str) -> None:
    """Prints a text, which is visible in long runs and with `-s`."""
    sys.stdout.write(f"\n{text}\n")
    sys.stdout.flush()


class Stopwatch:
    """Prints the duration of each step."""

    def __init__(self) -> None:
        self._since = time.monotonic()

    def lap(self, what: str, count: int = 0) -> None:
        now = time.monotonic()
        seconds, self._since = now - self._since, now
        rate = f", {count / seconds:,.0f}/s" if count else ""
        print_figures(f"{what}: {seconds:.2f} s{rate}")


@pytest.mark.long
@pytest.mark.linux  # RLIMIT_DATA, and the peak memory of another process
def test_a_rocksdb_node_serves_more_data_than_its_memory_holds(tmp_path: Path) -> None:
    folder = tmp_path / "limited"
    folder.mkdir()
    options = ["--engine", "rocksdb", "--quota-bytes", "0"]
    if not IS_LONG:  # the default settings need a limit of one gigabyte
        options += ["--snapshot-bytes", str(16 * MIB), "--rocksdb-write-buffer-bytes", str(4 * MIB)]
        options += ["--rocksdb-cache-bytes", str(8 * MIB)]
    cluster = LimitedNodes(folder, 1, options)
    cluster.limit_bytes = (1 << 30) if IS_LONG else LARGE_BYTES // 2
    watch, count = Stopwatch(), LARGE_BYTES // VALUE_BYTES
    try:
        cluster.start()
        cluster.leader()
        with cluster.client() as client:
            watch.lap("start")
            fill(client, count, VALUE_BYTES)
            watch.lap("puts", count)
            some_are_right(client, count, VALUE_BYTES, 2000)
            watch.lap("reads at random keys", 2000)
        peak = peak_bytes(cluster.pids[1])
        cluster.kill(1)
        watch.lap("kill")
        cluster.start()
        cluster.leader()
        watch.lap("restart until there is a leader")
        with cluster.client() as client:
            some_are_right(client, count, VALUE_BYTES)
            client.put("after", "the restart")
        peak = max(peak, peak_bytes(cluster.pids[1]))
        watch.lap("first reads and a write")
        print_figures(f"largest resident size: {peak / MIB:.0f} MiB")
        assert peak < cluster.limit_bytes
        assert detail(cluster, 1, "store", "size_bytes") > cluster.limit_bytes
    finally:
        cluster.stop()


@pytest.mark.long
@pytest.mark.parametrize("engine", ENGINES)
def test_a_store_with_many_keys_restarts_with_all_of_them(
    make_cluster: Callable[..., NodeProcesses], engine: str
) -> None:
    count = LARGE_KEYS or 100_000
    cluster = make_cluster(1, ("--engine", engine, "--quota-bytes", "0"))
    cluster.start()
    cluster.leader()
    watch = Stopwatch()
    with cluster.client() as client:
        fill(client, count, SMALL_VALUE_BYTES)
        watch.lap(f"{engine}: puts", count)
        cluster.kill(1)
        watch.lap(f"{engine}: kill")
        cluster.start()
        cluster.leader()
        watch.lap(f"{engine}: restart until there is a leader")
        eventually(
            "all keys are there again (this is published once a tick)",
            lambda: detail(cluster, 1, "store", "key_count") == count,
        )
        some_are_right(client, count, SMALL_VALUE_BYTES)
        fill(client, 100, SMALL_VALUE_BYTES, start=count)


def lag_ms(cluster: NodeProcesses, node_ids: Sequence[int]) -> list[int]:
    """Returns the longest delay of each node's loop since its start."""
    return [detail(cluster, node_id, "counters", "loop.lag_ms_max") for node_id in node_ids]


@pytest.mark.long
@pytest.mark.parametrize("engine", ENGINES)
def test_an_empty_node_joins_under_write_load_and_catches_up(
    make_cluster: Callable[..., NodeProcesses], engine: str
) -> None:
    count = LARGE_KEYS or 20_000
    options = ["--engine", engine, "--quota-bytes", "0"]
    if not IS_LONG:
        options += ["--snapshot-entries", "100", "--snapshot-trailing-entries", "10"]
    options += ["--snapshot-bytes", str(64 * MIB if IS_LONG else MIB // 4)]
    cluster = make_cluster(2, tuple(options))
    cluster.start()
    leader = cluster.leader()
    with cluster.client() as client:
        fill(client, count, SMALL_VALUE_BYTES)
    eventually(
        "the log no longer reaches back to its beginning",
        lambda: detail(cluster, leader, "log", "first_index") > 2,
    )
    term = cluster.status(leader)["term"]
    print_figures(f"{engine}: lag before: {lag_ms(cluster, [1, 2])} ms")
    watch, written = Stopwatch(), Written()
    with cluster.client() as client:
        writers = start_writers(client, "load", count=WRITERS, timeout_s=20)
        try:
            cluster.join(3)
            cluster.settle(LONG_S)
            watch.lap(f"{engine}: an empty node has caught up with {count} keys, under load")
        finally:
            written.stop(writers)
    print_figures(f"{engine}: lag {lag_ms(cluster, [1, 2, 3])} ms")
    assert all(writer.acknowledged and not writer.failures for writer in writers)
    assert (cluster.leader(), cluster.status(leader)["term"]) == (leader, term)
    assert "snapshot received" in cluster.logs(3, of_this_start=True)
    all_hold_the_same(cluster)


@pytest.mark.long
@pytest.mark.parametrize("engine", ENGINES)
def test_a_large_delete_is_one_revision_even_if_a_node_is_killed_during_it(
    make_cluster: Callable[..., NodeProcesses], engine: str
) -> None:
    count = LARGE_KEYS or 60_000
    cluster = make_cluster(3, ("--engine", engine))
    cluster.start(1, 2, 3)
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    with cluster.client(timeout_s=LONG_S) as client, ThreadPoolExecutor() as pool:
        fill(client, count, 8)
        with client.watch("large/", prefix=True) as watch:
            before = client.put("before", "").revision
            commit = cluster.status(leader)["commit"]
            deleting = pool.submit(client.delete, "large/", prefix=True)
            eventually("the delete has begun", lambda: cluster.status(follower)["commit"] > commit)
            cluster.kill(follower)
            cluster.start(follower)
            assert (deleting.result().deleted, deleting.result().revision) == (count, before + 1)
            deletion = next(watch.revisions())
    assert (deletion.revision, len(deletion.events)) == (before + 1, count)
    all_hold_the_same(cluster)


def all_hold_the_same(cluster: NodeProcesses) -> None:
    """Checks that all nodes have the same data at one revision. Each node computes its own hash."""
    with cluster.client(timeout_s=60.0) as client:
        revision = client.put("last", "one").revision
    stores = [status["store"] for status in cluster.settle().values()]
    assert [store["revision"] for store in stores] == [revision] * len(cluster.node_ids)
    wait_for_same_hash(cluster, revision, LONG_S)

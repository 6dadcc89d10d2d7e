"""Acknowledged writes are on disk when the log cannot grow (A11), and the status socket answers
under load. test_power_loss.py tests power failures.
"""

import resource
import threading
from collections.abc import Callable

import pytest
from hardware.lost_power import log_files
from node_processes import BOTH_ENGINES, NodeProcesses, eventually

from metastore import Client
from metastore.client.errors import MetastoreError
from metastore.node.exit_codes import ExitCode

LOG_BYTES_MORE = 64 << 10  # the log can still grow by this size

pytestmark = BOTH_ENGINES


@pytest.fixture
def alone(make_cluster: Callable[..., NodeProcesses]) -> NodeProcesses:
    """A single running node. A write is committed as soon as this node has synced it."""
    cluster = make_cluster(1)
    cluster.start()
    cluster.leader()
    return cluster


def all_are_there(cluster: NodeProcesses, acknowledged: dict[str, str]) -> None:
    with cluster.client() as client:
        stored = {kv.key.decode(): kv.value.decode() for kv in client.scan("k", "l")}
    assert {key: stored.get(key) for key in acknowledged} == acknowledged


def limit_file_size(pid: int, size_bytes: int) -> None:
    """Limits the size of the files that the process can write. Larger writes fail with EFBIG,
    because Python ignores the signal.
    """
    _, hard = resource.prlimit(pid, resource.RLIMIT_FSIZE)
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (size_bytes, hard))


def write_until_refused(client: Client, acknowledged: dict[str, str]) -> None:
    for count in range(1_000_000):
        key = f"k/{count}"
        try:
            client.put(key, "x" * 1000, timeout_s=2)
        except MetastoreError:
            return
        acknowledged[key] = "x" * 1000


@pytest.mark.linux  # prlimit
def test_a_node_that_cannot_write_its_log_stops_without_losing_acknowledged_writes(
    alone: NodeProcesses,
) -> None:
    log = log_files(alone.data_dir(1), alone.engine)[-1]
    limit_file_size(alone.pids[1], log.stat().st_size + LOG_BYTES_MORE)
    acknowledged: dict[str, str] = {}
    with alone.client() as client:
        write_until_refused(client, acknowledged)
    assert alone.wait_gone(1) == ExitCode.STORAGE
    assert acknowledged, "the limit came before the first write"
    lines = alone.log(1).strip().splitlines()
    assert lines[-1].startswith("metastore node stopped, exit code 3 (storage)")
    assert "File too large" in lines[-1]
    assert "Traceback" not in alone.log(1)
    alone.start()
    alone.leader()
    all_are_there(alone, acknowledged)
    with alone.client() as client:
        client.put("k/after", "repaired")


def test_the_status_socket_answers_under_write_load(
    alone: NodeProcesses,
) -> None:
    stopping = threading.Event()
    with alone.client() as client:

        def load() -> None:
            while not stopping.is_set():
                client.put("k/load", "x" * 1000)

        writers = [threading.Thread(target=load) for _ in range(8)]
        for writer in writers:
            writer.start()
        try:
            before = alone.status(1)["applied"]
            for _ in range(50):
                answer = eventually("status answers", lambda: alone.status(1))
                assert answer["state"] == "leader"
            eventually("the load goes on", lambda: alone.status(1).get("applied", 0) > before)
        finally:
            stopping.set()
            for writer in writers:
                writer.join()

"""A write or sync fails once (A9), or the log cannot grow (A11). The node must stop without
acknowledging the affected writes, and must be able to start again.
"""

import resource
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile

import pytest

from integration.support.hardware.lost_power import faults_that_note_syncs, log_files, lose_power
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from metastore.client.errors import MetastoreError
from metastore.node.exit_codes import NodeExitCode

WRITES_MAX = 100_000

pytestmark = BOTH_ENGINES


def write_until_stopped(alone: NodeProcesses, reason: str) -> list[str]:
    """Writes until the node has stopped for this reason. Returns the acknowledged keys."""
    acknowledged = []
    with alone.client(timeout_s=0.3) as client:
        for number in takewhile(lambda _: not alone.has_ended(1), range(WRITES_MAX)):
            with suppress(MetastoreError):
                client.put(f"k/{number}", "x" * 1000)
                acknowledged.append(f"k/{number}")
    assert alone.wait_until_gone(1) == NodeExitCode.STORAGE
    assert acknowledged
    last = alone.logs(1, of_this_start=True).strip().splitlines()[-1]
    assert last.startswith("metastore node stopped, exit code 3 (storage)")
    assert reason in last
    assert "Traceback" not in alone.logs(1, of_this_start=True)
    return acknowledged


def start_alone(make_cluster: Callable[..., NodeProcesses], *faults: str) -> NodeProcesses:
    alone = make_cluster(1)
    alone.faults[1] = [*faults_that_note_syncs(alone.data_dir(1)), *faults]
    alone.start()
    alone.leader()
    return alone


def missing_after_power_loss(alone: NodeProcesses, acknowledged: list[str]) -> set[str]:
    """Discards the unsynced data and restarts the node. Returns the acknowledged keys that are
    missing.
    """
    lose_power(alone.data_dir(1), alone.engine)
    alone.faults.clear()
    alone.start()
    alone.leader()
    with alone.client() as client:
        stored = {kv.key.decode() for kv in client.scan("k", "l")}
        client.put("k/after", "repaired")
    return set(acknowledged) - stored


@pytest.mark.parametrize("operation", ["sync", "write"])
def test_a_disk_that_fails_once_stops_the_node_before_any_further_reply(
    make_cluster: Callable[..., NodeProcesses], operation: str
) -> None:
    alone = start_alone(make_cluster, f"eio@{operation}:20")
    acknowledged = write_until_stopped(alone, "Input/output error")
    assert len(acknowledged) < 20
    assert not missing_after_power_loss(alone, acknowledged)


@pytest.mark.linux  # prlimit
def test_a_node_that_cannot_write_its_log_stops_without_losing_acknowledged_writes(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    alone = start_alone(make_cluster)
    size_bytes = log_files(alone.data_dir(1), alone.engine)[-1].stat().st_size + (64 << 10)
    # Larger writes fail with EFBIG, because Python ignores the signal.
    resource.prlimit(alone.pids[1], resource.RLIMIT_FSIZE, (size_bytes, size_bytes))
    assert not missing_after_power_loss(alone, write_until_stopped(alone, "File too large"))

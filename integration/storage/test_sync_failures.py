"""A sync fails once, and the next sync would succeed (A9). The node must stop without acknowledging
the affected writes. It must be able to start again.
"""

from collections.abc import Callable

import pytest
from hardware.lost_power import faults_that_note_syncs, lose_power
from node_processes import BOTH_ENGINES, NodeProcesses

from metastore import Client
from metastore.client.errors import MetastoreError
from metastore.node.exit_codes import ExitCode

WRITES_MAX = 200

pytestmark = BOTH_ENGINES


def write_until_refused(client: Client) -> list[str]:
    acknowledged: list[str] = []
    for number in range(WRITES_MAX):
        try:
            client.put(f"k/{number}", "value", timeout_s=2)
        except MetastoreError:
            break
        acknowledged.append(f"k/{number}")
    return acknowledged


def start_alone(make_cluster: Callable[..., NodeProcesses], fault: str) -> NodeProcesses:
    alone = make_cluster(1)
    alone.faults[1] = [*faults_that_note_syncs(alone.data_dir(1)), fault]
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
    with alone.client() as client:
        acknowledged = write_until_refused(client)
    assert alone.wait_gone(1) == ExitCode.STORAGE
    assert 0 < len(acknowledged) < 20
    last = alone.log(1).strip().splitlines()[-1]
    assert last.startswith("metastore node stopped, exit code 3 (storage)")
    assert "Input/output error" in last
    assert "Traceback" not in alone.log(1)
    assert not missing_after_power_loss(alone, acknowledged)


@pytest.mark.long
def test_a_disk_that_ignores_syncs_loses_acknowledged_writes_in_a_power_loss(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    alone = start_alone(make_cluster, "lie@sync:20")
    with alone.client() as client:
        acknowledged = write_until_refused(client)
    alone.kill(1)
    assert len(acknowledged) == WRITES_MAX
    assert missing_after_power_loss(alone, acknowledged)

"""A power failure discards all unsynced data. Acknowledged writes must survive (A3, A6, A15).

The same tests without syncs must detect lost writes. Otherwise the tests would prove nothing.
"""

from collections.abc import Callable, Sequence

import pytest

from integration.support.hardware.lost_power import faults_that_note_syncs, lose_power
from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.workloads.load import Writer, Written, start_writers
from metastore.testing.waiting import eventually

WRITES_AT_LEAST = 100
CHUNKS, WRITES_A_CHUNK = 5, 200

pytestmark = BOTH_ENGINES


@pytest.fixture
def start_on_losing_disks(
    make_cluster: Callable[..., NodeProcesses],
) -> Callable[..., NodeProcesses]:
    def start(count: int, *options: str) -> NodeProcesses:
        cluster = make_cluster(count, options)
        for node_id in cluster.node_ids:
            cluster.faults[node_id] = faults_that_note_syncs(cluster.data_dir(node_id))
        cluster.start()
        cluster.leader()
        return cluster

    return start


def power_loss(cluster: NodeProcesses, writers: Sequence[Writer] = ()) -> int:
    """Cuts the power of all nodes at once. Returns the number of lost bytes. The writers are
    stopped first, because they would soon overwrite the lost keys.
    """
    cluster.kill(*cluster.node_ids)
    for writer in writers:
        writer.stopping.set()
    lost = [lose_power(cluster.data_dir(n), cluster.engine) for n in cluster.node_ids]
    cluster.start()
    cluster.leader()
    return sum(lost)


def write_and_lose_power(cluster: NodeProcesses, number: int, written: Written) -> int:
    with cluster.client() as client:
        writers = start_writers(client, str(number))
        try:
            eventually("enough is written", lambda: sum(map(_count, writers)) > WRITES_AT_LEAST)
            return power_loss(cluster, writers)
        finally:
            written.stop(writers)


def _count(writer: Writer) -> int:
    return writer.number


@pytest.mark.long
def test_a_cluster_keeps_all_acknowledged_writes_when_all_nodes_lose_power(
    start_on_losing_disks: Callable[..., NodeProcesses],
) -> None:
    cluster = start_on_losing_disks(3, "--snapshot-entries", "150")
    written = Written()
    for number in range(2):
        write_and_lose_power(cluster, number, written)
        with cluster.client() as client:
            written.check(client, f"round {number}")


def write_one_by_one(cluster: NodeProcesses, name: str) -> dict[str, str]:
    """Writes keys and cuts the power directly after the last reply. Returns the acknowledged
    writes.
    """
    acknowledged = {}
    with cluster.client() as client:
        for count in range(WRITES_A_CHUNK):
            client.put(f"k/{name}/{count}", str(count))
            acknowledged[f"k/{name}/{count}"] = str(count)
        power_loss(cluster)
    return acknowledged


def missing(cluster: NodeProcesses, acknowledged: dict[str, str]) -> set[str]:
    with cluster.client() as client:
        stored = {kv.key.decode(): kv.value.decode() for kv in client.scan("k", "l")}
    return {key for key, value in acknowledged.items() if stored.get(key) != value}


@pytest.mark.long
def test_a_single_node_that_loses_power_directly_after_a_reply_keeps_all_writes(
    start_on_losing_disks: Callable[..., NodeProcesses],
) -> None:
    """A6: with a single voter, no other node has the write (etcd#14370)."""
    alone = start_on_losing_disks(1)
    acknowledged: dict[str, str] = {}
    for number in range(CHUNKS):
        acknowledged |= write_one_by_one(alone, str(number))
        assert not missing(alone, acknowledged)
    assert len(acknowledged) == CHUNKS * WRITES_A_CHUNK


def test_a_single_node_without_syncs_loses_acknowledged_writes_in_a_power_loss(
    start_on_losing_disks: Callable[..., NodeProcesses],
) -> None:
    alone = start_on_losing_disks(1, "--sync", "never")
    assert missing(alone, write_one_by_one(alone, "never synced"))

"""Writes of accepted work in a full store."""

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import RequestRefused, ops
from metastore.client.requests.admission import admitted_as
from metastore.transport.protocol.operations import Flag


@pytest.mark.parametrize("is_applied", [True, False])
def test_a_write_with_a_lost_reply_learns_its_outcome_at_the_ceiling(is_applied: bool) -> None:
    """After OutcomeUnknown, a waiting task would send its follow-up task twice."""
    with SimulatedCluster(delay_s=(0.01, 0.01), settings={"quota_bytes": 10_000}) as cluster:
        client = cluster.client(timeout_s=60)
        client.put("backlog", bytes(15_000 if is_applied else 25_000))
        cluster.run_for(1)
        send = admitted_as(Flag.ACCEPTED_WORK, ops.enqueue("tasks", bytes(10_000)))
        # The followers have the entry after 0.02 s, and the leader would reply after 0.03 s.
        cluster.at(0.025 if is_applied else 0.005, lambda: cluster.kill(cluster.leader()))
        if is_applied:
            client.txn([], [send])
        with pytest.raises(RequestRefused):
            client.txn([], [send])
        assert client.queue("tasks").count() == is_applied

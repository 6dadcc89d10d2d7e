"""A loss is logged once as an error, and routine events stay below the level of a warning."""

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import LeaseLost


@pytest.mark.parametrize("finder", ["renewer", "release"])
def test_a_lost_lock_is_logged_once_with_its_reason(
    simulated: SimulatedCluster, caplog: pytest.LogCaptureFixture, finder: str
) -> None:
    client = simulated.client()
    with pytest.raises(LeaseLost), client.lock("invoice"):  # noqa: PT012
        client.delete("_locks/invoice/", prefix=True)
        simulated.run_for(20 if finder == "renewer" else 0)
        assert len(caplog.records) == (finder == "renewer")
    simulated.run_for(20)
    (record,) = caplog.records
    assert (record.levelname, record.message) == (
        "ERROR",
        "this process has lost the lock 'invoice'",
    )
    assert "was deleted" in str(record.exc_info[1])


def test_a_failover_and_an_orderly_close_log_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    with SimulatedCluster(3) as cluster:
        client = cluster.client()
        client.lock("invoice").acquire()
        client.election("chief").campaign()
        with client.registry("workers").register("a"), client.mirror("config/"):
            cluster.kill(cluster.leader())
            cluster.run_for(30)
            client.put("config/a", "1")
        client.close()
    assert [one.message for one in caplog.records if one.name.startswith("metastore.client")] == []

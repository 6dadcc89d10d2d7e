"""Leases: when the client trusts them, how one thread keeps them, and how they end."""

import threading
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, LeaseLost, Unavailable
from metastore.client.leases.lease_state import LeaseState
from metastore.client.tests.failing_requests import fail_next, keys_of
from metastore.client.tests.fake_cluster import use_real_state


def test_a_lease_that_was_not_confirmed_in_time_is_lost_for_good() -> None:
    times = [0.0]
    lease = LeaseState(7, 10, lambda: times[-1])
    lease.confirm(10, 0.0, 1)
    times.append(9.9)
    assert lease.lost_reason == ""
    times.append(10.0)
    lease.confirm(10, 9.0, 1)  # the reply to a keep-alive comes too late
    assert lease.lost_reason == "it was not renewed for 10 s"


def test_an_expired_lease_reports_the_expiry_instead_of_a_later_reason() -> None:
    lease = LeaseState(7, 10, lambda: 10.0)
    lease.confirm(10, 0.0, 1)
    lease.lose("the client was closed")
    assert lease.lost_reason == "it was not renewed for 10 s"


def test_the_ttl_of_a_lease_starts_when_its_request_is_sent() -> None:
    with SimulatedCluster(1, delay_s=(0.2, 0.2)) as slow:
        lease = slow.client().lease(9)
        assert lease.remaining() < 8.7
        longest_s = 0.0
        for _ in range(200):
            slow.run_for(0.05)
            longest_s = max(longest_s, lease.remaining())
        assert 8 < longest_s < 8.7


def test_a_lease_is_renewed_even_without_a_reference_to_it(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    client.put("renewed", "", lease=client.lease(3))
    client.put("not renewed", "", lease=client.lease(3, keep_alive=False))
    with client.lease(3) as lease:
        client.put("in a block", "", lease=lease)
        simulated.run_for(30)
        assert keys_of(client) == [b"in a block", b"renewed"]
    assert keys_of(client) == [b"renewed"]
    lease.revoke()  # again
    with pytest.raises(LeaseLost, match="it was revoked"):
        lease.check()


def test_the_program_can_renew_a_lease_itself(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    lease = client.lease(3, keep_alive=False)
    for _ in range(3):
        simulated.run_for(2)
        assert lease.keep_alive_once() == 3
    lease.keep_alive()
    simulated.run_for(10)
    assert lease.is_alive
    lease.stop_keep_alive()
    simulated.run_for(5)
    assert (lease.is_alive, client.admin.leases()) == (False, ())


def test_a_lease_survives_an_outage_that_is_shorter_than_its_ttl(
    simulated: SimulatedCluster,
) -> None:
    lease = simulated.client().lease(12)
    simulated.kill(1)
    simulated.run_for(6)
    simulated.start(1)
    simulated.run_for(30)
    assert lease.is_alive


@pytest.mark.parametrize("reason", ["expired or was revoked", "not renewed for 6 s"])
def test_a_callback_reports_once_that_a_lease_is_lost(
    simulated: SimulatedCluster, reason: str
) -> None:
    client, lost_at = simulated.client(), []
    began_at = simulated.now
    lease = client.lease(6, on_lost=lambda: lost_at.append(simulated.now))
    client.lease(6, on_lost=lambda: lost_at.append(simulated.now)).revoke()  # this is no loss
    if "revoked" in reason:
        client.admin.revoke(lease)
    else:
        simulated.kill(1)
    simulated.run_for(20)
    assert len(lost_at) == 1
    assert lost_at[0] - began_at < 6.1
    with pytest.raises(LeaseLost, match=reason):
        lease.keep_alive_once()


@pytest.mark.parametrize("error", [Unavailable("no node"), KeyboardInterrupt()])
def test_a_lease_ends_if_the_end_of_its_block_fails(
    simulated: SimulatedCluster, error: BaseException
) -> None:
    client = simulated.client()
    try:
        with client.lease(3):
            fail_next(client, error)
    except KeyboardInterrupt:
        simulated.run_for(0.1)
    else:
        simulated.run_for(4)
    assert client.admin.leases() == ()


def test_a_key_with_a_ttl_outlives_its_client(simulated: SimulatedCluster) -> None:
    with simulated.client() as client:
        assert client.put("k", "first", ttl_s=60, if_absent=True)
        assert not client.put("k", "second", ttl_s=5, if_absent=True)
    simulated.run_for(55)
    assert simulated.client().get("k").text == "first"  # type: ignore[union-attr]
    simulated.run_for(10)
    assert keys_of(simulated.client()) == []


def test_one_thread_keeps_all_leases_and_ends_with_the_client(cluster: Any) -> None:
    use_real_state(cluster)
    before = set(threading.enumerate())
    with Client(cluster.leader.address) as client:
        leases = [client.lease(60) for _ in range(5)]
        with client.lock("a", ttl_s=5), client.lock("b", ttl_s=7):
            (thread,) = set(threading.enumerate()) - before
    thread.join(10)
    assert not thread.is_alive()
    with pytest.raises(LeaseLost, match="client was closed"):
        leases[0].check()


def test_a_resumed_old_leader_does_not_expire_a_lease_that_its_successor_renewed() -> None:
    with SimulatedCluster(3) as cluster:
        client, leader = cluster.client(timeout_s=20), cluster.leader()
        client.put("kept", "", lease=(kept := client.lease(10)))
        client.put("left", "", lease=client.lease(10, keep_alive=False))
        cluster.pause(leader)
        cluster.run_for(20)
        cluster.resume(leader)  # by its clock, both leases have expired
        cluster.run_for(5)
        assert (kept.is_alive, keys_of(client)) == (True, [b"kept"])

"""A lease lasts for its confirmed time, whichever node leads."""

from integration.simulator.simulated import SimulatedCluster


def test_a_leader_that_returns_keeps_a_lease_that_was_renewed_in_its_absence() -> None:
    """The node applies the renewals and the checkpoints of its successor in one group."""
    for seed in range(1, 4):  # the groups depend on the seed
        with SimulatedCluster(seed=seed) as cluster:
            first_leader = cluster.leader()
            one, two = cluster.client(timeout_s=20), cluster.client(timeout_s=20)
            cluster.run_for(10)
            two.put("any", "", ttl_s=5)  # the leader examines the leases now, and then every 10 s
            cluster.run_for(6)
            lock = one.lock("nightly", ttl_s=30).acquire()
            assert lock is not None
            cluster.run_for(3.5)
            cluster.isolate(first_leader)
            cluster.run_for(32)
            cluster.heal()
            cluster.run_for(1.5)
            two.admin.move_leader(first_leader)
            cluster.run_for(0.5)
            assert not two.lock("nightly").acquire(blocking=False)
            assert lock.is_held

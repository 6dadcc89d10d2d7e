"""Leases while leaders are killed and restarted. A lease must last at least as long as
granted, and must expire.

A lease counts as too short only if the client could still rely on it when its key was missing in a
reply. client/leases/lease_state.py explains when that is so. METASTORE_LEASE_ROUNDS sets the number
of killed leaders.
"""

import os
import threading
import time
from collections.abc import Callable

import pytest

from integration.support.node_processes import BOTH_ENGINES, NodeProcesses
from integration.support.replicas import at_node, wait_for_same_hash
from metastore import Client, Lease, MetastoreError, ops
from metastore.client.results import TimeToLive
from metastore.testing.waiting import eventually

ROUNDS = int(os.environ.get("METASTORE_LEASE_ROUNDS", "2"))
TTL_S = 4
ELECTION_S = 2.0  # the longest default election timeout
EXTENSION_S = 2.0  # for detection by the leader, the commit, and the test's read

pytestmark = pytest.mark.timeout(400 + 20 * ROUNDS)


class Guard(threading.Thread):
    """Constantly reads the keys of leases. `broken` contains keys that disappeared too early."""

    def __init__(self, cluster: NodeProcesses, leases: dict[str, Lease]) -> None:
        super().__init__(daemon=True)
        self._client = cluster.client(timeout_s=2)
        self._leases = leases
        self._stopping = threading.Event()
        self.broken: list[str] = []
        self.reads_count = 0

    def run(self) -> None:
        with self._client as client:
            while not self._stopping.is_set():
                for key, lease in list(self._leases.items()):
                    try:
                        found = client.get(key)
                    except MetastoreError:
                        continue
                    self.reads_count += 1
                    if found is None and lease.is_alive:
                        self.broken.append(f"{key}, which had {lease.remaining():.3f} s left")

    def stop(self) -> None:
        self._stopping.set()
        self.join(10)


def put_with_lease(client: Client, key: str, ttl_s: int, *, keep_alive: bool) -> Lease:
    lease = client.lease(ttl_s, keep_alive=keep_alive)
    client.put(key, "leased", lease=lease)
    return lease


@pytest.mark.long
@BOTH_ENGINES
def test_only_leases_with_keep_alive_survive_while_leaders_are_killed(
    make_cluster: Callable[..., NodeProcesses],
) -> None:
    """A lease must last at least as long as granted. Each lost leader may extend a lease by at most
    one election and a little more.
    """
    cluster = make_cluster(3)
    cluster.start()
    with cluster.client(timeout_s=20) as client:
        ttl_s = 6  # a third of it and an election fit twice
        leases = {"kept": put_with_lease(client, "kept", ttl_s, keep_alive=True)}
        guard = Guard(cluster, leases)
        guard.start()
        try:
            for number in range(ROUNDS):
                name = f"left/{number}"
                leases[name] = put_with_lease(client, name, TTL_S, keep_alive=False)
                granted_at = time.monotonic()
                leader = cluster.leader()
                cluster.kill(leader)
                cluster.leader(among=cluster.others(leader))
                bound_s = TTL_S + ELECTION_S + EXTENSION_S - (time.monotonic() - granted_at)
                eventually(
                    f"{name} is gone in time",
                    lambda name=name: client.get(name) is None,  # type: ignore[misc]
                    bound_s,
                )
                cluster.start(leader)
        finally:
            guard.stop()
        assert guard.reads_count > 0
        assert not guard.broken, guard.broken
        leases["kept"].check()
        assert client.get("kept") is not None
        ask_every_node(cluster, leases["kept"], client)


def ask_every_node(cluster: NodeProcesses, kept: Lease, client: Client) -> None:
    """Checks that every node itself knows the remaining time of the lease."""
    wait_for_same_hash(cluster, client.put("last", "").revision)
    for node_id in cluster.node_ids:
        with at_node(cluster, node_id) as one:
            found = one.batch([ops.lease_time_to_live(kept, keys=True)], level="local")[0]
        assert isinstance(found, TimeToLive)
        assert (found.granted_ttl_s, found.keys) == (kept.ttl_s, (b"kept",))
        assert 0 <= found.ttl_s <= kept.ttl_s

"""A node that was away for long must not delay the others while it catches up."""

from integration.simulator.simulated import SimulatedCluster
from metastore.node.raft.messages import AppendEntries
from metastore.node.raft.model import total_bytes
from metastore.node.raft.replication import maybe_send_append
from metastore.node.runtime.parts.replication import INFLIGHT_BYTES_MAX
from metastore.transport.limits import APPEND_BYTES_MAX

MIB = 1 << 20


def test_a_follower_gets_its_entries_as_soon_as_the_leader_is_connected_to_it() -> None:
    settings = {"heartbeat_ms": 10_000, "election_timeout_ms": 60_000, "tick_ms": 100}
    with SimulatedCluster(3, settings=settings) as cluster:
        leader, behind = cluster.leader(), 3
        cluster.kill(behind)
        cluster.client().put("key", "value")
        cluster.start(behind)
        cluster.run_for(0.5)
        assert cluster._node(behind).real.store.key_count == 0
        cluster._node(leader).real.sockets.peers.opened.add(behind)
        cluster.run_for(0.5)
        assert cluster._node(behind).real.store.key_count == 1


def test_a_leader_sends_a_large_backlog_in_small_portions() -> None:
    """Sending it at once would make one turn of the leader so long that all clients wait."""
    with SimulatedCluster(3) as cluster:
        leader = cluster.leader()
        behind = next(node_id for node_id in cluster.node_ids if node_id != leader)
        cluster.isolate(behind)
        client = cluster.client()
        for number in range(12):
            client.put(b"large/%d" % number, b"v" * MIB)
        cluster.heal()
        core, sizes = cluster._node(leader).real.core, list[int]()

        def has_caught_up() -> bool:
            progress = core.raft.tracker.progress[behind]
            sizes.append(progress.inflights._bytes)
            return progress.match_index == core.last_index

        cluster.wait_for("the backlog", has_caught_up)
        assert cluster.leader() == leader
        assert MIB < max(sizes) <= INFLIGHT_BYTES_MAX + APPEND_BYTES_MAX < 12 * MIB


def test_a_probe_crosses_a_slow_link_within_two_heartbeats() -> None:
    """Each heartbeat behind a probe repeats it. At 1 MiB/s, the copies filled the link."""
    with SimulatedCluster(3) as cluster:
        leader = cluster.leader()
        behind = next(node_id for node_id in cluster.node_ids if node_id != leader)
        cluster.kill(behind)
        client = cluster.client()
        for number in range(20):
            client.put(b"key/%d" % number, b"v" * 50_000)
        raft = cluster._node(leader).real.core.raft
        raft.tracker.progress[behind].become_probe()
        assert maybe_send_append(raft, behind)
        probe = raft.messages.pop()
        assert isinstance(probe, AppendEntries)
        assert 0 < total_bytes(probe.entries) <= 0.2 * MIB

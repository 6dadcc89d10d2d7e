"""Hostile traffic to every socket of running nodes: a node without keys, a node with keys, and a
member that gets invalid messages from another member.

This is the short form of `scripts/fuzz`.
"""

import json
import os
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest

from integration.fuzzing.nodes import access_with_keys
from integration.fuzzing.siege import NODE_OPTIONS, Target, besiege
from integration.support.node_processes import SOCKETS, NodeProcesses, ask_status
from integration.support.replicas import bootstrap_of
from metastore.node.settings.values import parse_cluster_id
from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_header import Header

SECONDS = float(os.environ.get("METASTORE_FUZZ_SECONDS", "3"))
DEADLINE_MS = 10_000
SEED = int(os.environ.get("METASTORE_FUZZ_SEED", "1"))

pytestmark = pytest.mark.timeout(400 + 2 * SECONDS)
type MakeCluster = Callable[..., NodeProcesses]


def target(cluster: NodeProcesses, name: str, node_id: int = 1, **more: object) -> Target:
    return Target(
        name=name,
        pid=cluster.pids[node_id],
        cluster_id=parse_cluster_id(cluster.folder.name),
        addresses={socket: cluster.address(node_id, socket) for socket in SOCKETS},
        **more,  # type: ignore[arg-type]
    )


def snapshot_links(cluster: NodeProcesses, node_id: int) -> list[object]:
    """Returns the connections of a node to and from snapshot ports."""
    ports = {int(cluster.address(one, "snapshot").rpartition(":")[2]) for one in cluster.pids}
    links = psutil.Process(cluster.pids[node_id]).net_connections("tcp")
    return [link for link in links if link.raddr and ports & {link.laddr.port, link.raddr.port}]


def test_hostile_traffic_does_not_disturb_nodes_with_and_without_keys(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    access = access_with_keys(tmp_path)
    plain = make_cluster(1, NODE_OPTIONS)
    locked = make_cluster(1, (*NODE_OPTIONS, *access.options))
    for cluster in (plain, locked):
        cluster.start()
    with_keys = {"client": access.client, "stranger": access.stranger}
    besiege(
        (
            target(plain, "the node in the open"),
            target(locked, "the node with keys", **with_keys),
        ),
        SECONDS,
        SEED,
    )


def test_invalid_messages_of_a_member_are_counted_and_the_cluster_still_accepts_writes(
    cluster: NodeProcesses,
) -> None:
    leader, sender = cluster.leader(), 3
    if leader == sender:
        sender = 2
    identity = json.loads((cluster.data_dir(sender) / "identity").read_text())
    names = ("cluster_id", "node_id", "directory_id", "incarnation")
    bootstrap = bootstrap_of(cluster, leader)
    member = Header(*(identity[name] for name in names), bootstrap=bootstrap)
    # The descriptors are counted from now on, and the members open their last links a little later.
    eventually("the leader has all its links", lambda: len(snapshot_links(cluster, leader)) == 4)
    # Not a single node: on a busy machine, the cluster may elect another leader.
    besiege(
        [target(cluster, "the leader", leader, member=member, is_alone=False)], SECONDS / 2, SEED
    )
    counters = ask_status(cluster.address(leader, "status"), "status", DEADLINE_MS)["counters"]
    assert counters[f"peers.malformed.{sender}"] > 0
    with cluster.client() as client:
        client.put("still", "alive")

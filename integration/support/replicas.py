"""Compares the state of all replicas by asking each node directly, and writes until a wanted state
is reached.

Complements node_processes.py, for tests of whole scenarios.
"""

import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from integration.support.node_processes import NodeProcesses, ask_status
from integration.support.proxies import proxies
from metastore import Client
from metastore.health.verdict import judge_node
from metastore.testing.proxies import Proxy
from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_header import BootstrapId
from metastore.transport.protocol.detailed_status import DetailedStatus


def details(cluster: NodeProcesses, node_id: int) -> dict[str, Any]:
    """Returns the full status of a node, or {} if it does not answer."""
    address = cluster.address(node_id, "status")
    return ask_status(address, "status", context=cluster.context, keys=cluster.status_keys)


def findings_of(cluster: NodeProcesses, node_id: int) -> str:
    """Returns the findings of a node as one text, or "" if it does not answer."""
    status = details(cluster, node_id)
    return (
        "\n".join(map(str, judge_node(DetailedStatus.from_dict(status)).findings)) if status else ""
    )


def bootstrap_of(cluster: NodeProcesses, node_id: int) -> BootstrapId:
    """Returns the bootstrap that messages must contain so that this node accepts them."""

    def named() -> list[int]:
        return list(details(cluster, node_id).get("bootstrap", ()))

    return BootstrapId(*eventually(f"node {node_id} names its bootstrap", named))


def at_node(cluster: NodeProcesses, node_id: int, **options: Any) -> Client:
    """Returns a client that connects only to this node."""
    address = cluster.endpoint(node_id)
    options = cluster.client_options | options
    return Client(address, is_pinned=True, context=cluster.context, **options)


def wait_for_same_hash(cluster: NodeProcesses, revision: int, timeout_s: float = 60.0) -> None:
    """Settles the cluster, then checks that all nodes have the same data at the revision."""
    cluster.settle()
    hashes = []
    for node_id in cluster.node_ids:
        with at_node(cluster, node_id, timeout_s=timeout_s) as client:
            found = client.admin.hash(revision, level="local")
        hashes.append((found.hash_revision, found.hash, found.compact_revision))
    assert len(set(hashes)) == 1, f"at revision {revision}: {hashes}"


@contextmanager
def paused(cluster: NodeProcesses, node_id: int) -> Iterator[None]:
    """Pauses the node's process during the block."""
    cluster.signal(signal.SIGSTOP, node_id)
    try:
        yield
    finally:
        cluster.signal(signal.SIGCONT, node_id)


@contextmanager
def cuttable(cluster: NodeProcesses) -> Iterator[dict[tuple[int, int], Proxy]]:
    """Yields a proxy for each pair of sender and receiver. Start the nodes inside the block."""
    pairs = [(near, far) for near in cluster.node_ids for far in cluster.others(near)]
    with proxies({(near, far): cluster.ports[far]["peer"] for near, far in pairs}) as network:
        cluster.peer_port_seen_by = {pair: link.port for pair, link in network.items()}
        yield network


def write_past_the_log(
    cluster: NodeProcesses, client: Client, index: int, among: Sequence[int]
) -> None:
    """Writes until the leader's log no longer contains the entry after `index`. The nodes need a
    small --snapshot-entries.
    """

    def is_compacted() -> bool:
        for number in range(50):
            client.put(f"past/{number % 20}", str(number))
        leader = cluster.leader(among=among)
        return bool(details(cluster, leader).get("log", {}).get("first_index", 0) > index + 1)

    eventually("the leader's log no longer holds what the follower needs", is_compacted)

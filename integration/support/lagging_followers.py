"""Leaves followers so far behind that they need a snapshot, and compares all nodes."""

from integration.support.node_processes import NodeProcesses, ask_status
from metastore import Client
from metastore.testing.waiting import eventually


def a_follower(cluster: NodeProcesses) -> int:
    leader = cluster.leader()
    return next(node_id for node_id in cluster.node_ids if node_id != leader)


def write(client: Client, name: str, count: int) -> None:
    """Sends `count` puts one after the other, so that each put becomes a separate log entry."""
    for number in range(count):
        client.put(f"{name}/{number % 70}", f"{name} {number}")


def log_of(cluster: NodeProcesses, node_id: int) -> dict[str, int]:
    answer = ask_status(cluster.address(node_id, "status"), "status")
    return dict(answer.get("log", {}))


def write_until_compacted_past(cluster: NodeProcesses, index: int, among: list[int]) -> None:
    with cluster.client() as client:
        write(client, "behind", 150)

        def is_compacted() -> bool:
            write(client, "more", 10)
            return log_of(cluster, cluster.leader(among=among)).get("first_index", 0) > index + 1

        eventually("the leader's log no longer holds what the follower needs", is_compacted)


def contents(cluster: NodeProcesses, node_id: int) -> list[tuple[bytes, bytes, int, int]]:
    """Returns the keys in the store of this node."""
    with Client(cluster.endpoint(node_id), is_pinned=True) as client:
        found = client.scan(b"\0", b"\xff", level="local")
        return [(kv.key, kv.value, kv.mod_revision, kv.version) for kv in found]


def all_hold_the_same(cluster: NodeProcesses) -> None:
    cluster.settle()
    first, *rest = [contents(cluster, node_id) for node_id in cluster.node_ids]
    assert first
    assert all(other == first for other in rest)


def leave_behind(cluster: NodeProcesses) -> int:
    """Kills a follower and writes until it needs a snapshot to catch up. Returns its node id."""
    follower = a_follower(cluster)
    with cluster.client() as client:
        write(client, "before", 5)
    applied = cluster.status(follower)["applied"]
    cluster.kill(follower)
    others = [node_id for node_id in cluster.node_ids if node_id != follower]
    write_until_compacted_past(cluster, applied + 5, others)
    return follower

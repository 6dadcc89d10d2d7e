"""Checks at the end of a run: all replicas are equal, and clients saw only correct results.

checkers.py contains the checks after every step. All checks raise Violation.
"""

from metastore.engines.contract import StorageDamaged
from metastore.testing.simulator.checkers import Violation
from metastore.testing.simulator.clients.load import Load
from metastore.testing.simulator.cluster import SimulatedCluster


def check_replicas(cluster: SimulatedCluster) -> None:
    """Compares all keys and values of all running nodes that hold data."""
    first: tuple[int, list[tuple[bytes, bytes]]] | None = None
    for node in cluster.running():
        if not node.holds_data:
            continue
        try:
            held = list(node.real.store.scan())
        except StorageDamaged:
            if node.node_id not in cluster.checkers.rotten:
                raise
            continue  # the damaged block was never read before this check
        if first is None:
            first = (node.node_id, held)
        elif held != first[1]:
            differing = set(held) ^ set(first[1])
            raise Violation(
                f"nodes {first[0]} and {node.node_id} hold different keys: {sorted(differing)[:6]}"
            )


def check_clients(load: Load) -> None:
    load.check()

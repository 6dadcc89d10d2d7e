"""The service goes on when one of its processes ends, and when a node of the cluster fails.

The fixtures come with MetaStore. In these tests, `metastore.open` leads to `metastore_cluster`.
"""

from service import Service

from metastore import Client
from metastore.testing import LocalCluster


def running(name: str) -> Client:
    """Starts the service. The end of a `with` block stops it."""
    return Service(name, interval_s=0.05).store


def wait_for_new_tasks(store: Client, cluster: LocalCluster) -> None:
    goal = store.counter("planned").value() + 3
    cluster.wait_for("new tasks are done", lambda: store.counter("done").value() >= goal)


def test_another_process_takes_over(
    metastore_store: Client, metastore_cluster: LocalCluster
) -> None:
    for name in ("ann", "bob"):
        with running(name):
            wait_for_new_tasks(metastore_store, metastore_cluster)


def test_the_service_survives_the_loss_of_a_node(
    metastore_store: Client, metastore_cluster: LocalCluster
) -> None:
    with running("ann"), running("bob"):
        wait_for_new_tasks(metastore_store, metastore_cluster)
        metastore_cluster.kill(metastore_cluster.leader())
        wait_for_new_tasks(metastore_store, metastore_cluster)

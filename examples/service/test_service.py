"""The service keeps its tasks in order, and survives the loss of a process or of a node.

The fixtures come with MetaStore. pytest redirects `metastore.open` to `metastore_cluster`.
"""

import pytest
from service import CUSTOMERS, Service

from metastore import Client, ConsumedMessage, RetryAfter
from metastore.testing import Clock, LocalCluster


def running(name: str) -> Client:
    """Starts the service. The end of a `with` block stops it."""
    return Service(name, interval_s=0.05).store


def wait_for_new_tasks(store: Client, cluster: LocalCluster) -> None:
    goal = store.counter("planned").value() + 3
    cluster.wait_for("new tasks are done", lambda: store.counter("done").value() >= goal)


def test_a_failing_task_holds_back_only_its_own_customer(
    metastore_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    done: list[int] = []

    def do_task(service: Service, task: ConsumedMessage) -> None:
        if task.json() == 1 and not task.postponements:
            raise RetryAfter(600)
        done.append(task.json())

    monkeypatch.setattr(Service, "do_task", do_task)
    service = Service("ann", interval_s=10**9)  # the test plans the tasks itself
    for _ in range(2 * len(CUSTOMERS)):
        service.plan()

    metastore_clock.drain(raises=False)
    assert sorted(done) == [2, 3, 5, 6]
    metastore_clock.advance(600)
    assert done[4:] == [1, 4]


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

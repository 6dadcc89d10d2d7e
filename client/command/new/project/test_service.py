"""The service works with several processes, and goes on when a node of the cluster fails."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from service import Service

DEADLINE_S = 30


@contextmanager
def running(*services: Service) -> Iterator[None]:
    threads = [threading.Thread(target=service.run) for service in services]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        for service in services:
            service.stopping.set()
        for thread in threads:
            thread.join()


def wait_for_jobs(services: list[Service], count: int) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while sum(len(service.done) for service in services) < count:
        assert time.monotonic() < deadline, [service.done for service in services]
        time.sleep(0.05)


def test_the_service_survives_failures_of_the_cluster(
    metastore_cluster: Any,
) -> None:
    client = metastore_cluster.client()
    client.put("service/config/interval_s", "a typing error")
    services = [Service(metastore_cluster.client(), name) for name in ("ann", "bob", "cid")]
    with running(*services):
        wait_for_jobs(services, 1)
        client.put("service/config/interval_s", "0.02")
        wait_for_jobs(services, 20)
        assert sorted(client.registry("service/workers").workers()) == ["ann", "bob", "cid"]
        metastore_cluster.kill(metastore_cluster.leader())
        wait_for_jobs(services, 40)
        done = [job for service in services for job in service.done]
        assert len(done) == len(set(done)), "a job was done twice"
        metastore_cluster.kill(*metastore_cluster.running)
        time.sleep(7)  # longer than the client waits
        metastore_cluster.start()
        wait_for_jobs(services, 60)

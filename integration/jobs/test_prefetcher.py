"""The prefetcher keeps its messages over the loss of its lease."""

import threading
from collections.abc import Iterator
from contextlib import closing

import pytest

from integration.jobs.job_runs import WAIT_S
from metastore import Client, QueueMessage, ops
from metastore.activity.queues import ConsumerRecord
from metastore.client.queues import prefetcher
from metastore.client.queues.prefetcher import Prefetcher
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually


class Worker(Prefetcher):
    def __init__(self, client: Client) -> None:
        self.queue = client.queue("q", ttl_s=4)
        self.messages: list[QueueMessage] = []
        self.is_back = threading.Event()
        super().__init__(
            self.queue,
            ConsumerRecord(function="work", late_after_s=600),
            on_taken=self.messages.extend,
            on_return=self.is_back.set,
            on_error=lambda error: pytest.fail(repr(error)),
        )
        self.configure([self.queue], 8)

    def receive(self, text: str) -> QueueMessage:
        self.queue.put(text)
        return eventually("it is taken", lambda: [m for m in self.messages if m.text == text])[0]


@pytest.fixture
def worker(first: Client) -> Iterator[Worker]:
    with closing(Worker(first)) as made:
        yield made


def test_no_message_comes_twice_after_an_outage(node: LocalCluster, worker: Worker) -> None:
    running, early, late = map(worker.receive, ("running", "early", "late"))
    node.kill(1)
    worker.end(early, "done")
    eventually("the lease is lost", lambda: not running.is_held)
    worker.end(late, "done")
    node.start(1)
    worker.receive("next")
    assert [message.text for message in worker.messages] == ["running", "early", "late", "next"]
    assert (running.is_held, worker.queue.count()) == (True, 2)


def test_a_message_stays_with_the_worker_that_has_taken_it_meanwhile(
    first: Client, worker: Worker
) -> None:
    message, other = worker.receive("running"), first.lease(600)
    (claim,) = first.range("_queues/q/#taken/", prefix=True)
    first.batch([ops.lease_revoke(claim.lease), ops.put(claim.key, "1", lease=other)])
    assert worker.is_back.wait(WAIT_S)
    assert (message.is_held, first.get(claim.key).lease) == (False, other.id)


def test_operators_see_the_process_that_has_a_message(first: Client, worker: Worker) -> None:
    worker.receive("running")
    (queue,) = first.activity().queues
    assert [(one.function, one.pid) for one in queue.consumers] == [
        ("work", queue.oldest_claim.pid)
    ]


def test_a_worker_whose_lease_has_barely_survived_leaves_time_to_the_others(
    worker: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = worker.receive("own")._held.lease
    monkeypatch.setattr(prefetcher, "GRACE_S", 3600)
    with lease.lock:  # as if the renewal had come at the last moment
        lease.ends_at = lease.now() + 0.9 * lease.interval_s
        lease.confirm(lease.ttl_s, lease.now(), 0)
    worker.queue.put("of a worker that has lost its lease")
    eventually("the worker has seen it", lambda: worker.is_back.is_set() or worker.messages[1:])
    assert [message.text for message in worker.messages] == ["own"]

"""Queues of jobs: their order, failed attempts, and dead jobs."""

from contextlib import suppress
from typing import Any

import pytest

from metastore import ClientMisused, InvalidRequest, LeaseLost, Queue, ops
from metastore.client.tests.failing_requests import count_requests, fail_next, keys_of
from metastore.testing import SimulatedCluster


def take(queue: Queue, timeout_s: float = 0) -> Any:
    job = queue.take(timeout_s)
    assert job is not None
    return job


def test_jobs_are_given_out_in_order_with_one_request_for_each_step(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue, requests = client.queue("mails"), count_requests(client)
    keys = [queue.put(str(number)) for number in range(20)]
    jobs = [take(queue) for _ in keys]
    assert [(job.key, job.attempts) for job in jobs] == [(key, 1) for key in keys]
    for job in jobs:
        job.done()
    assert (requests(), keys_of(client), queue.take(timeout_s=1)) == (60, [], None)


def test_a_failing_job_waits_longer_each_time_and_then_dies(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue, attempts = client.queue("mails", max_attempts=4), []
    queue.put("poison")
    queue.put("17")
    began_at = simulated.now
    while (job := queue.take(timeout_s=60)) is not None:
        attempts.append((job.text, job.attempts, round(simulated.now - began_at)))
        with suppress(ValueError), job:
            int(job.text)
    delays = [("poison", 2, 2), ("poison", 3, 6), ("poison", 4, 14)]
    assert attempts == [("poison", 1, 0), ("17", 1, 0), *delays]
    (dead,) = queue.dead_jobs()
    assert (dead.text, dead.attempts, dead.reason[:11], queue.count()) == (
        "poison",
        4,
        "ValueError(",
        0,
    )
    assert [queue.put_back(dead), queue.put_back(dead), queue.discard(dead)] == [True, False, False]
    with take(queue) as job:
        assert (job.text, job.attempts) == ("poison", 1)
    assert keys_of(client) == []


def test_a_job_that_kills_its_workers_dies_too(simulated: SimulatedCluster) -> None:
    queue = simulated.client().queue("mails", max_attempts=2)
    queue.put("poison")
    for attempts in (1, 2):
        worker = simulated.client()
        job = take(worker.queue("mails"), 30)
        assert job.attempts == attempts
        worker._driver.close()  # without a release
    assert queue.take(timeout_s=30) is None
    (dead,) = queue.dead_jobs()
    assert (dead.attempts, "without a result" in dead.reason) == (2, True)
    with pytest.raises(InvalidRequest, match="of this queue"):
        simulated.client().queue("other").discard(dead)
    assert queue.discard(dead)
    assert keys_of(simulated.client()) == []


def test_a_job_that_is_given_back_keeps_its_place_and_its_attempts(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("mails", max_attempts=1)
    queue.put("first")
    queue.put("second")
    with take(queue) as job:
        job.give_back()  # the end of the block does nothing more
    for reuse in (job.done, job.check, job.__enter__):
        with pytest.raises(ClientMisused, match="take the next one"):
            reuse()
    with take(queue) as again:
        assert (again.text, again.attempts) == ("first", 1)
        assert again.fencing_token > job.fencing_token


@pytest.mark.parametrize("is_same_client", [False, True])
def test_a_worker_whose_job_another_one_has_taken_cannot_end_it(
    simulated: SimulatedCluster, is_same_client: bool
) -> None:
    client = simulated.client()
    client.queue("mails").put("only one")
    slow = take(client.queue("mails"))
    client.delete("mails/#taken/", prefix=True)
    with take((client if is_same_client else simulated.client()).queue("mails")) as job:
        assert slow.is_held != is_same_client
        with pytest.raises(LeaseLost):
            slow.done()
        assert job.is_held


def test_an_idle_worker_does_not_ask_for_each_job_that_others_take(
    simulated: SimulatedCluster,
) -> None:
    client, busy = simulated.client(), simulated.client().pipeline()
    claim = ops.claim("mails/#jobs/", "mails/#taken/")
    for number in range(100):
        put = ops.put_next("mails/#jobs/", "")
        simulated.at(1 + number, lambda put=put: busy.batch([put]) and None)  # type: ignore[misc]
        simulated.at(1.004 + number, lambda: busy.batch([claim]) and None)
    requests = count_requests(client)
    job = client.queue("mails").take(timeout_s=105)
    assert job is None or job.done() is None
    assert requests() < 15


def test_a_claim_that_no_worker_has_received_is_no_attempt(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("mails", max_attempts=1)
    queue.put("only one")
    for _ in range(3):
        fail_next(client, KeyboardInterrupt(), is_applied=True)
        with pytest.raises(KeyboardInterrupt):
            queue.take()
        simulated.run_for(1)
    with take(queue) as job:
        assert job.attempts == 1

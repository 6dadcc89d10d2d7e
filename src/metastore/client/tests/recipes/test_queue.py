"""Queues of messages: their order, failed attempts, and dead messages."""

from contextlib import suppress
from typing import Any

import pytest

from metastore import ClientMisused, InvalidRequest, LeaseLost, Queue, ops
from metastore.client.tests.failing_requests import count_requests, fail_next, keys_of
from metastore.testing import SimulatedCluster


def take(queue: Queue, timeout_s: float = 0) -> Any:
    message = queue.take(timeout_s)
    assert message is not None
    return message


def test_messages_are_given_out_in_order_with_one_request_for_each_step(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue, requests = client.queue("mails"), count_requests(client)
    keys = [queue.put(str(number)) for number in range(20)]
    messages = [take(queue) for _ in keys]
    assert [(message.key, message.attempts) for message in messages] == [(key, 1) for key in keys]
    for message in messages:
        message.done()
    assert (requests(), keys_of(client), queue.take(timeout_s=1)) == (60, [], None)


def test_a_failing_message_waits_longer_each_time_and_then_dies(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue, attempts = client.queue("mails", max_attempts=4), []
    queue.put("poison")
    queue.put("17")
    began_at = simulated.now
    while (message := queue.take(timeout_s=60)) is not None:
        attempts.append((message.text, message.attempts, round(simulated.now - began_at)))
        with suppress(ValueError), message:
            int(message.text)
    delays = [("poison", 2, 2), ("poison", 3, 6), ("poison", 4, 14)]
    assert attempts == [("poison", 1, 0), ("17", 1, 0), *delays]
    (dead,) = queue.dead_messages()
    assert (dead.text, dead.attempts, dead.reason[:11], queue.count()) == (
        "poison",
        4,
        "ValueError(",
        0,
    )
    assert [queue.requeue(dead), queue.requeue(dead), queue.discard(dead)] == [True, False, False]
    with take(queue) as message:
        assert (message.text, message.attempts) == ("poison", 1)
    assert keys_of(client) == []


def test_a_message_that_kills_its_workers_dies_too(simulated: SimulatedCluster) -> None:
    queue = simulated.client().queue("mails", max_attempts=2)
    queue.put("poison")
    for attempts in (1, 2):
        worker = simulated.client()
        message = take(worker.queue("mails"), 30)
        assert message.attempts == attempts
        worker._driver.close()  # without a release
    assert queue.take(timeout_s=30) is None
    (dead,) = queue.dead_messages()
    assert (dead.attempts, "without a result" in dead.reason) == (2, True)
    with pytest.raises(InvalidRequest, match="of this queue"):
        simulated.client().queue("other").discard(dead)
    assert queue.discard(dead)
    assert keys_of(simulated.client()) == []


def test_a_message_that_is_given_back_keeps_its_place_and_its_attempts(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("mails", max_attempts=1)
    queue.put("first")
    queue.put("second")
    with take(queue) as message:
        message.release()  # the end of the block does nothing more
    for reuse in (message.done, message.check, message.__enter__):
        with pytest.raises(ClientMisused, match="take the next one"):
            reuse()
    with take(queue) as again:
        assert (again.text, again.attempts) == ("first", 1)
        assert again.fencing_token > message.fencing_token


@pytest.mark.parametrize("is_same_client", [False, True])
def test_a_worker_whose_message_another_one_has_taken_cannot_end_it(
    simulated: SimulatedCluster, is_same_client: bool
) -> None:
    client = simulated.client()
    client.queue("mails").put("only one")
    slow = take(client.queue("mails"))
    client.delete("mails/#taken/", prefix=True)
    with take((client if is_same_client else simulated.client()).queue("mails")) as message:
        assert slow.is_held != is_same_client
        with pytest.raises(LeaseLost):
            slow.done()
        assert message.is_held


def test_an_idle_worker_does_not_ask_for_each_message_that_others_take(
    simulated: SimulatedCluster,
) -> None:
    client, busy = simulated.client(), simulated.client().pipeline()
    claim = ops.claim("mails/#messages/", "mails/#taken/")
    for number in range(100):
        put = ops.put_next("mails/#messages/", "")
        simulated.at(1 + number, lambda put=put: busy.batch([put]) and None)  # type: ignore[misc]
        simulated.at(1.004 + number, lambda: busy.batch([claim]) and None)
    requests = count_requests(client)
    message = client.queue("mails").take(timeout_s=105)
    assert message is None or message.done() is None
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
    with take(queue) as message:
        assert message.attempts == 1

"""A queue whose messages all fail is a finding, and a queue with some failures is not."""

from collections.abc import Callable

from integration.simulator.simulated import SimulatedCluster
from metastore import Client, Queue, RetryAfter
from metastore.client.queues import streaks
from metastore.client.tests.failing_requests import keys_of


def work(
    simulated: SimulatedCluster, queue: Queue, seconds: float, fails: Callable[[str], bool]
) -> None:
    deadline = simulated.now + seconds
    while (left_s := deadline - simulated.now) > 0 and (message := queue.take(left_s)):
        if fails(message.text):
            message.fail("no route to host\nsecond line")
        else:
            message.done()
    simulated.run_for(0.5)


def failing(client: Client) -> list[str]:
    return [one.text for one in client.activity().findings if one.rule == "queue_failing"]


def filled(client: Client, *texts: str, max_attempts: int = 10) -> Queue:
    queue = client.queue("mails", max_attempts=max_attempts)
    for text in texts:
        queue.put(text)
    return queue


def test_messages_that_all_fail_are_a_finding_from_a_minute_on_until_a_success(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = filled(client, "good")
    work(simulated, queue, 1, lambda _: False)
    work(simulated, filled(client, *"abc"), 55, lambda _: True)
    assert failing(client) == []
    work(simulated, queue, 35, lambda _: True)
    (text,) = failing(client)
    assert "has had at least" in text
    assert text.endswith("(no route to host)")
    work(simulated, filled(client, "good"), 1, lambda _: False)
    assert failing(client) == []


def test_poison_messages_among_successes_are_no_finding(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    work(simulated, filled(client, *["poison", "good"] * 4), 90, lambda text: text == "poison")
    assert failing(client) == []


def test_a_rate_limit_is_no_finding(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = filled(client, *"abc")
    for _ in range(9):
        message = queue.take(60)
        assert message is not None
        message.fail(RetryAfter(40))
    simulated.run_for(0.5)
    assert failing(client) == []


def test_failures_after_a_rate_limit_are_a_finding(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    work(simulated, filled(client, "good"), 1, lambda _: False)
    queue = filled(client, *"abcde", max_attempts=2)
    for _ in range(5):
        message = queue.take(1)
        assert message is not None
        message.fail(RetryAfter(5))
    work(simulated, queue, 10, lambda _: True)
    assert len(failing(client)) == 1


def test_dead_letters_in_a_row_are_a_finding_at_once_that_expires(
    simulated: SimulatedCluster,
) -> None:
    worker, client = simulated.client(), simulated.client()
    work(simulated, filled(worker, *"abcd", max_attempts=1), 1, lambda _: True)
    assert failing(client) == []
    work(simulated, filled(worker, "e", max_attempts=1), 1, lambda _: True)
    assert len(failing(client)) == 1
    worker.close()
    simulated.run_for(streaks.GRACE_S + 5)
    assert [key for key in keys_of(client) if b"0000000000" not in key] == []  # no message ID


def test_a_report_is_ignored_once_its_worker_is_replaced_or_its_messages_are_gone(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = filled(client, *"abcde", max_attempts=1)
    work(simulated, queue, 1, lambda _: True)
    consumer = "_queues/mails/#consumers/1-1@consumer,web,9999999,1"
    client.put(consumer, json={"function": "send", "late_after_s": 60})
    assert failing(client) == []
    client.delete(consumer)
    assert len(failing(client)) == 1
    for dead in list(queue.dead_letters()):
        queue.discard(dead)
    assert failing(client) == []

"""Queues of messages: their order, failed attempts, and dead letters."""

from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import ClientMisused, InvalidRequest, LeaseLost, Queue, Unavailable, ops, version
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.advancing import advance_messages
from metastore.client.requests.paging import PAGE_KEYS_FIRST
from metastore.client.tests.failing_requests import count_requests, fail_next, keys_of
from metastore.transport.protocol.operations import Claim


def take(queue: Queue, timeout_s: float = 0) -> Any:
    message = queue.take(timeout_s)
    assert message is not None
    return message


def test_messages_are_given_out_in_order_with_one_request_for_each_step(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue, requests = client.queue("mails"), count_requests(client)
    ids = [queue.put(str(number)) for number in range(20)]
    messages = [take(queue) for _ in ids]
    assert [(message.id, message.attempts) for message in messages] == [(one, 1) for one in ids]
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
    (dead,) = queue.dead_letters()
    assert (dead.text, dead.attempts, dead.reason[:11], queue.count()) == (
        "poison",
        4,
        "ValueError:",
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
    (dead,) = queue.dead_letters()
    assert (dead.attempts, "lost its lease" in dead.reason) == (2, True)
    assert not simulated.client().queue("other").discard(dead)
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
    client.delete("_queues/mails/#taken/", prefix=True)
    with take((client if is_same_client else simulated.client()).queue("mails")) as message:
        assert slow.is_held != is_same_client
        with pytest.raises(LeaseLost):
            slow.done()
        assert message.is_held


def test_an_idle_worker_claims_at_most_once_for_each_message_that_others_take() -> None:
    # With this delay, the worker is woken for each message, but its claim comes too late.
    with SimulatedCluster(delay_s=(0.01, 0.01)) as simulated:
        client, busy = simulated.client(), simulated.client().pipeline()
        claim = Claim(b"_queues/mails/#", 1, 0, None)
        for number in range(10):
            put = ops.enqueue("mails", "")
            simulated.at(1 + number, lambda put=put: busy.batch([put]) and None)  # type: ignore[misc]
            simulated.at(1.004 + number, lambda: busy.batch([claim]) and None)
        requests = count_requests(client)
        assert client.queue("mails").take(timeout_s=15) is None
        assert requests() <= 1 + 10


def test_a_claim_that_no_worker_has_received_is_no_attempt_even_if_the_client_closes_at_once(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().queue("mails", max_attempts=1)
    queue.put("only one")
    with simulated.client() as client:
        fail_next(client, KeyboardInterrupt(), is_applied=True)
        with pytest.raises(KeyboardInterrupt):
            client.queue("mails").take()
    assert take(queue).attempts == 1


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


@pytest.mark.parametrize("reply_s", [0.05, 1.5])
def test_the_message_of_a_cancelled_take_returns_soon_although_the_next_take_is_in_flight(
    simulated: SimulatedCluster, reply_s: float
) -> None:
    client: Any = simulated.client()
    queue, perform = client.queue("mails"), client._perform
    assert queue.take(0) is None
    queue.put("only one")
    fail_next(client, KeyboardInterrupt(), is_applied=True)
    with pytest.raises(KeyboardInterrupt):
        queue.take()

    def perform_with_a_late_reply(*arguments: Any) -> Any:
        client._perform = perform
        results = perform(*arguments)
        simulated.run_for(reply_s)
        return results

    client._perform = perform_with_a_late_reply
    assert take(queue, reply_s + 0.2).attempts == 1


def test_a_waiting_worker_gets_delayed_messages_when_they_are_due_without_polling(
    simulated: SimulatedCluster,
) -> None:
    client, producer = simulated.client(), simulated.client().pipeline()
    queue, began_at = client.queue("mails"), simulated.now
    wall_s = client._renewer.environment.wall_time()
    queue.put("at", at=datetime.fromtimestamp(wall_s + 20, UTC))
    simulated.at(1, lambda: producer.batch([ops.enqueue("mails", "delay", delay_s=4.5)]) and None)
    requests, seen = count_requests(client), []
    for _ in range(2):
        with take(queue, 30) as message:
            seen.append((message.text, round(simulated.now - began_at, 1)))
    assert seen == [("delay", pytest.approx(5.5, abs=0.2)), ("at", pytest.approx(20, abs=0.2))]
    assert requests() == 6


def test_a_delay_does_not_depend_on_the_clock_of_a_client(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client()
    monkeypatch.setattr(client._renewer.environment, "wall_time", lambda: 1.0)
    client.queue("mails").put("later", delay_s=10)
    assert client.queue("mails").take(9) is None
    take(client.queue("mails"), 2).done()


def test_a_message_is_added_only_if_its_transaction_succeeds(simulated: SimulatedCluster) -> None:
    shop = simulated.client().namespace("shop/")
    for _ in range(2):
        shop.txn(version("order") == 0, [ops.put("order", ""), ops.enqueue("mails", json=17)])
    with take(shop.queue("mails")) as message:
        assert (message.json(), shop.queue("mails").count()) == (17, 1)


def test_each_failure_keeps_its_reason_and_the_last_ones_their_tracebacks(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("mails", max_attempts=6, retry_delay_s=600)
    queue.put("poison")
    for attempt in range(1, 7):
        with suppress(ValueError), take(queue) as message:
            assert [one.attempt for one in message.failures] == list(range(1, attempt))
            raise ValueError(attempt)
        run(advance_messages(client._make_backend(), 3960))  # the longest backoff, with jitter
    (dead,) = queue.dead_letters()
    assert [one.reason for one in dead.failures] == [f"ValueError: {n}" for n in range(1, 7)]
    assert ["raise ValueError" in one.traceback for one in dead.failures] == [False] * 3 + [
        True
    ] * 3


def test_many_messages_are_taken_and_ended_with_one_request_each(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    client.batch([ops.enqueue("mails", str(number)) for number in range(5)])
    queue, requests = client.queue("mails"), count_requests(client)
    messages = queue.take_many(4)
    assert [message.text for message in messages] == ["0", "1", "2", "3"]
    client.delete(messages[1]._claimed.claim_key)
    assert (queue.done_many(messages), requests()) == ([messages[1]], 3)
    assert queue.count() == 2


def test_a_worker_waits_for_several_queues_and_starves_none(simulated: SimulatedCluster) -> None:
    client, producer = simulated.client(), simulated.client().pipeline()
    first, *others = (client.queue(name) for name in "abc")
    simulated.at(1, lambda: producer.batch([ops.enqueue("c", "")]) and None)
    began_at, messages = simulated.now, first.take_many(5, 30, others=others)
    assert ([one.queue for one in messages], round(simulated.now - began_at)) == (["c"], 1)
    client.batch([ops.enqueue(name, "") for name in "abc" * 30])
    messages += (first.take_many(1, 0, others=others)[0] for _ in range(30))
    assert {message.queue for message in messages[1:]} == set("abc")
    assert first.done_many(messages) == []


def test_purge_leaves_taken_and_dead_letters(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("mails", max_attempts=1)
    client.batch([ops.enqueue("mails", "", delay_s=delay_s) for delay_s in (0, 0, 0, 60)])
    take(queue).fail()
    with take(queue):
        assert (queue.purge(), queue.count()) == (2, 1)
    assert queue.discard(*queue.dead_letters())
    assert keys_of(client) == []


def test_take_without_a_limit_waits_through_an_outage(simulated: SimulatedCluster) -> None:
    queue = simulated.client().queue("mails")
    queue.put("only one")
    for node_id in simulated.node_ids:
        simulated.stop(node_id)
        simulated.at(100, lambda node_id=node_id: simulated.start(node_id))  # type: ignore[misc]
    simulated.run_for(5)  # a claim that is sent to a stopping node has an unknown outcome
    with pytest.raises(Unavailable):
        queue.take(timeout_s=1)
    message = queue.take()
    assert message is not None
    message.done()


@pytest.mark.parametrize(
    "options",
    [
        {"delay_s": -1},
        {"delay_s": float("inf")},
        {"at": datetime(2030, 1, 1)},
        {"at": datetime(2030, 1, 1, tzinfo=UTC), "delay_s": 1},
        {"queue": "mails/#ready"},
        {"priority": 101},
        {"priority": 0.5},
    ],
)
def test_a_wrong_time_name_or_priority_is_refused(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest):
        ops.enqueue(**{"queue": "mails", "value": ""} | options)


def test_one_request_ends_messages_and_takes_the_next_ones(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("mails")
    client.batch([ops.enqueue("mails", str(number)) for number in range(4)])
    first, requests = queue.take_many(2), count_requests(client)
    second = queue.take_many(2, done=first)
    assert ([message.text for message in second], requests()) == (["2", "3"], 1)
    assert (queue.take_many(2, 1, done=second), keys_of(client)) == ([], [])


def test_an_interruption_ends_one_wait(simulated: SimulatedCluster) -> None:
    queue, began_at = simulated.client().queue("mails"), simulated.now
    queue.interrupt()
    assert (queue.take(60), round(simulated.now - began_at)) == (None, 0)
    assert (queue.take(60), round(simulated.now - began_at)) == (None, 60)


def test_dead_letters_are_listed_although_the_history_is_compacted_between_the_pages(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, other = simulated.client(), simulated.client()
    queue, perform = client.queue("mails", max_attempts=1), client._perform
    for _ in range(PAGE_KEYS_FIRST + 1):
        queue.put("")
        take(queue).fail()

    def compact_and_perform(*arguments: Any) -> Any:
        other.admin.compact(other.put("other", "").revision)
        return perform(*arguments)

    monkeypatch.setattr(client, "_perform", compact_and_perform)
    assert len(queue.dead_letters()) == PAGE_KEYS_FIRST + 1


def test_a_dead_letter_can_be_named_by_the_id_that_put_has_returned(
    simulated: SimulatedCluster,
) -> None:
    queue = simulated.client().namespace("shop/").queue("mails", max_attempts=1)
    message_id = queue.put("")
    take(queue).fail()
    assert [dead.id for dead in queue.dead_letters()] == [message_id]
    for wrong in (f"_queues/mails/#bodies/{message_id}", int(message_id), "-1", True, ""):
        with pytest.raises(InvalidRequest, match="not a message ID"):
            queue.discard(wrong)
    assert queue.discard(message_id)


def test_a_message_keeps_its_priority_when_it_is_delayed_retried_or_requeued(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("mails", max_attempts=2)
    queue.put("backlog", priority=4)
    urgent = queue.put("urgent", priority=5, delay_s=600)
    for _ in range(2):
        run(advance_messages(client._make_backend(), 3600))
        with take(queue) as message:
            assert message.id == urgent
            message.fail()
    assert queue.requeue(urgent)
    with take(queue) as message:
        assert message.id == urgent


def test_delayed_messages_that_a_claim_has_promoted_are_counted_and_purged(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("mails")
    client.batch([ops.enqueue("mails", "", delay_s=1)] * 3)
    with take(queue, 30):
        (info,) = client.activity().queues
        assert (info.ready_count, info.delayed_count, info.taken_count) == (2, 0, 1)
        assert (queue.count(), queue.purge()) == (3, 2)
    assert keys_of(client) == []


FORGED_NOTES = {
    "negative": '{"attempts":-1000000}',
    "too many digits": '{"attempts":' + "9" * 4300 + "}",
    "grows when encoded": '{"new":"' + "é" * 400_000 + '"}',
}


@pytest.mark.parametrize("name", FORGED_NOTES)
def test_a_message_with_a_forged_note_can_fail_and_die(
    simulated: SimulatedCluster, name: str
) -> None:
    client = simulated.client()
    queue = client.queue("mails", max_attempts=1)
    queue.put("poison")
    (place,) = client.range("_queues/mails/#ready/", prefix=True)
    client.put(place.key, f"0 {FORGED_NOTES[name]}")
    take(queue).fail("no server")
    assert [(one.attempts, one.reason) for one in queue.dead_letters()] == [(1, "no server")]

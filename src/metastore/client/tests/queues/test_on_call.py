"""Pausing a queue, finding and listing its messages, and ending their wait for a retry."""

from collections.abc import Callable
from typing import Any

import pytest

from integration.simulator.simulated import SimulatedCluster
from metastore import DoNotRetry, InvalidRequest, Queue, RetryAfter, ops
from metastore.activity.queue_problems import BACKLOG_S
from metastore.client.activity.queue_lookup import PAGE_MESSAGES
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.advancing import advance_messages
from metastore.client.tests.failing_requests import count_requests, keys_of
from metastore.client.tests.queues.test_queue import take
from metastore.transport.protocol.queue_keys import PAUSED

DAY_S = 86_400


def after_each_request(client: Any, action: Callable[[], object]) -> None:
    """Lets another client act between any two requests of this one."""
    perform = client._perform

    def interleaved(*arguments: Any) -> Any:
        results = perform(*arguments)
        action()
        return results

    client._perform = interleaved


def fail_all(queue: Queue) -> None:
    for message in queue.take_many(250, 0):
        message.fail("HTTP 503")


def test_a_pause_holds_back_only_the_messages_that_are_not_yet_taken(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    queue.put("running")
    with take(queue):
        assert [queue.pause(), queue.pause()] == [True, False]
    queue.put("held")
    assert (queue.take(1), queue.count()) == (None, 1)
    assert [queue.resume(), queue.resume()] == [True, False]
    take(queue).done()
    assert keys_of(client) == []


@pytest.mark.parametrize("limit", [None, 2])
def test_a_worker_sends_no_requests_during_a_pause_and_wakes_at_its_end(
    simulated: SimulatedCluster, limit: int | None
) -> None:
    client = simulated.client()
    others = simulated.client().pipeline()
    queue = client.queue("calls", limit=limit)
    queue.pause()
    puts = [ops.enqueue("calls", ""), ops.enqueue("calls", "", delay_s=1)]
    for second in range(1, 10):
        simulated.at(second, lambda: others.batch(puts) and None)
    simulated.at(20, lambda: others.batch([ops.delete(queue._prefix + PAUSED)]) and None)
    resumed_at = simulated.now + 20
    requests = count_requests(client)
    with take(queue, 30):
        assert requests() == 2
        assert resumed_at < simulated.now < resumed_at + 0.1


def test_a_worker_still_serves_its_other_queues(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    paused = client.queue("paused")
    paused.pause()
    client.batch([ops.enqueue("paused", ""), ops.enqueue("active", "", delay_s=1)])
    (message,) = paused.take_many(9, 5, others=[client.queue("active")])
    message.done()
    assert message.queue == "active"


@pytest.mark.parametrize("priority", [0, -100, 100])
def test_each_message_is_found_and_listed_in_its_state(
    simulated: SimulatedCluster, priority: int
) -> None:
    queue = simulated.client().namespace("shop/").queue("calls", retry_delay_s=900)
    content = {"text": "x" * 5000}

    def put(delay_s: float = 0) -> str:
        return queue.put(json=content, priority=priority, delay_s=delay_s)

    done, dead, retried, taken, ready = (put() for _ in range(5))
    promoted = put(0.5)
    simulated.run_for(1)
    take(queue).done()
    take(queue).fail(DoNotRetry("HTTP 400"))
    take(queue).fail("HTTP 503")
    with take(queue):
        states = {
            "ready": [put(0.5), promoted, ready],
            "delayed": [retried, put(DAY_S)],
            "taken": [taken],
            "dead": [dead],
        }
        simulated.run_for(1)
        for state, ids in states.items():
            found = [queue.message(message_id) for message_id in ids]
            assert list(queue.messages(state)) == found
            for message in found:
                assert (message.state, message.json()) == (state, content)
                assert message.attempts == (message.id in (dead, retried, taken))
    assert queue.message(done) is None
    waiting = queue.message(retried)
    (failure,) = waiting.failures
    assert failure.reason == "HTTP 503"
    assert 900 <= round((waiting.due - failure.time).total_seconds()) <= 990


def test_a_lookup_finds_a_message_that_moves_between_its_reads(simulated: SimulatedCluster) -> None:
    worker = simulated.client().queue("calls", retry_delay_s=900)
    message_id = worker.put("moving")
    client = simulated.client()
    after_each_request(client, lambda: worker.retry_now(message_id) or fail_all(worker))
    for _ in range(3):
        message = client.queue("calls").message(message_id)
        assert [failure.reason for failure in message.failures] == ["HTTP 503"] * message.attempts


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_read_starts_again_after_a_compaction(
    simulated: SimulatedCluster, is_listed: bool
) -> None:
    client, other = simulated.client(), simulated.client()
    queue = client.queue("calls")
    message_id = queue.put("kept", delay_s=DAY_S)
    compactions = (other.admin.compact(other.put("key", "").revision) for _ in range(3))
    after_each_request(client, lambda: next(compactions, None))
    (message,) = queue.messages("delayed") if is_listed else [queue.message(message_id)]
    assert message.text == "kept"


def test_a_listing_of_several_pages_ends_although_its_loop_sends_messages(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    texts = [str(number) for number in range(2 * PAGE_MESSAGES + 1)]
    client.batch([ops.enqueue("calls", text) for text in texts])
    for text, message in zip(texts, queue.messages("ready"), strict=True):
        assert message.text == text
        queue.put("converted")


def test_a_listing_has_each_message_although_others_lie_between_them(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    options = [{}, {"priority": 5}, {"delay_s": DAY_S}, {"group": "customer"}]
    client.batch([ops.enqueue("calls", str(n), **options[n % 4]) for n in range(800)])
    queue = client.queue("calls")
    held = queue.take_many(30, 0)
    taken = {int(message.text) for message in held}

    def listed(state):
        return sorted(int(message.text) for message in queue.messages(state))

    assert listed("taken") == sorted(taken)
    assert listed("ready") == sorted({3, *range(0, 800, 4), *range(1, 800, 4)} - taken)
    assert listed("delayed") == list(range(2, 800, 4))
    assert listed("blocked") == list(range(7, 800, 4))
    queue.done_many(held)


def test_a_listing_continues_with_a_smaller_page_if_large_messages_follow_small_ones(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    sizes = [1] * PAGE_MESSAGES + [1 << 20] * 70
    for size in sizes:
        queue.put(bytes(size))
    assert [message.size_bytes for message in queue.messages("ready")] == sizes


def test_a_listing_continues_with_a_smaller_page_if_its_request_is_too_large(simulated):
    client, name = simulated.client(), "n" * 8000
    for _ in range(40):
        client.batch([ops.enqueue(name, "", priority=number % 2) for number in range(40)])
    assert len(list(client.queue(name).messages("ready"))) == 1600


def test_a_listing_does_not_read_the_bodies_of_other_states(simulated, monkeypatch):
    client = simulated.client()
    client.batch([ops.enqueue("calls", "listed", delay_s=DAY_S), ops.enqueue("calls", "other")] * 9)
    perform, values = client._do, set()

    def recording(*arguments):
        results = perform(*arguments)
        values.update(item.value for result in results for item in result)
        return results

    monkeypatch.setattr(client, "_do", recording)
    assert len(list(client.queue("calls").messages("delayed"))) == 9
    assert b"listed" in values
    assert b"other" not in values


def test_retries_and_postponed_messages_become_ready_but_scheduled_ones_stay(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=DAY_S)
    failed, postponed, dead = (queue.put("") for _ in range(3))
    for reason in ("HTTP 503", RetryAfter(DAY_S), DoNotRetry()):
        take(queue).fail(reason)
    scheduled = queue.put("", delay_s=DAY_S)
    assert not any(map(queue.retry_now, (scheduled, dead, "17")))
    assert [queue.retry_now(failed), queue.retry_now(failed)] == [True, False]
    assert queue.retry_all_now() == 1
    taken = queue.take_many(9, 0)
    queue.done_many(taken)
    assert [(message.id, message.attempts) for message in taken] == [(failed, 2), (postponed, 1)]
    assert (queue.cancel(scheduled), queue.discard(dead), keys_of(client)) == (True, True, [])


@pytest.mark.parametrize("compacts", [False, True])
def test_retrying_all_costs_one_attempt_even_if_the_messages_fail_again_at_once(
    simulated: SimulatedCluster, compacts: bool
) -> None:
    client, other = simulated.client(), simulated.client()
    worker = other.queue("calls", retry_delay_s=900)
    other.batch([ops.enqueue("calls", "")] * 40)
    fail_all(worker)
    after_each_request(client, lambda: fail_all(worker))
    if compacts:
        after_each_request(client, lambda: other.admin.compact(other.put("key", "").revision))
    assert client.queue("calls").retry_all_now() == 40
    assert [message.attempts for message in worker.messages("delayed")] == [2] * 40


def test_a_retry_does_not_copy_a_message_that_has_moved_meanwhile(
    simulated: SimulatedCluster,
) -> None:
    worker = simulated.client().queue("calls", retry_delay_s=900)
    worker.put("")
    fail_all(worker)
    client = simulated.client()
    after_each_request(client, lambda: worker.retry_all_now() and fail_all(worker))
    assert (client.queue("calls").retry_all_now(), worker.count()) == (0, 1)


def test_the_defaults_warn_after_17_minutes_and_give_up_after_14_hours(
    simulated: SimulatedCluster,
) -> None:
    client = simulated.client()
    queue = client.queue("calls")
    client.batch([ops.enqueue("calls", "older, and due earlier", delay_s=100)] * 5)
    message_id = queue.put("failing")
    waited_s = 0.0
    warnings_s = []
    while True:
        fail_all(queue)
        simulated.run_for(0.1)
        if client.activity().findings:
            warnings_s.append(waited_s)
        if (message := queue.message(message_id)).state == "dead":
            break
        waited_s += (message.due - message.failures[-1].time).total_seconds()
        queue.retry_now(message_id)
    assert 17 < warnings_s[0] / 60 < 18.8
    assert 14.1 < waited_s / 3600 < 15.6
    assert message.attempts == 25


@pytest.mark.parametrize("name", [b"calls", "grüße".encode(), b"\xff"])
def test_a_finding_names_a_forgotten_pause_so_that_it_can_be_ended(
    simulated: SimulatedCluster, name: bytes
) -> None:
    client = simulated.client()
    queue = client.namespace(name + b"/").queue(name)
    queue.pause()
    queue.put("", delay_s=1)
    run(advance_messages(queue._backend, 2 * BACKLOG_S))
    (finding,) = client.activity().findings
    assert finding.name == name.decode(errors="surrogateescape")
    assert ("is paused" in finding.text, "--resume" in finding.advice) == (True, True)
    assert client.namespace(finding.namespace).queue(finding.name).resume()


@pytest.mark.parametrize("wrong", [17, None, "", "done", ["ready"]])
def test_invalid_ids_and_states_are_refused_at_the_call(
    simulated: SimulatedCluster, wrong: Any
) -> None:
    queue = simulated.client().queue("calls")
    for method in (queue.message, queue.retry_now, queue.messages):
        with pytest.raises(InvalidRequest, match=r"not a message ID|state must be one of"):
            method(wrong)


def test_a_queue_is_no_longer_listed_after_a_late_success(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    queue = client.queue("calls", retry_delay_s=0.001)
    queue.put("")
    for _ in range(10):
        queue.take(5).fail("HTTP 503")
    queue.take(5).done()
    assert not client.activity().queues


def test_a_listed_dead_letter_can_be_requeued(simulated: SimulatedCluster) -> None:
    queue = simulated.client().queue("calls", max_attempts=1)
    queue.put("")
    fail_all(queue)
    assert [queue.requeue(message) for message in queue.messages("dead")] == [True]

"""A consumer with short calls claims messages ahead, and keeps the promises of its queue."""

import asyncio
import logging
import threading
import time
import warnings
from collections import Counter, defaultdict
from functools import partial

import pytest

from integration.jobs.job_runs import WAIT_S
from integration.jobs.test_consume import Calls, interrupt_all, taken
from metastore import aio, ops
from metastore.client.process.coroutine_runner import run
from metastore.client.queues import slots
from metastore.client.queues.advancing import advance_messages
from metastore.testing.waiting import eventually

QUICK = 10  # the first messages, whose calls return at once


@pytest.fixture
def patient(monkeypatch):
    """Lets no success become old, and no message wait too long, however slow the machine is."""
    for name in ("RECENT_S", "WAIT_S_MAX", "PAUSE_S"):
        monkeypatch.setattr(slots, name, WAIT_S)


@pytest.fixture
def calls():
    made = Calls()
    yield made
    made.gate.set()


def send(client, text, count=1, **options):
    client.batch([ops.enqueue("q", text, **options)] * count)


def consume_and_block(client, calls, concurrency=2, first_max_attempts=None, **options):
    """Returns a consumer that has finished some quick messages, and whose slots all block."""
    queue = client.queue("q", ttl_s=2 * WAIT_S, **options)  # a call must begin within it
    left_count = queue.count() + concurrency
    send(client, "quick", max_attempts=first_max_attempts)
    send(client, "quick", QUICK - 1)
    send(client, "slow", concurrency)
    consumer = queue.consume(
        lambda message: message.text == "quick" or calls(message), concurrency=concurrency
    )
    calls.wait_for(concurrency)
    eventually("the quick ones are done", lambda: queue.count() == left_count)
    return consumer


def wait_for_taken(client, count):
    eventually(f"{count} messages are taken", lambda: len(taken(client)) == count, 10)


def has_stopped_claiming(consumer):
    dispatcher = consumer._dispatcher
    return not dispatcher._settlements and not dispatcher._capacity(dispatcher.renewer.now())


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("cause", ["stop", "slow calls"])
def test_waiting_messages_return_in_order_without_using_an_attempt(
    first, second, calls, monkeypatch, cause
):
    consumer = consume_and_block(first, calls)
    first.batch([ops.enqueue("q", str(number)) for number in range(30)])
    wait_for_taken(first, 2 + QUICK)
    if cause == "stop":
        consumer._dispatcher.stop()
    else:
        monkeypatch.setattr(slots, "RECENT_S", 0)
        monkeypatch.setattr(slots, "WAIT_S_MAX", 0.5)
        consumer._dispatcher.wake()
    wait_for_taken(first, 2)
    returned = second.queue("q").take_many(30)
    assert [(one.text, one.attempts) for one in returned] == [(str(n), 1) for n in range(30)]
    second.queue("q").done_many(returned)
    assert len(calls.messages) == 2


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize(
    "options", [{"concurrency": 1}, {"limit": 20}, {"max_attempts": 1}, {"first_max_attempts": 1}]
)
def test_nothing_is_claimed_ahead_with_one_slot_a_limit_or_one_attempt(
    first, calls, monkeypatch, options
):
    if "max_attempts" in options:  # their successes do not count, even after the pause
        monkeypatch.setattr(slots, "PAUSE_S", 0)
    consumer = consume_and_block(first, calls, **options)
    send(first, "later", 30)
    eventually("it claims no more", partial(has_stopped_claiming, consumer), 5)
    assert len(taken(first)) == len(calls.messages)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("reason", ["the sender's limit", "the worker's limit", "a crash"])
def test_a_message_that_cannot_afford_a_crash_never_waits(first, second, calls, reason):
    other = second.queue("q", max_attempts=None, retry_delay_s=3600)
    options = {"max_attempts": 1} if reason == "the sender's limit" else {}
    message_id = other.put("precious", **options)
    if reason == "a crash":
        interrupt_all(first)
        with other.consume(print):
            eventually("the crash is recorded", lambda: list(other.messages("delayed")))
    held = other.take(0) if reason != "a crash" else None
    if reason == "the worker's limit":
        held.fail("no")
    consumer = consume_and_block(first, calls, max_attempts=2 if "worker" in reason else 25)
    attempts = other.message(message_id).attempts
    if reason == "the sender's limit":
        held.release()
        attempts -= 1
    else:
        run(advance_messages(first._make_backend(), 7200))
    eventually("it pauses claiming ahead", partial(has_stopped_claiming, consumer), 5)
    wait_for_taken(first, 2)
    found = other.message(message_id)
    assert (found.state, found.attempts) == ("ready", attempts)
    calls.gate.set()
    calls.wait_for(3)
    assert (calls.messages[2].id, calls.messages[2].attempts) == (message_id, attempts + 1)


@pytest.mark.usefixtures("patient")
def test_a_message_that_expires_while_it_waits_is_not_started(first, calls):
    consume_and_block(first, calls)
    message_id = first.queue("q").put("late", expires_s=1)
    wait_for_taken(first, 3)
    expires = first.queue("q").message(message_id).expires
    eventually("it has expired", lambda: time.time() > expires.timestamp() + 0.5)
    calls.gate.set()
    eventually("the queue is empty", lambda: not first.queue("q").count())
    assert (len(calls.messages), first.queue("q").dead_letters()) == (2, [])


@pytest.mark.usefixtures("patient")
def test_a_waiting_message_is_cancelled_like_a_running_one(first, calls):
    consumer, queue = consume_and_block(first, calls), first.queue("q")
    message_id = queue.put("cancelled")
    wait_for_taken(first, 3)
    assert (queue.cancel(message_id), queue.cancel(message_id, running=True)) == (False, True)
    dispatcher = consumer._dispatcher
    eventually("it has noticed", lambda: any(call.is_cancelled for call in dispatcher.calls), 10)
    calls.gate.set()
    eventually("the queue is empty", lambda: not queue.count())
    assert len(calls.messages) == 2


def test_an_idle_worker_gets_the_messages_that_wait_behind_slow_calls(
    first, second, calls, monkeypatch
):
    monkeypatch.setattr(slots, "RECENT_S", WAIT_S)
    consume_and_block(first, calls)
    lease = taken(first)[0].lease
    with first.watch("_queues/q/#taken/", prefix=True) as watch:
        send(first, "waiting")
        assert next(watch).item.lease == lease
        monkeypatch.setattr(slots, "RECENT_S", 0)
    with second.queue("q").take(5) as message:
        assert (message.text, message.attempts) == ("waiting", 1)


class Tracker:
    """Records the order of each group's calls, and the most that ran at once."""

    def __init__(self):
        self.order, self.most = defaultdict(list), Counter()
        self._running, self._lock = Counter(), threading.Lock()

    def enter(self, message, worker):
        with self._lock:
            self.order[message.group].append(int(message.text))
            for key in (message.group, worker):
                self._running[key] += 1
                self.most[key] = max(self.most[key], self._running[key])

    def leave(self, message, worker):
        with self._lock:
            self._running.subtract((message.group, worker))


@pytest.mark.usefixtures("patient")
def test_claiming_ahead_keeps_each_concurrency_and_each_groups_limit_and_order(node, first):
    tracker, count = Tracker(), 1500

    def plain(message):
        tracker.enter(message, "plain")
        time.sleep(0.001)
        tracker.leave(message, "plain")

    async def coroutine(message, worker="coroutine"):
        tracker.enter(message, worker)
        await asyncio.sleep(0.001)
        tracker.leave(message, worker)

    async def main():
        async with aio.Client(node.endpoints) as client:
            queue = client.queue("q")
            for function in (plain, coroutine, lambda message: coroutine(message, "returned")):
                queue.consume(function, concurrency=3)
            await asyncio.to_thread(
                eventually, "all are done", lambda: not first.queue("q").count()
            )

    for start, options in enumerate([{}, {"group": "limited", "group_limit": 2}]):
        first.batch([ops.enqueue("q", str(n), **options) for n in range(start, count, 2)])
    first.batch([ops.enqueue("q", str(n), group=f"g{n % 50}") for n in range(count)])
    asyncio.run(main())
    assert [tracker.most[one] for one in ("plain", "coroutine", "returned")] == [3, 3, 3]
    assert tracker.most["limited"] <= 2
    assert sorted(tracker.order[None] + tracker.order["limited"]) == list(range(count))
    for number in range(50):
        expected = list(range(number, count, 50))
        assert (tracker.order[f"g{number}"], tracker.most[f"g{number}"]) == (expected, 1)


@pytest.mark.usefixtures("patient")
def test_a_call_that_hangs_passes_its_slot_on_at_its_time_limit(first, calls):
    queue, seen = first.queue("q", retry_delay_s=3600), []
    send(first, "quick", QUICK)
    send(first, "slow", 2)
    send(first, "waiting", 3)
    queue.consume(
        lambda message: calls(message) if message.text == "slow" else seen.append(message),
        concurrency=2,
        time_limit_s=0.5,
    )
    eventually("only the slow ones are left", lambda: queue.count() == 2, 8)
    assert [one.attempts for one in seen] == [1] * (QUICK + 3)


@pytest.mark.usefixtures("patient")
def test_the_end_of_the_event_loop_starts_no_waiting_message(node, first, caplog):
    seen = []

    async def work(message):
        seen.append(message.text)
        if message.text == "slow":
            await asyncio.sleep(WAIT_S)

    async def main():
        aio.Client(node.endpoints).queue("q").consume(work, concurrency=2)
        await asyncio.to_thread(
            eventually, "many wait", lambda: seen.count("slow") == 2 and len(taken(first)) > 100
        )

    send(first, "quick", 200)
    send(first, "slow", 2)
    send(first, "waiting", 200)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", RuntimeWarning)
        asyncio.run(main())
        wait_for_taken(first, 0)
    assert "waiting" not in seen
    assert {one.attempts for one in first.queue("q").messages("ready")} == {0}
    assert [one for one in caught if one.category is RuntimeWarning] == []
    assert [one.message for one in caplog.records if one.levelno >= logging.ERROR] == []


def test_the_end_of_a_call_costs_no_look_at_the_others(first, calls, monkeypatch):
    queue, looked_at = first.queue("q"), []
    send(first, "slow", 50)
    consumer = queue.consume(lambda one: one.text == "quick" or calls(one), concurrency=51)
    calls.wait_for(50)
    look = consumer._dispatcher._maybe_withdraw
    monkeypatch.setattr(
        consumer._dispatcher, "_maybe_withdraw", lambda *given: looked_at.append(1) or look(*given)
    )
    for _ in range(5):
        queue.put("quick")
        eventually("it is done", lambda: queue.count() == 50)
    assert len(looked_at) < 50

"""`consume` on a real node: batches, failures, time limits, stops, and processes that die."""

import asyncio
import contextvars
import gc
import logging
import shutil
import threading
import weakref
from contextlib import suppress
from functools import partial
from typing import Any
from unittest import mock

import pytest

from integration.jobs.job_runs import WAIT_S, job_of, wait_for_stop
from metastore import (
    Client,
    ConsumedMessage,
    DoNotRetry,
    InvalidRequest,
    LeaseLost,
    RequestRefused,
    RetryAfter,
    TimedOut,
    Unavailable,
    aio,
    ops,
)
from metastore.client.leases.lease_state import LeasedKey, LeaseInDoubt
from metastore.client.process.coroutine_runner import run
from metastore.client.queues import consumer as consumers
from metastore.client.queues import poison, slots
from metastore.client.queues.advancing import advance_messages
from metastore.client.runs import shutdown
from metastore.client.runs.runner import RunnerBackend
from metastore.testing import LocalCluster
from metastore.testing.clock import is_idle, refresh
from metastore.testing.waiting import eventually
from metastore.transport.protocol.operations import Claim


class Calls:
    """The function of a consumer, which records its messages. While `gate` is closed, it waits."""

    def __init__(self) -> None:
        self.messages: list[ConsumedMessage] = []
        self.gate = threading.Event()

    def __call__(self, message: ConsumedMessage) -> None:
        self.messages.append(message)
        assert self.gate.wait(WAIT_S)

    def wait_for(self, count: int) -> None:
        eventually(f"call {count} begins", lambda: len(self.messages) >= count)


def fill(client: Client, count: int) -> None:
    client.batch([ops.enqueue("q", str(number)) for number in range(count)])


def taken(client: Client) -> list[Any]:
    return list(client.range("_queues/q/#taken/", prefix=True))


def interrupt_all(client: Client, name: bytes = b"q") -> None:
    """Has the effect of a process that takes all messages and dies."""
    lease = client.lease(60)
    client.batch([Claim(b"_queues/%s/#" % name, 100, lease.id, None)])
    lease.revoke()


def settle(consumer: Any) -> None:
    refresh(consumer._dispatcher)
    eventually("the consumer is idle", lambda: is_idle(consumer._dispatcher))


def test_consumers_share_the_limit_and_take_over_the_slots_of_a_dead_worker(first: Client) -> None:
    calls, queue, lease = Calls(), first.queue("q", limit=3), first.lease(60)
    fill(first, 20)
    first.batch([Claim(b"_queues/q/#", 2, lease.id, 3)])
    with queue.consume(calls, concurrency=2), queue.consume(partial(calls), concurrency=2):
        calls.wait_for(1)
        queue.put("urgent", priority=1)
        lease.revoke()
        calls.wait_for(3)
        assert len(taken(first)) == 3
        assert sorted(message.text for message in calls.messages) == ["2", "3", "urgent"]
        calls.gate.set()


def test_a_consumer_that_keeps_failing_yields_its_slot_and_then_resumes(first: Client) -> None:
    queue, calls = first.queue("q", limit=1, max_attempts=None), []

    def broken(message: ConsumedMessage) -> None:
        calls.append(message.id)
        raise RetryAfter(0)

    fill(first, 5)
    with queue.consume(broken):
        eventually("it has the slot", lambda: calls)
        assert first.activity().queues[0].consumers[0].limit == 1
        lease = first.lease(60)
        claim = Claim(b"_queues/q/#", 1, lease.id, 1)
        eventually("another worker gets the slot", lambda: first.batch([claim])[0].messages)
        count = len(calls)
        lease.revoke()
        eventually("it resumes", lambda: len(calls) > count)


def test_a_consumer_claims_what_it_can_begin_and_ends_messages_with_its_next_claim(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests, perform, calls = [], RunnerBackend.perform, Calls()

    def recorded(backend: RunnerBackend, operations: Any, *more: Any) -> Any:
        requests.append(type(operations[-1]))
        return perform(backend, operations, *more)

    monkeypatch.setattr(RunnerBackend, "perform", recorded)
    for name in ("RECENT_S", "WAIT_S_MAX"):  # so that the capacity never shrinks
        monkeypatch.setattr(slots, name, WAIT_S)
    fill(first, 200)
    with first.queue("q").consume(calls, concurrency=8) as consumer:
        calls.wait_for(8)
        assert len(taken(first)) == 8
        (listed,) = first.activity().queues[0].consumers
        assert (listed.concurrency, listed.function) == (8, f"{__name__}:Calls")
        calls.gate.set()
        settle(consumer)
        assert set(requests[1:]) == {Claim}
    assert sorted(int(message.text) for message in calls.messages) == list(range(200))
    eventually("no key is left", lambda: not first.range("", prefix=True))


@pytest.mark.smoke
def test_an_idle_consumer_wakes_for_new_and_for_delayed_messages(first: Client) -> None:
    queue, calls = first.queue("q"), Calls()
    calls.gate.set()
    settle(queue.consume(calls))
    queue.put("tomorrow", delay_s=86400)
    for count, delay_s in enumerate((0, 0.05), 1):
        queue.put("soon", delay_s=delay_s)
        calls.wait_for(count)
    run(advance_messages(first._make_backend(), 86400))
    calls.wait_for(3)
    assert [message.text for message in calls.messages] == ["soon", "soon", "tomorrow"]


@pytest.mark.smoke
def test_failures_and_dead_letters_are_logged_and_stored(
    first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    queue = first.queue("q", max_attempts=2, retry_delay_s=0)
    queue.put("poison")
    settle(queue.consume(lambda message: int(message.text)))
    (dead,) = queue.dead_letters()
    assert ["int(message.text)" in one.traceback for one in dead.failures] == [True, True]
    errors = [one for one in caplog.records if one.levelno == logging.ERROR]
    assert [one.exc_info and one.exc_info[0] for one in errors] == [ValueError, ValueError, None]
    assert "dead letters" in errors[-1].message


def test_a_function_chooses_the_retry_and_only_its_bugs_are_logged_with_a_traceback(
    first: Client, caplog: pytest.LogCaptureFixture
) -> None:
    async def request(message: aio.ConsumedMessage) -> None:
        if message.text == "429":
            raise RetryAfter(0) if message.postponements < 5 else DoNotRetry("gave up")
        if message.text == "400":
            raise DoNotRetry("HTTP 400")
        raise RetryAfter(message.text)  # type: ignore[arg-type]

    async def call(message: aio.ConsumedMessage) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(request(message))

    queue = first.queue("q", max_attempts=3, retry_delay_s=600)
    for text in ("429", "400", "30"):
        queue.put(text)
    consumer = queue.consume(call)
    eventually("the retries are over", lambda: len(list(queue.dead_letters())) == 2)
    settle(consumer)
    dead = [(one.attempts, one.reason) for one in queue.dead_letters()]
    assert (dead, queue.count()) == ([(1, "DoNotRetry: gave up"), (1, "DoNotRetry: HTTP 400")], 1)
    (traced,) = (one for one in caplog.records if one.exc_info)
    assert "must be a number of seconds" in caplog.handler.format(traced)
    others = [one for one in caplog.records if one.levelno > logging.INFO and one is not traced]
    assert ["dead letters" in one.message for one in others] == [True, True]


def test_a_call_that_exceeds_its_time_limit_fails_and_is_repeated_with_a_higher_token(
    first: Client,
) -> None:
    queue, calls = first.queue("q", max_attempts=2, retry_delay_s=0), Calls()
    queue.put("hangs")
    queue.consume(calls, time_limit_s=0.05)
    (dead,) = eventually("it is dead", queue.dead_letters)
    calls.wait_for(2)
    earlier, later = sorted(calls.messages, key=lambda one: one.attempts)  # threads can overtake
    assert (earlier.stop.is_set(), earlier.fencing_token < later.fencing_token) == (True, True)
    assert TimedOut.__name__ in dead.reason
    calls.gate.set()


def test_a_stopped_consumer_returns_its_messages_without_an_attempt(
    first: Client, second: Client
) -> None:
    def work(message: ConsumedMessage) -> None:
        begun.append(message)
        wait_for_stop(message)
        if message.text == "0":
            message.check()

    begun: list[ConsumedMessage] = []
    fill(first, 2)
    first.queue("q").consume(work, concurrency=2)
    eventually("both run", lambda: len(begun) == 2)
    first.close()
    with second.queue("q").take(WAIT_S) as message:
        assert (message.text, message.attempts, second.queue("q").count()) == ("0", 1, 1)


def test_a_success_after_a_lost_lease_prevents_further_attempts(
    first: Client, second: Client
) -> None:
    calls, queue = Calls(), second.queue("q")
    queue.put("slow")
    consumer = first.queue("q").consume(calls)
    calls.wait_for(1)
    second.admin.revoke(taken(second)[0].lease)
    other = queue.take(WAIT_S)
    calls.gate.set()
    settle(consumer)
    other.fail()
    assert (len(calls.messages), queue.count()) == (1, 0)


def test_a_success_after_a_lost_lease_ends_the_wait_of_its_group(
    first: Client, second: Client
) -> None:
    calls, queue = Calls(), second.queue("q", retry_delay_s=3600)
    for text in ("slow", "next"):
        queue.put(text, group="ann")
    with first.queue("q").consume(calls):
        calls.wait_for(1)
        second.admin.revoke(taken(second)[0].lease)
        queue.take(WAIT_S).fail()
        calls.gate.set()
        calls.wait_for(2)
    assert [(one.text, one.group) for one in calls.messages] == [("slow", "ann"), ("next", "ann")]


def test_coroutines_get_the_messages_of_a_group_in_order_and_no_duplicate(
    node: LocalCluster,
) -> None:
    async def main() -> list[str]:
        seen: asyncio.Queue[str] = asyncio.Queue()

        async def work(message: aio.ConsumedMessage) -> None:
            if message.text == "a" and message.attempts == 1:
                raise ConnectionError
            seen.put_nowait(message.text)

        async with aio.Client(node.endpoints) as client:
            queue = client.queue("q", retry_delay_s=0.05)
            for text in "abac":
                await queue.put(text, group="ann", unique=text, unique_for_s=60)
            async with queue.consume(work, concurrency=4):
                return [await asyncio.wait_for(seen.get(), WAIT_S) for _ in range(3)]

    assert asyncio.run(main()) == ["a", "b", "c"]


def test_a_consumer_repeats_a_late_success_that_meets_an_outage(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def fail_once(*_: object) -> None:
        monkeypatch.undo()
        raise Unavailable("no reply")

    calls, queue = Calls(), second.queue("q")
    queue.put("slow")
    consumer = first.queue("q", ttl_s=600).consume(calls)
    calls.wait_for(1)
    second.delete(taken(second)[0].key)
    other = queue.take(WAIT_S)
    monkeypatch.setattr(RunnerBackend, "txn", fail_once)
    calls.gate.set()
    settle(consumer)
    other.fail()
    assert queue.count() == 0
    assert "cannot run" not in caplog.text


@pytest.mark.long
def test_a_consumer_waits_through_an_outage_that_outlasts_its_lease() -> None:
    with LocalCluster(nodes=1) as cluster:
        calls, client = Calls(), cluster.client(timeout_s=WAIT_S)
        fill(client, 2)
        consumer = cluster.client(timeout_s=1).queue("q", ttl_s=3, retry_delay_s=0).consume(calls)
        calls.wait_for(1)
        cluster.kill(1)
        assert wait_for_stop(calls.messages[0])
        calls.gate.set()
        cluster.start(1)
        eventually("both messages are done", lambda: not client.queue("q").count())
        assert [message.text for message in calls.messages] == ["0", "1"]
        assert consumer.stop()


def test_an_interrupted_message_waits_before_its_next_attempt(first: Client) -> None:
    calls = Calls()
    calls.gate.set()
    fill(first, 1)
    interrupt_all(first)
    settle(first.queue("q", retry_delay_s=600).consume(calls))
    assert calls.messages == []
    run(advance_messages(first._make_backend(), 660))
    calls.wait_for(1)
    assert calls.messages[0].attempts == 2


@pytest.mark.parametrize(("max_attempts", "deaths"), [(2, 1), (None, 2)])
def test_messages_whose_process_has_died_run_alone(
    first: Client, max_attempts: int | None, deaths: int
) -> None:
    def work(message: ConsumedMessage) -> None:
        seen.append((message.attempts, len(taken(first))))

    seen: list[tuple[int, int]] = []
    fill(first, 5)
    for _ in range(deaths):
        interrupt_all(first)
    queue = first.queue("q", max_attempts=max_attempts, retry_delay_s=0)
    settle(queue.consume(work, concurrency=8))
    assert (seen, queue.count()) == ([(deaths + 1, 1)] * 5, 0)


def test_a_poison_message_does_not_start_beside_a_long_last_attempt(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(poison, "ALONE_S_MAX", 0.05)
    queue, calls = first.queue("q", max_attempts=2, retry_delay_s=0), Calls()
    fill(first, 2)
    interrupt_all(first)
    with queue.consume(calls, concurrency=8):
        eventually("one is put off", lambda: first.range("_queues/q/#timed/", prefix=True))
        calls.wait_for(1)
        assert len(calls.messages) == 1
        calls.gate.set()
        calls.wait_for(2)
    assert [message.attempts for message in calls.messages] == [2, 2]


def test_the_poison_messages_of_two_queues_run_one_at_a_time(first: Client) -> None:
    (one, other), calls = (first.queue(name, retry_delay_s=0) for name in "qr"), Calls()
    first.batch([ops.enqueue("q", ""), ops.enqueue("r", "")])
    for _ in range(poison.POISON_INTERRUPTIONS):
        interrupt_all(first)
        interrupt_all(first, b"r")
    with one.consume(calls):
        calls.wait_for(1)
        with other.consume(calls):
            is_put_off = partial(first.range, "_queues/r/#timed/", prefix=True)
            eventually("it is put off, or begins", lambda: calls.messages[1:] or is_put_off())
            begun = len(calls.messages)
            calls.gate.set()
            assert begun == 1
            calls.wait_for(2)
    assert [message.attempts for message in calls.messages] == [3, 3]


def test_a_very_late_call_is_logged_with_its_message_and_its_success_raises_the_limit(
    first: Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def limits() -> list[int]:
        return [one.late_after_s for queue in first.activity().queues for one in queue.consumers]

    monkeypatch.setattr(consumers, "LATE_S_MIN", 1)
    queue, calls = first.queue("q"), Calls()
    message_id = queue.put("")
    with queue.consume(calls):
        eventually(
            "it is logged", lambda: f"unusually long: queue='q' id={message_id}" in caplog.text
        )
        assert (
            eventually("it is found", lambda: first.activity().findings)[0].rule == "queue_hanging"
        )
        calls.gate.set()
        eventually("the limit has grown", lambda: min(limits(), default=0) >= 3)


def test_a_coroutine_runs_in_the_event_loop_of_the_program(node: LocalCluster) -> None:
    async def main() -> None:
        loops: asyncio.Queue[object] = asyncio.Queue()
        async with node.aio_client(timeout_s=WAIT_S) as client:
            queue = client.namespace("shop/").queue("q")

            @queue.consume(concurrency=2)
            async def work(_: aio.ConsumedMessage) -> None:
                loops.put_nowait(asyncio.get_running_loop())

            await queue.put("")
            assert await asyncio.wait_for(loops.get(), WAIT_S) is asyncio.get_running_loop()
            empty, late = client.queue("empty"), client.queue("late")
            await late.put("", delay_s=0.05)
            assert await late.done_many(await empty.take_many(2, WAIT_S, others=[late])) == []

    asyncio.run(main())
    assert not node.client().range("", prefix=True)


@pytest.mark.parametrize(
    "options", [{"function": lambda: None}, {"concurrency": 0}, {"time_limit_s": 0}]
)
def test_wrong_arguments_are_refused(first: Client, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest):
        first.queue("q").consume(**{"function": print} | options)


def test_an_executor_that_is_shut_down_fails_a_message_while_the_consumer_goes_on(
    first: Client,
) -> None:
    def handle(message: ConsumedMessage) -> None:
        raise RuntimeError("cannot schedule new futures after interpreter shutdown")

    queue = first.queue("mails", max_attempts=1)
    queue.put("x")
    with queue.consume(handle):
        eventually("the message is dead", queue.dead_letters)


def test_the_variables_of_a_failed_call_are_freed_at_once(
    first: Client, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    def handle(message: ConsumedMessage) -> None:
        large = threading.Event()
        references.append(weakref.ref(large))
        raise ValueError

    monkeypatch.setattr(logging.getLogger("metastore.jobs"), "disabled", True)  # pytest keeps logs
    request.addfinalizer(gc.enable)
    gc.disable()
    queue, references = first.queue("mails", max_attempts=1), list[Any]()
    queue.put("x")
    with queue.consume(handle):
        eventually("it is freed", lambda: references and references[0]() is None)


def test_a_coroutine_that_cancels_itself_has_failed(node: LocalCluster, first: Client) -> None:
    async def handle(message: aio.ConsumedMessage) -> None:
        asyncio.current_task().cancel()
        await asyncio.sleep(WAIT_S)

    async def main() -> None:
        async with node.aio_client() as client:
            client.queue("mails", max_attempts=1).consume(handle)
            await asyncio.to_thread(eventually, "it is dead", first.queue("mails").dead_letters)

    first.queue("mails").put("x")
    asyncio.run(main())


def test_a_late_success_deletes_no_message_of_a_new_store() -> None:
    def handle(message: ConsumedMessage) -> None:
        has_begun.set()
        assert may_end.wait(WAIT_S)

    has_begun, may_end = threading.Event(), threading.Event()
    with LocalCluster(1) as cluster:
        queue = cluster.client(timeout_s=WAIT_S).queue("mails", ttl_s=600)
        message_id = queue.put("old")
        consumer = queue.consume(handle)
        assert has_begun.wait(WAIT_S)
        consumer._dispatcher.stop()  # or it could announce itself in the new store before the put
        cluster.kill(1)
        shutil.rmtree(cluster.data_dir(1))
        cluster.start(1)
        client = cluster.client(timeout_s=WAIT_S)
        assert client.queue("mails").put("new", delay_s=600) == message_id
        may_end.set()
        consumer.stop()
        assert client.get(f"_queues/mails/#bodies/{message_id.zfill(20)}").text == "new"


def test_failures_in_a_full_store_have_short_notes() -> None:
    with LocalCluster(1, settings={"quota_bytes": 1 << 20}) as cluster:
        client = cluster.client(timeout_s=WAIT_S)
        queue = client.queue("mails", max_attempts=1)
        queue.put("x")
        with pytest.raises(RequestRefused, match="space exceeded"):
            [client.put(f"big/{number}", bytes(200_000)) for number in range(10_000)]
        queue.take().fail('"\\' * 500)
        (dead,) = client.range("_queues/mails/#dead/", prefix=True)
        assert len(dead.value) <= 340


def test_a_consumer_can_write_to_a_full_store_up_to_its_ceiling() -> None:
    def forward(message: ConsumedMessage) -> None:
        client.queue("next").put("1")
        client.txn([], [ops.put("a", ""), ops.enqueue("next", "2", group="ann")])
        client.batch([ops.put("b", ""), ops.enqueue("next", "3")])
        for number in range(100):
            client.put(f"results/{number}", bytes(200_000))

    with LocalCluster(1, settings={"quota_bytes": 1 << 20}) as cluster:
        client = cluster.client(timeout_s=WAIT_S)
        queue = client.queue("mails", max_attempts=1)
        queue.put("x")
        client.put("big", bytes(1_100_000))
        eventually("the store is full", client.admin.alarms)
        with queue.consume(forward):
            (dead,) = eventually("a write is refused", queue.dead_letters)
        assert "RequestRefused" in dead.reason
        assert (client.queue("next").count(), len(client.range("results/", prefix=True))) == (3, 5)
        with pytest.raises(RequestRefused, match="space exceeded"):
            queue.put("new work")


def test_only_a_running_consumer_can_write_to_a_full_store() -> None:
    def work(_: ConsumedMessage) -> None:
        contexts.append(contextvars.copy_context())  # as a task that outlives the function has it

    def tick() -> None:
        client.put("from a job", "")

    contexts: list[contextvars.Context] = []
    with LocalCluster(1, settings={"quota_bytes": 1 << 20}) as cluster:
        client = cluster.client(timeout_s=WAIT_S)
        queue = client.queue("mails")
        queue.put("x")
        client.put("big", bytes(1_100_000))
        eventually("the store is full", client.admin.alarms)
        with queue.consume(work):
            eventually("the message is done", lambda: not queue.count())
        with pytest.raises(RequestRefused, match="space exceeded"):
            contexts[0].run(client.put, "later", "")
        with client.every(0.05, tick, name="job"):
            last = eventually("a tick has ended", lambda: job_of(client).last_run)
        assert "space exceeded" in last.error


@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_message_returns_if_its_function_returns_after_it_has_seen_stop(
    first: Client, second: Client, is_coroutine: bool
) -> None:
    def work(message: ConsumedMessage) -> None:
        begun.append(message)
        message.stop.wait(WAIT_S)

    async def work_in_loop(message: aio.ConsumedMessage) -> None:
        begun.append(message)
        while not message.stop.is_set():
            await asyncio.sleep(0.01)

    begun: list[object] = []
    fill(first, 1)
    first.queue("q").consume(work_in_loop if is_coroutine else work)
    eventually("it runs", lambda: begun)
    first.close()
    with second.queue("q").take(WAIT_S) as message:
        assert message.attempts == 1


def test_a_message_returns_if_its_function_swallows_the_exception_of_check(
    first: Client, second: Client
) -> None:
    def work(message: ConsumedMessage) -> None:
        begun.append(message)
        wait_for_stop(message)
        with pytest.raises(LeaseLost):
            message.check()

    begun: list[object] = []
    fill(first, 1)
    first.queue("q").consume(work)
    eventually("it runs", lambda: begun)
    first.close()
    assert second.queue("q").count() == 1


def test_a_function_can_set_stop_to_end_its_own_threads(first: Client) -> None:
    fill(first, 1)
    first.queue("q").consume(lambda message: (message.stop.set(), message.stop.is_set()))
    eventually("the message is done", lambda: not first.queue("q").count())


@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_check_after_the_functions_own_stop_fails_the_attempt(
    first: Client, is_coroutine: bool
) -> None:
    def work(message: Any) -> None:
        attempts.append(message.attempts)
        message.stop.set()
        message.check()

    async def work_in_loop(message: Any) -> None:
        work(message)

    attempts: list[int] = []
    fill(first, 1)
    queue = first.queue("q", max_attempts=2, retry_delay_s=0)
    with queue.consume(work_in_loop if is_coroutine else work):
        eventually("the message is dead", queue.dead_letters)
    assert attempts == [1, 2]


@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_function_can_clear_its_own_stop_but_not_the_clients(
    first: Client, is_coroutine: bool
) -> None:
    def clear(message: Any) -> None:
        message.stop.clear()
        is_checked = False
        with suppress(LeaseLost):
            message.check()
            is_checked = True
        seen.append((message.stop.is_set(), is_checked))

    def work(message: Any) -> None:
        message.stop.set()
        clear(message)
        message.stop.wait(WAIT_S)
        clear(message)

    async def work_in_loop(message: Any) -> None:
        message.stop.set()
        clear(message)
        await message.stop.wait(WAIT_S)
        clear(message)

    seen: list[tuple[bool, bool]] = []
    fill(first, 1)
    with first.queue("q").consume(work_in_loop if is_coroutine else work):
        eventually("it has cleared its own stop", lambda: seen)
    assert seen == [(False, True), (True, False)]


@pytest.mark.parametrize("checks", [False, True])
def test_a_message_with_one_attempt_is_not_repeated_after_it_has_given_up(
    first: Client, second: Client, checks: bool
) -> None:
    def work(message: ConsumedMessage) -> None:
        begun.append(message)
        message.stop.wait(WAIT_S)
        if checks:
            message.check()

    begun: list[object] = []
    fill(first, 1)
    first.queue("q", max_attempts=1).consume(work)
    eventually("it runs", lambda: begun)
    first.close()
    assert second.queue("q").count() == 0
    assert len(second.range("_queues/q/#dead/", prefix=True)) == 1


@pytest.mark.parametrize("checks_again", [False, True])
def test_a_function_has_failed_if_it_returns_after_a_check_in_doubt(
    first: Client, checks_again: bool
) -> None:
    def work(message: ConsumedMessage) -> None:
        with mock.patch.object(LeasedKey, "verify", side_effect=LeaseInDoubt), suppress(Exception):
            message.check()
        if checks_again:
            message.check()

    fill(first, 1)
    queue = first.queue("q", max_attempts=1)
    with queue.consume(work):
        eventually("it has ended", lambda: not queue.count())
    reasons = [one.reason for one in queue.dead_letters()]
    assert ["not confirmed" in one for one in reasons] == ([] if checks_again else [True])


def test_a_timeout_of_close_counts_after_a_with_block_has_stopped_waiting(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutdown, "FINISH_S", 0)
    monkeypatch.setattr(shutdown, "UNWIND_S", 0)
    calls = Calls()
    fill(first, 1)
    with first.queue("q").consume(calls):
        calls.wait_for(1)
    threading.Timer(0.2, calls.gate.set).start()
    first.close(WAIT_S)
    assert second.queue("q").count() == 0

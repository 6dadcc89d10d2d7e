"""How a consumer ends a call whose message is cancelled, or expires before the call begins."""

import asyncio
import logging
import threading
import time
from typing import Any

import pytest

from integration.jobs.job_runs import WAIT_S
from integration.support import hooks
from integration.support.hooks import Events
from metastore import Client, TimedOut, aio, ops
from metastore.client.queues import cancelling
from metastore.client.queues.streaks import streak_of
from metastore.client.runs import runner
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

events, hooked = hooks.events, hooks.hooked


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Collects the reads of the marks."""
    found, read = [], runner.RunnerBackend.range

    async def note(backend: Any, key: bytes, *rest: Any, **options: Any) -> Any:
        found.extend([key] if key.endswith(b"cancelled/") else [])
        return await read(backend, key, *rest, **options)

    monkeypatch.setattr(runner.RunnerBackend, "range", note)
    return found


def wait_for_watch(client: Client) -> None:
    def is_served() -> bool:
        watches = list(client._renewer.driver._router.watching.watches)
        return any(one.key.endswith(b"cancelled/") and one.is_current for one in watches)

    eventually("the marks are watched", is_served)


def returns(message: Any) -> None:
    assert message.stop.wait(WAIT_S)


def raises(message: Any) -> None:
    returns(message)
    message.check()


async def sleeps(_: Any) -> None:
    await asyncio.sleep(WAIT_S)


@pytest.mark.parametrize("function", [returns, raises, sleeps])
@pytest.mark.parametrize("is_watched", [False, True])
def test_a_cancelled_call_is_no_failure(
    first: Client, events: Events, caplog: pytest.LogCaptureFixture, function: Any, is_watched: bool
) -> None:
    queue = first.queue("q", max_attempts=1)
    message_id = queue.put("")
    with queue.consume(function):
        eventually("it is taken", lambda: first.range("_queues/q/#taken/", prefix=True))
        if is_watched:
            wait_for_watch(first)
        assert queue.cancel(message_id, running=True)
        assert events.wait_for(1).outcome == "cancelled"
        eventually("it is deleted", lambda: not queue.count())
    assert (queue.dead_letters(), len(events.attempts)) == ([], 1)
    assert [one.message for one in caplog.records if one.levelno >= logging.WARNING] == []
    assert not streak_of(first._renewer, queue._prefix)._attempts_count
    eventually("the runner ends", lambda: first._renewer not in {one for _, one in runner._RUNNERS})


def test_only_the_marked_call_ends_and_its_group_waits_for_it(node: LocalCluster) -> None:
    async def main() -> None:
        async def work(message: Any) -> None:
            steps.append(message.text)
            if message.text != "next":
                try:
                    await asyncio.sleep(WAIT_S if message.text == "long" else 0)
                    await may_end.wait()
                except asyncio.CancelledError:
                    await asyncio.sleep(0.3)
                    steps.append(f"{message.text} cleaned up")
                    raise

        steps, may_end = [], asyncio.Event()
        async with aio.Client(node.endpoints) as client:
            queue = client.namespace("shop/").queue("q")
            long = await queue.put("long", group="g")
            await queue.put("other")
            await queue.put("next", group="g")
            queue.consume(work, concurrency=3)
            await asyncio.to_thread(eventually, "both run", lambda: len(steps) == 2)
            assert await queue.cancel(long, running=True)
            await asyncio.to_thread(eventually, "the group continues", lambda: "next" in steps)
            may_end.set()
        assert steps == ["long", "other", "long cleaned up", "next"]

    asyncio.run(main())


def test_a_missing_body_stops_no_call(first: Client, events: Events) -> None:
    def work(message: Any) -> None:
        running.append(message)
        assert may_end.wait(WAIT_S)

    queue, running, may_end = first.queue("q"), [], threading.Event()
    queue.put("replaced", unique="u")
    marked = queue.put("marked")
    queue.consume(work, concurrency=2)
    eventually("both run", lambda: len(running) == 2)
    queue.put("new", unique="u", replace=True, delay_s=3600)
    assert queue.cancel(marked, running=True)
    stops = {one.text: one.stop for one in running}
    eventually("the later mark arrives", stops["marked"].peek)
    assert not stops["replaced"].peek()
    may_end.set()
    events.wait_for(2)
    assert [one.outcome for one in events.attempts] == ["succeeded"] * 2


def test_short_calls_read_no_marks_and_long_calls_read_them_once(
    first: Client, reads: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = first.queue("q")
    first.batch([ops.enqueue("q", "") for _ in range(100)])
    monkeypatch.setattr(cancelling, "WATCHED_AFTER_S", WAIT_S)
    with queue.consume(lambda _: None):
        eventually("all are done", lambda: not queue.count())
    assert reads == []
    first.batch([ops.enqueue("q", "") for _ in range(20)])
    monkeypatch.setattr(cancelling, "WATCHED_AFTER_S", 0.01)
    with queue.consume(lambda _: time.sleep(0.05)):
        eventually("all are done", lambda: not queue.count())
    assert len(reads) == 1


def test_a_mark_that_arrives_before_its_claim_keeps_the_call_from_beginning(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def cancel_before_start(dispatcher: Any, taken: list[Any]) -> Any:
        for message in taken:
            assert second.queue("q").cancel(message.id, running=True)
            while not dispatcher._cancels._marks:
                await dispatcher.backend.sleep(0.01)
        return taken

    queue, started = first.queue("q"), []
    queue.put("long")
    consumer = queue.consume(lambda one: (started.append(one.text), returns(one)), concurrency=2)
    wait_for_watch(first)
    monkeypatch.setattr(type(consumer._dispatcher), "_set_aside", cancel_before_start)
    queue.put("cancelled")
    eventually("it is deleted", lambda: queue.count() == 1)
    assert started == ["long"]


def test_an_outage_delays_no_time_limit_and_a_later_cancel_is_noticed() -> None:
    def work(message: Any) -> None:
        running[message.text] = message
        returns(message)

    running: dict[str, Any] = {}
    with LocalCluster(1) as cluster:
        client = cluster.client(timeout_s=WAIT_S)
        limited, other = client.queue("limited", ttl_s=60), client.queue("other", ttl_s=60)
        message_id = other.put("other")
        other.consume(work)
        wait_for_watch(client)
        limited.put("limited")
        limited.consume(work, time_limit_s=2, concurrency=1)
        eventually("it runs", lambda: "limited" in running)
        cluster.kill(1)
        eventually("the time limit ends it", running["limited"].stop.peek, WAIT_S / 2)
        cluster.start(1)
        assert other.cancel(message_id, running=True)
        eventually("the cancel is noticed", running["other"].stop.peek, WAIT_S / 2)


def test_a_message_that_expires_before_its_call_begins_is_not_started(node: LocalCluster) -> None:
    async def main() -> None:
        async def work(message: Any) -> None:
            started.append(message.text)

        async with aio.Client(node.endpoints) as client:
            client.queue("q").consume(work)
            queue.put("", expires_s=1)
            # These calls block the event loop, so the call cannot begin.
            eventually("it is taken", lambda: threaded.range("_queues/q/#taken/", prefix=True))
            time.sleep(1.2)
            await asyncio.to_thread(eventually, "it is dropped", lambda: not queue.count())

    threaded, started = node.client(), []
    queue = threaded.queue("q")
    asyncio.run(main())
    assert (started, queue.dead_letters()) == ([], [])


def test_a_stop_does_not_repeat_a_message_with_its_own_single_attempt(first: Client) -> None:
    queue, has_begun = first.queue("q"), threading.Event()
    queue.put("", max_attempts=1)
    with queue.consume(lambda message: (has_begun.set(), returns(message))):
        assert has_begun.wait(WAIT_S)
    assert (queue.count(), len(queue.dead_letters())) == (0, 1)


@pytest.mark.parametrize("error", [KeyError, TimedOut])
def test_a_cancelled_call_that_fails_or_hangs_leaves_a_warning(first, events, caplog, error):
    queue, seen = first.queue("q"), []

    def work(message):
        seen.append(message.is_cancelled)
        queue.cancel(message.id, running=True)
        eventually("it is cancelled", lambda: message.is_cancelled)
        if error is KeyError:
            raise KeyError
        eventually("its time limit ends it", lambda: not queue.count())

    queue.put("", group="ann")
    with queue.consume(work, time_limit_s=3 if error is TimedOut else None):
        attempt = events.wait_for(1)
    assert (attempt.outcome, type(attempt.error), attempt.group) == ("cancelled", error, "ann")
    (record,) = (one for one in caplog.records if one.levelno >= logging.WARNING)
    assert (record.levelname, type(record.exc_info[1])) == ("WARNING", error)
    assert (seen, events.sends[0].group, queue.dead_letters()) == ([False], "ann", [])

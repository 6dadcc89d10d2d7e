"""A test moves the time of jobs and queues."""

import asyncio
import dataclasses
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from metastore import (
    Client,
    ClientMisused,
    ConsumedMessage,
    InvalidRequest,
    RetryAfter,
    Tick,
    TimedOut,
    aio,
    ops,
)
from metastore.testing import Clock

pytestmark = pytest.mark.metastore(nodes=1)
START = datetime(2020, 1, 1, 12, tzinfo=UTC)


@pytest.fixture
def clock(metastore_store: Client) -> Iterator[Clock]:
    with Clock(START) as made:
        yield made


@pytest.mark.extended
def test_ticks_and_delayed_messages_come_in_their_order(
    metastore_store: Client, clock: Clock
) -> None:
    mails, seen = metastore_store.namespace("shop/").queue("mails"), []

    def digest(tick: Tick) -> None:
        seen.append(f"digest {tick.time:%d %H}")
        mails.put("mail", delay_s=7.5 * 3600)

    metastore_store.every("0 6 * * *", digest)
    mails.consume(lambda _: seen.append(f"mail {clock.now:%d %H}"))
    clock.advance(timedelta(days=3))
    assert seen == ["digest 02 06", "mail 02 13", "digest 03 06", "mail 03 13", "digest 04 06"]
    assert clock.now == START + timedelta(days=3)


@pytest.mark.extended
def test_a_frequent_job_runs_for_its_last_ticks(
    metastore_store: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("metastore.testing.clock.TICKS_MAX", 3)
    minutes = []
    metastore_store.every(60, lambda tick: minutes.append(tick.time.minute), name="frequent")
    clock.advance(3 * 60)
    clock.advance(4 * 60)
    assert minutes == [1, 2, 3, 5, 6, 7]
    metastore_store.queue("mails").put("", delay_s=10.5 * 60)
    clock.advance(50 * 60)
    assert minutes[6:] == [17, 55, 56, 57]


@pytest.mark.extended
@pytest.mark.parametrize("year", [2020, 2100])
def test_the_time_of_a_message_is_that_of_the_clock(metastore_store: Client, year: int) -> None:
    mails, seen = metastore_store.queue("mails"), []
    with Clock(START.replace(year=year)) as clock:
        mails.consume(lambda message: seen.append(message.text))
        mails.put("now", at=clock.now)
        mails.put("later", at=clock.now + timedelta(hours=1))
        clock.advance(1800)
        assert seen == ["now"]
        clock.advance(1800)
        assert seen == ["now", "later"]


@pytest.mark.extended
def test_drain_reports_each_run_that_exceeds_its_time(
    metastore_aio_store: aio.Client, clock: Clock
) -> None:
    async def hang(_message: object) -> None:
        await asyncio.Event().wait()

    async def main() -> list[BaseException]:
        mails = metastore_aio_store.queue("mails", max_attempts=1)
        for _ in range(12):
            await mails.put("")
        mails.consume(hang, time_limit_s=0.1, concurrency=4)
        return await asyncio.to_thread(clock.drain, raises=False)

    assert [type(failure) for failure in asyncio.run(main())] == [TimedOut] * 12


@pytest.mark.extended
def test_the_clock_works_with_a_shared_limit_and_with_cancelled_messages(
    metastore_aio_store: aio.Client, clock: Clock
) -> None:
    mails, seen = metastore_aio_store.queue("mails", limit=1), []

    async def send(message: aio.ConsumedMessage) -> None:
        seen.append((message.text, (await metastore_aio_store.activity()).queues[0].taken_count))

    async def main() -> None:
        ids = [await mails.put(text, delay_s=3600) for text in "abc"]
        async with mails.consume(send, concurrency=3):
            await asyncio.to_thread(clock.advance, 1800)
            assert await mails.cancel(ids[1])
            await asyncio.to_thread(clock.advance, 1801)

    asyncio.run(main())
    assert seen == [("a", 1), ("c", 1)]


@pytest.mark.extended
def test_drain_follows_messages_through_several_queues(
    metastore_store: Client, clock: Clock
) -> None:
    first, second, seen = metastore_store.queue("first"), metastore_store.queue("second"), []

    def count_down(message: ConsumedMessage) -> None:
        seen.append(number := message.json())
        if number:
            second.put(json=number - 1)

    first.consume(count_down)
    second.consume(lambda message: first.put(json=message.json()))
    first.put(json=3)
    first.put(json=9, delay_s=3600)
    assert clock.drain() == []
    assert seen == [3, 2, 1, 0]


@pytest.mark.extended
def test_the_test_gets_the_exceptions_of_runs(metastore_store: Client, clock: Clock) -> None:
    job = metastore_store.every("@daily", lambda: 1 / 0, name="divide")
    with pytest.raises(ZeroDivisionError):
        clock.advance(timedelta(days=3))
    assert clock.now == START + timedelta(hours=12)
    job.stop()

    mails = metastore_store.queue("mails", max_attempts=4, retry_delay_s=600)
    mails.consume(lambda message: {}[message.attempts])
    mails.put("")
    failures = clock.advance(timedelta(days=1), raises=False)
    assert [failure.args for failure in failures] == [(1,), (2,), (3,), (4,)]


def test_expected_exceptions_pass_and_hide_no_other(metastore_store, clock):
    def call(message):
        if message.postponements < 2:
            raise RetryAfter(30)
        raise ExceptionGroup("", [RetryAfter(30), KeyError()])

    calls = metastore_store.queue("calls")
    calls.consume(call)
    calls.put("")
    with pytest.raises(RetryAfter, match="pass expected="):
        clock.drain()
    assert [type(one) for one in clock.advance(45, expected=RetryAfter)] == [RetryAfter]
    with pytest.raises(ExceptionGroup):
        clock.advance(3600, expected=(RetryAfter, OSError))
    assert clock.now < START + timedelta(seconds=61)
    with pytest.raises(InvalidRequest, match="exception class"):
        clock.drain(expected=RetryAfter(1))


def test_the_exception_of_a_frozen_dataclass_reaches_the_test(metastore_store, clock):
    @dataclasses.dataclass(frozen=True)
    class Declined(Exception):
        pass

    def decline(_):
        raise Declined

    async def decline_in_loop(_):
        raise Declined

    for function in (decline, decline_in_loop):
        (payments := metastore_store.queue(function.__name__)).consume(function)
        payments.put("")
    assert len(clock.drain(expected=Declined)) == 2


def test_drain_does_not_give_up_after_many_expected_exceptions(metastore_store, clock, monkeypatch):
    monkeypatch.setattr("metastore.testing.clock.FAILURES_MAX", 1)
    calls = metastore_store.queue("calls")
    calls.consume(lambda _: RetryAfter(60))
    metastore_store.batch([ops.enqueue("calls", "")] * 20)
    assert len(clock.drain(expected=RetryAfter)) == 20


def test_a_message_that_is_postponed_forever_does_not_hang_the_test(
    metastore_store: Client, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def postpone(_: object) -> None:
        raise RetryAfter(0)

    calls = metastore_store.queue("calls")
    for text in "abc":
        calls.put(text)
    with calls.consume(postpone):
        with pytest.raises(RetryAfter):
            clock.drain()
        monkeypatch.setattr("metastore.testing.clock.SILENCE_S_MAX", 0.1)
        with pytest.raises(TimeoutError):
            clock.advance(3600, raises=False)


@pytest.mark.extended
def test_a_coroutine_runs_in_the_loop_of_the_test(
    metastore_aio_store: aio.Client, clock: Clock
) -> None:
    loops = []

    async def note() -> None:
        loops.append(asyncio.get_running_loop())

    async def main() -> None:
        metastore_aio_store.every("@hourly", note)
        with pytest.raises(ClientMisused, match="to_thread"):
            clock.advance(7200)
        await asyncio.to_thread(clock.advance, 7200)
        assert loops == [asyncio.get_running_loop()] * 2

    asyncio.run(main())


def test_a_clock_refuses_to_work_beside_real_stores() -> None:
    with pytest.raises(ClientMisused, match="real store"), Clock():
        pass


@pytest.mark.extended
def test_time_passes_in_a_paused_queue_without_a_delivery(
    metastore_store: Client, metastore_clock: Clock
) -> None:
    seen: list[str] = []
    queue = metastore_store.queue("mails")
    queue.pause()
    queue.consume(lambda message: seen.append(message.text))
    queue.put("reminder", delay_s=60)
    metastore_clock.advance(3600)
    assert seen == []
    queue.resume()
    metastore_clock.drain()
    assert seen == ["reminder"]


def test_a_lookup_counts_an_advance_once(metastore_store: Client, clock: Clock) -> None:
    queue = metastore_store.queue("mails")
    message_id = queue.put("", delay_s=600)
    clock.advance(400)
    assert [message.id for message in queue.messages("delayed")] == [message_id]


def test_the_clock_ages_the_window_of_a_name(metastore_store: Client, clock: Clock) -> None:
    queue = metastore_store.namespace("shop/").queue("mails")
    first = queue.put("", unique="ann", unique_for_s=86_400)
    queue.cancel(first)
    clock.advance(86_000)
    assert queue.put("", unique="ann") == first
    clock.advance(400)
    assert queue.put("", unique="ann") != first


@pytest.mark.extended
def test_messages_expire_and_the_delays_of_a_group_pass(metastore_store, clock):
    mails, seen = metastore_store.queue("mails"), []
    mails.put("first", group="ann", delay_s=3600)
    mails.put("expired", group="ann", expires_s=1800)
    mails.put("second", group="ann", delay_s=7200, expires_s=60)
    mails.put("limited", group="bob", group_limit=2, delay_s=3 * 3600)
    mails.consume(
        lambda message: seen.append((message.text, round((clock.now - START) / timedelta(hours=1))))
    )
    clock.advance(4 * 3600 + 60)
    assert (seen, mails.count()) == ([("first", 1), ("second", 2), ("limited", 3)], 0)

"""A test moves the time of jobs and queues."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from metastore import Client, ClientMisused, ConsumedMessage, Tick, aio
from metastore.testing import Clock

pytestmark = pytest.mark.metastore(nodes=1)
START = datetime(2020, 1, 1, 12, tzinfo=UTC)


@pytest.fixture
def clock(store: Client) -> Iterator[Clock]:
    with Clock(START) as made:
        yield made


def test_ticks_and_delayed_messages_come_in_their_order(store: Client, clock: Clock) -> None:
    mails, seen, frequent = store.namespace("shop/").queue("mails"), [], []

    def digest(tick: Tick) -> None:
        seen.append(f"digest {tick.time:%d %H}")
        mails.put("mail", delay_s=7.5 * 3600)

    store.every("0 6 * * *", digest)
    store.every(1, frequent.append, name="frequent")
    mails.consume(lambda _: seen.append(f"mail {clock.now:%d %H}"))
    clock.advance(timedelta(days=3))
    assert seen == ["digest 02 06", "mail 02 13", "digest 03 06", "mail 03 13", "digest 04 06"]
    assert frequent[-1].time == clock.now == START + timedelta(days=3)
    assert len(frequent) < 100


def test_drain_follows_messages_through_several_queues(store: Client, clock: Clock) -> None:
    first, second, seen = store.queue("first"), store.queue("second"), []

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


def test_the_test_gets_the_exceptions_of_runs(store: Client, clock: Clock) -> None:
    job = store.every("@daily", lambda: 1 / 0, name="divide")
    with pytest.raises(ZeroDivisionError):
        clock.advance(timedelta(days=3))
    assert clock.now == START + timedelta(hours=12)
    job.stop()

    mails = store.queue("mails", max_attempts=4, retry_delay_s=600)
    mails.consume(lambda message: {}[message.attempts])
    mails.put("")
    failures = clock.advance(timedelta(days=1), raises=False)
    assert [failure.args for failure in failures] == [(1,), (2,), (3,), (4,)]


def test_a_coroutine_runs_in_the_loop_of_the_test(aio_store: aio.Client, clock: Clock) -> None:
    loops = []

    async def note() -> None:
        loops.append(asyncio.get_running_loop())

    async def main() -> None:
        aio_store.every("@hourly", note)
        with pytest.raises(ClientMisused, match="to_thread"):
            clock.advance(7200)
        await asyncio.to_thread(clock.advance, 7200)
        assert loops == [asyncio.get_running_loop()] * 2

    asyncio.run(main())


def test_a_clock_refuses_to_work_beside_real_stores() -> None:
    with pytest.raises(ClientMisused, match="real store"), Clock():
        pass

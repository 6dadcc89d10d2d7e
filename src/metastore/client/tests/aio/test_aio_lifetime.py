"""The asyncio client when something ends: cancelled coroutines, closed event loops, and a failed
thread.
"""

import asyncio
import threading
from typing import Any

import pytest

from metastore import ClientMisused, OutcomeUnknown, Unavailable, aio
from metastore.client.aio.bridge import Bridge
from metastore.client.tests.aio_running import eventually

WAIT_S = 10.0


def client_of(cluster: Any, **options: Any) -> aio.Client:
    return aio.Client(cluster.leader.address, **options)


def is_empty(bridge: Bridge) -> bool:
    """Returns whether no call is waiting in the event loop or in the thread."""
    thread = bridge._driving
    assert thread is not None
    return not bridge._pending and not thread._requests_count and not thread._waits


def waiting_calls(client: aio.Client) -> int:
    router = client._bridge._driver._router
    connections = router.nodes.connections.values()
    return len(router.unrouted) + sum(len(connection.in_flight) for connection in connections)


def test_cancelled_calls_are_removed_and_the_session_continues(cluster: Any) -> None:
    async def main() -> None:
        async with client_of(cluster, timeout_s=100) as client:
            await client.put("a", "1")
            cluster.leader.default_act = "ignore"
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.put("b", "2"), 0.02)
            calls = [asyncio.create_task(client.get("c")) for _ in range(100)]
            await eventually(lambda: len(cluster.leader.requests) > 100)
            for call in calls:
                call.cancel()
            await asyncio.wait(calls)
            await eventually(lambda: is_empty(client._bridge) and not waiting_calls(client))
            cluster.leader.default_act = ""
            await client.put("d", "3")  # the session continues after the cancelled calls

    asyncio.run(main())
    headers = cluster.leader.headers
    assert (
        headers[-1].answered_below == headers[-1].sequence
    )  # no request of the session is unanswered


def test_a_call_cancelled_before_it_is_sent_is_never_sent(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    submitted: list[Any] = []

    async def main() -> None:
        async with client_of(cluster) as client:
            await client.put("a", "1")
            submit = client._bridge._driver.submit

            def recorded(calls: Any) -> None:
                submitted.extend(call.operations[0].key for call in calls)
                submit(calls)

            monkeypatch.setattr(client._bridge._driver, "submit", recorded)
            call = asyncio.create_task(client.put("b", "2"))
            await asyncio.sleep(0)
            call.cancel()
            await asyncio.wait([call])
            await client.put("c", "3")

    asyncio.run(main())
    assert submitted == [b"c"]


def test_a_cancelled_call_that_waits_for_a_leader_is_removed(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(1, leader_id=0)

    async def main() -> None:
        async with aio.Client(cluster[1].address, timeout_s=100) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.put("a", "1"), 0.05)
            await eventually(lambda: is_empty(client._bridge) and not waiting_calls(client))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client._bridge.wait(lambda: False, None), 0.05)
            await eventually(lambda: is_empty(client._bridge))

    asyncio.run(main())


def test_the_client_thread_sleeps_while_no_call_is_pending(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with client_of(cluster) as client:
            await client.put("a", "1")
            thread = client._bridge._driving
            assert thread is not None
            await eventually(thread._is_idle)
            turns: list[float] = []
            turn = client._bridge._driver._turn

            def counted(timeout_s: float) -> None:
                turns.append(timeout_s)
                turn(timeout_s)

            monkeypatch.setattr(client._bridge._driver, "_turn", counted)
            await asyncio.sleep(0.12)  # longer than two sweeps of an active driver
            assert len(turns) <= 1
            await client.get("a")
            assert turns

    asyncio.run(main())


def test_an_asyncio_client_can_be_used_in_successive_event_loops(cluster: Any) -> None:
    client = client_of(cluster)

    async def use() -> None:
        await client.put("a", "1")
        cluster.leader.default_act = "ignore"
        lost = asyncio.create_task(client.get("a"))
        await asyncio.sleep(0)
        assert not lost.done()  # cancelled at the end of the event loop
        cluster.leader.default_act = ""

    asyncio.run(use())
    asyncio.run(use())

    async def leave_one_waiting() -> None:
        cluster.leader.default_act = "ignore"
        count = len(cluster.leader.requests)
        lost.append(asyncio.create_task(client.get("a")))
        await eventually(lambda: len(cluster.leader.requests) > count)
        cluster.leader.default_act = ""

    lost: list[Any] = []
    asyncio.run(leave_one_waiting())
    thread = client._bridge._driving
    assert thread is not None
    asyncio.run(eventually(thread._is_idle))  # its result belonged to a closed event loop
    asyncio.run(use())

    async def end() -> None:
        await client.close()
        with pytest.raises(ClientMisused, match="closed"):
            await client.get("a")

    asyncio.run(end())


def test_a_second_event_loop_is_refused_while_the_first_one_is_open(cluster: Any) -> None:
    first, second = asyncio.new_event_loop(), asyncio.new_event_loop()
    client = client_of(cluster)
    first.run_until_complete(client.put("a", "1"))
    for use in (client.get("a"), client.close()):
        with pytest.raises(ClientMisused, match="belongs to another event loop"):
            second.run_until_complete(use)
    assert first.run_until_complete(client.get("a")) is not None
    first.run_until_complete(client.close())
    first.close()
    second.close()


def test_closing_an_asyncio_client_ends_pending_calls_with_an_error(cluster: Any) -> None:
    cluster.leader.default_act = "ignore"

    async def main() -> None:
        client = client_of(cluster, timeout_s=100)
        async with client.watch("a") as watch:
            calls = [
                asyncio.create_task(client.get("a")),
                asyncio.create_task(client.put("a", "1")),
                asyncio.create_task(watch.get()),
            ]
            await eventually(lambda: len(cluster.leader.requests) == 2)
            await client.close()
            ends = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(end) for end in ends] == [Unavailable, OutcomeUnknown, Unavailable]
        await client.close()

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_a_crashed_client_thread_fails_all_pending_and_later_calls(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = set(threading.enumerate())

    async def main() -> None:
        async with client_of(cluster, timeout_s=100) as client:
            await client.put("a", "1")
            cluster.leader.default_act = "ignore"
            async with client.watch("a") as watch:
                calls = [
                    asyncio.create_task(client.get("a")),
                    asyncio.create_task(client.put("a", "2")),
                    asyncio.create_task(watch.get()),
                ]
                await eventually(lambda: len(cluster.leader.requests) == 3)

                def fail(*_: Any) -> None:
                    raise KeyError("surprise")

                monkeypatch.setattr(client._bridge._driver._router, "route", fail)
                ends = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(end) for end in ends] == [Unavailable, OutcomeUnknown, Unavailable]
            assert all("failed with KeyError('surprise')" in str(end) for end in ends)
            with pytest.raises(Unavailable, match="failed with KeyError"):
                await client.get("a")

    asyncio.run(main())
    # Otherwise the thread's exception can reach pytest as a warning of the next test.
    for thread in set(threading.enumerate()) - before:
        if thread.name == "metastore-aio":
            thread.join(WAIT_S)


def test_waking_a_closed_driver_does_nothing(cluster: Any) -> None:
    client = client_of(cluster)
    asyncio.run(client.close())
    client._bridge._driver.wake()

"""The asyncio client with more writes at once than a session can have in flight."""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from metastore import MetastoreError, OutcomeUnknown, Unavailable, aio, ops
from metastore.base import clock
from metastore.client.aio import bridge
from metastore.client.aio.bridge import WriteWindow
from metastore.client.connections.request import PendingRequest
from metastore.client.tests.aio_running import eventually, run
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.operations import Put


def request_until(deadline: float) -> PendingRequest:
    return PendingRequest([ops.put("a", "1")], ReadLevel.LINEARIZABLE, deadline, use_sessions=True)


def test_writes_beyond_the_in_flight_limit_wait_until_earlier_writes_end(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bridge, "UNANSWERED_MAX", 2)
    node = cluster.leader

    def puts_count() -> int:
        return sum(type(operations[0]) is Put for _, operations in node.requests)

    async def body(client: aio.Client) -> None:
        node.script = deque(["hold", "hold"])
        writes = [asyncio.create_task(client.put(str(number), "v")) for number in range(7)]
        await eventually(lambda: len(node.held) == 2)
        await client.get("a")  # reads do not wait for a turn
        assert puts_count() == 2
        node.release()
        await asyncio.gather(*writes)

    run(cluster, body)
    assert len(cluster.data) == 7


def test_the_time_limit_of_a_queued_write_starts_when_the_write_can_be_sent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    time = SimpleNamespace(now=lambda: 10.0)
    monkeypatch.setattr(bridge, "clock", time)
    monkeypatch.setattr(bridge, "UNANSWERED_MAX", 1)

    async def main() -> None:
        window = WriteWindow()
        first, second = request_until(110.0), request_until(110.0)
        await window.acquire(first)
        waiting = asyncio.create_task(window.acquire(second))
        await asyncio.sleep(0)  # until the second write waits
        time.now = lambda: 200.0
        first.finish([[0, 2]])
        window.release(first)
        await waiting
        assert (first.deadline, second.deadline) == (110.0, 300.0)

    asyncio.run(main())


class Timers:
    """Replaces the clock and the timers of the running loop. The window has one slot."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_s = 0.0
        self.pending: list[Callable[[], None]] = []
        monkeypatch.setattr(bridge, "UNANSWERED_MAX", 1)
        monkeypatch.setattr(bridge, "clock", SimpleNamespace(now=lambda: self.now_s))
        monkeypatch.setattr(asyncio.get_running_loop(), "call_later", self._add)

    def _add(self, _: float, function: Callable[..., None], *arguments: object) -> None:
        self.pending.append(partial(function, *arguments))

    async def advance(self, seconds: float, step_s: float = bridge.TICK_S) -> None:
        for _ in range(round(seconds / step_s)):
            await asyncio.sleep(0)
            self.now_s += step_s
            due, self.pending = self.pending, []
            for function in due:
                function()
        await asyncio.sleep(0)


def test_queued_writes_share_one_timer_and_wait_while_others_are_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        timers, window = Timers(monkeypatch), WriteWindow()
        requests = [request_until(5) for _ in range(20)]
        tasks = [asyncio.create_task(window.acquire(request)) for request in requests]
        for request, task in zip(requests[:10], tasks, strict=False):
            await task
            await timers.advance(4)
            assert len(timers.pending) == 1
            request.finish([[0, 2]])
            window.release(request)
        await timers.advance(4.5)
        assert not any(task.done() for task in tasks[11:])
        await timers.advance(1)
        assert all(isinstance(task.exception(), Unavailable) for task in tasks[11:])
        assert not timers.pending

    asyncio.run(main())


def test_a_blocked_event_loop_does_not_use_up_the_time_limit_of_a_queued_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        timers, window = Timers(monkeypatch), WriteWindow()
        await window.acquire(request_until(5))
        waiting = asyncio.create_task(window.acquire(request_until(5)))
        await timers.advance(180, step_s=60)
        assert not waiting.done()

    asyncio.run(main())


def test_a_queued_write_keeps_its_place_and_time_limit_if_the_write_before_it_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        timers, window = Timers(monkeypatch), WriteWindow()
        first, second, third = (request_until(9) for _ in range(3))
        await window.acquire(first)
        tasks = [asyncio.create_task(window.acquire(request)) for request in (second, third)]
        await timers.advance(1)
        first.fail(OutcomeUnknown("no reply arrived in time"))
        window.release(first)
        await tasks[0]
        assert not tasks[1].done()
        assert second.deadline == 9
        window.release(second)
        await tasks[1]

    asyncio.run(main())


def test_a_cancelled_write_gives_its_turn_to_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bridge, "UNANSWERED_MAX", 1)

    async def main() -> None:
        window = WriteWindow()
        requests = [request_until(clock.now() + 9) for _ in range(3)]
        await window.acquire(requests[0])
        tasks = [asyncio.create_task(window.acquire(request)) for request in requests[1:]]
        while len(window._waiting) < 2:
            await asyncio.sleep(0)
        window.release(requests[0])
        tasks[0].cancel()  # its turn has come, but the task has not run since
        with pytest.raises(asyncio.CancelledError):
            await tasks[0]
        await tasks[1]

    asyncio.run(main())


def test_a_queued_write_times_out_if_no_earlier_write_is_answered(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bridge, "UNANSWERED_MAX", 1)
    cluster.leader.script.append("hold")

    async def body(client: aio.Client) -> None:
        first = asyncio.create_task(client.put("a", "1"))
        await eventually(lambda: len(cluster.leader.held) == 1)
        with pytest.raises(Unavailable, match="none of them"):
            await client.put("b", "2", timeout_s=0.01)
        cluster.leader.release()
        await first

    run(cluster, body)


def test_closing_the_client_ends_queued_writes_as_unavailable(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bridge, "UNANSWERED_MAX", 1)
    cluster.leader.script.append("hold")

    async def body(client: aio.Client) -> list[type]:
        writes = [asyncio.create_task(client.put(key, "1")) for key in ("a", "b", "c")]
        await eventually(lambda: len(cluster.leader.held) == 1)
        await client.close()
        ends = await asyncio.gather(*writes, return_exceptions=True)
        return [type(end) for end in ends if isinstance(end, MetastoreError)]

    assert run(cluster, body) == [OutcomeUnknown, Unavailable, Unavailable]

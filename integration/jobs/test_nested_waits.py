"""A wait inside a run ends when that run can no longer finish, and not before."""

import asyncio
import gc
import threading
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from integration.jobs.job_runs import WAIT_S, job_of, wait_for_stop
from metastore import Client, ConsumedMessage, LeaseLost, Unavailable, ops
from metastore.client.leases import gate, lease_task
from metastore.client.leases.background import pause
from metastore.client.leases.lease_state import LeaseState
from metastore.client.leases.sweep import list_keys
from metastore.client.process.coroutine_runner import run
from metastore.client.queues.claims import ClaimRequest
from metastore.client.recipes.acquisition import Acquisition
from metastore.client.recipes.waiter import Waiter
from metastore.client.runs import idleness, shutdown
from metastore.client.runs.calls import Call
from metastore.client.runs.dispatcher import dispatchers
from metastore.client.runs.owner import run_owners
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

WAITS: dict[str, Callable[[Any], Any]] = {
    "lock": lambda client: client.lock("busy").acquire(),
    "semaphore": lambda client: client.semaphore("busy", 1).acquire(),
    "rate limit": lambda client: client.rate_limit("busy", 1, per_s=3600).acquire(),
    "barrier": lambda client: client.barrier("busy", 100).wait(),
    "once": lambda client: client.once("busy", lambda: None),
    "take": lambda client: client.queue("busy").take(),
}
each_wait = pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)


@pytest.fixture(autouse=True)
def patient_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutdown, "UNWIND_S", WAIT_S)


@pytest.fixture
def busy(second: Client) -> Iterator[None]:
    """Makes all WAITS block."""
    has_begun, may_end = threading.Event(), threading.Event()

    def run_once() -> None:
        has_begun.set()
        may_end.wait(2 * WAIT_S)

    for name in ("lock", "semaphore", "rate limit"):
        WAITS[name](second)
    thread = threading.Thread(target=second.once, args=("busy", run_once))
    thread.start()
    assert has_begun.wait(WAIT_S)
    yield
    may_end.set()
    thread.join()


class Waiting:
    """A function that makes one wait, and records how the wait has ended."""

    def __init__(self, wait: Callable[[], object]) -> None:
        self._wait = wait
        self.endings: list[object] = []

    def __call__(self, _: object) -> None:
        try:
            self.endings.append(self._wait())
        except asyncio.CancelledError as error:
            self.endings.append(error)
            raise

    def check_cancelled(self, cause: str) -> None:
        eventually("the wait ends", lambda: self.endings)
        assert isinstance(self.endings[0], asyncio.CancelledError)
        assert cause in str(self.endings[0])


def calls() -> list[Call]:
    return [call for one in dispatchers() for call in list(one._calls)]


def waiting_calls() -> list[Call]:
    return [call for call in calls() if call.is_waiting and not call.is_abandoned]


def wait_for_coroutine() -> None:
    eventually("the coroutine begins", lambda: any(call.task for call in calls()))


def wait_for_waiters(count: int = 1) -> None:
    eventually("the calls wait", lambda: len(waiting_calls()) == count)


def busy_keys(client: Client) -> list[bytes]:
    return [one.key for one in client.range("_", prefix=True) if b"busy/" in one.key and one.lease]


def revoke_owner(client: Client, prefix: str) -> None:
    (lease,) = {one.lease for one in client.range(prefix, prefix=True) if one.lease}
    client.batch([ops.lease_revoke(lease)])


def attempts(client: Client) -> list[int]:
    return [message.attempts for message in client.queue("q").take_many(100, timeout_s=0)]


@each_wait
@pytest.mark.usefixtures("busy")
def test_a_message_that_still_waits_at_the_end_of_close_loses_no_attempt(
    first: Client, second: Client, wait: Any
) -> None:
    count = gate.WAITERS_MAX + 2  # some are held back
    second.batch([ops.enqueue("q", "") for _ in range(count)])
    first.queue("q").consume(Waiting(partial(wait, first)), concurrency=count)
    wait_for_waiters(count)
    first.close(timeout_s=0)
    assert attempts(second) == [1] * count


async def ignore_cancellation(_: object) -> None:
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(WAIT_S)


@each_wait
@pytest.mark.usefixtures("busy")
def test_a_coroutine_that_still_waits_at_the_end_of_close_loses_no_attempt(
    node: LocalCluster, second: Client, wait: Any
) -> None:
    async def main() -> None:
        client = node.aio_client(timeout_s=WAIT_S)

        async def work(_: object) -> None:
            with suppress(asyncio.CancelledError):  # a return must not complete the message
                await wait(client)

        client.queue("q").consume(work)
        await asyncio.to_thread(wait_for_waiters)
        await client.close(timeout_s=0)

    second.queue("q").put("")
    asyncio.run(main())
    assert attempts(second) == [1]


@pytest.mark.parametrize("has_waiting_task", [False, True])
@pytest.mark.usefixtures("busy")
def test_a_coroutine_that_still_works_at_the_end_of_close_keeps_its_lock_and_its_message(
    node: LocalCluster, second: Client, has_waiting_task: bool
) -> None:
    def block() -> None:
        has_begun.set()
        may_end.wait(WAIT_S)

    async def main() -> None:
        client = node.aio_client(timeout_s=WAIT_S)

        async def work(_: object) -> None:
            async with client.lock("ledger", ttl_s=600):
                waits = [WAITS["lock"](client)] if has_waiting_task else []
                await asyncio.gather(*waits, asyncio.to_thread(block))

        client.queue("q", ttl_s=600).consume(work)
        await asyncio.to_thread(has_begun.wait, WAIT_S)
        await client.close(timeout_s=0)
        may_end.set()

    has_begun, may_end = threading.Event(), threading.Event()
    second.queue("q").put("")
    asyncio.run(main())
    assert not second.lock("ledger").acquire(blocking=False)
    assert attempts(second) == []


@pytest.mark.usefixtures("busy")
def test_the_blocking_wait_of_a_child_task_does_not_let_close_cancel_its_run(
    first: Client, second: Client
) -> None:
    async def wait() -> None:
        WAITS["lock"](first)

    async def work(_: object) -> None:
        with first.lock("ledger", ttl_s=600):
            await asyncio.gather(asyncio.to_thread(may_end.wait, WAIT_S), wait())

    may_end = threading.Event()
    first.queue("q").put("")
    first.queue("q").consume(work)
    eventually("the task waits", lambda: len(second.range("_locks/", prefix=True)) == 3)
    first.close(timeout_s=0)
    is_free = second.lock("ledger").acquire(blocking=False)
    may_end.set()
    assert not is_free


@pytest.mark.parametrize("outer", ["consumer", "every"])
def test_a_run_that_outlasts_close_is_abandoned_only_when_it_can_release_nothing(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch, outer: str
) -> None:
    def work(_: object) -> None:
        held = first.lock("ledger", ttl_s=601).acquire()  # its lease is closed last
        assert held is not None
        has_begun.set()
        is_abandoned.wait(WAIT_S)
        with suppress(LeaseLost):
            held.release()
        has_ended.set()

    def unwind_at_once(_: Call) -> None:
        is_abandoned.set()
        has_ended.wait(WAIT_S)

    def delay_close(leadership: Any) -> None:
        is_leading.set()
        leadership.lost.wait(WAIT_S)
        handle._dispatcher.wake()
        eventually("the dispatcher notices the close", lambda: handle._dispatcher.has_ended)

    has_begun, is_leading, is_abandoned, has_ended = (threading.Event() for _ in range(4))
    monkeypatch.setattr(shutdown, "FINISH_S", 0)
    monkeypatch.setattr(Call, "abandon", unwind_at_once)
    first.queue("q").put("")
    consume, every = first.queue("q", ttl_s=600).consume, partial(first.every, 0.05, name="job")
    handle = consume(work) if outer == "consumer" else every(work, ttl_s=600)
    assert has_begun.wait(WAIT_S)
    first.lead_in_background("leader", delay_close)
    assert is_leading.wait(WAIT_S)
    first.close()
    assert has_ended.is_set()
    assert not second.lock("ledger").acquire(blocking=False)
    assert outer == "consumer" or job_of(second).leader is not None


def test_a_sweep_during_close_does_not_take_a_held_lock_for_a_stray_key(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def list_until_closed(lease: LeaseState, *args: Any) -> object:
        listed = await list_keys(lease, *args)
        is_listed.set()
        while not lease.lost_reason:
            await pause(lease.now() + WAIT_S)
        return listed

    is_listed = threading.Event()
    first.lease(600)  # `close` waits for its revocation
    with first.lock("ledger", ttl_s=600):
        monkeypatch.setattr(lease_task, "list_keys", list_until_closed)
        first.lock("other", ttl_s=600).acquire()._held.release_later()  # type: ignore[union-attr]
        assert is_listed.wait(WAIT_S)
        first.close()
        assert not second.lock("ledger").acquire(timeout_s=0.2)


@pytest.mark.parametrize("block", ["lease", "message"])
def test_a_block_that_close_has_cancelled_releases_nothing(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch, block: str
) -> None:
    def work(_: object) -> None:
        held: Any = first.lease(600) if block == "lease" else first.queue("items").take()
        with suppress(asyncio.CancelledError), held:
            if block == "lease":
                first.lock("ledger", lease=held).acquire()
            has_begun.set()
            is_abandoned.wait(WAIT_S)
            raise asyncio.CancelledError
        has_ended.set()

    def unwind_at_once(_: Call) -> None:
        is_abandoned.set()
        has_ended.wait(WAIT_S)

    has_begun, is_abandoned, has_ended = (threading.Event() for _ in range(3))
    monkeypatch.setattr(Call, "abandon", unwind_at_once)
    first.queue("items").put("")
    first.queue("q").put("")
    first.queue("q").consume(work)
    assert has_begun.wait(WAIT_S)
    first.close(timeout_s=0)
    assert has_ended.is_set()
    if block == "lease":
        assert not second.lock("ledger").acquire(blocking=False)
    else:
        assert list(second.queue("items").messages("taken"))


def test_a_blocking_wait_does_not_return_a_lock_once_a_shutdown_has_cancelled_it(
    first: Client, second: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def shut_down(*_: object) -> None:
        dispatchers()[0].stop()
        (call,) = dispatchers()[0].calls
        assert call.is_waiting
        call.abandon()

    monkeypatch.setattr(Acquisition, "_on_win", shut_down)
    work = Waiting(first.lock("ledger", ttl_s=600).acquire)
    first.queue("q").put("")
    with first.queue("q").consume(work):
        work.check_cancelled("stopped")
    eventually("the lock is free", lambda: not second.range("_locks/", prefix=True))


def test_a_coroutine_that_ignores_the_loss_of_its_lease_does_not_complete_its_message(
    first: Client, second: Client
) -> None:
    second.queue("q").put("")
    consumer = first.queue("q", ttl_s=3).consume(ignore_cancellation)
    wait_for_coroutine()
    consumer.stop(timeout_s=0)
    revoke_owner(second, "_queues/q/")
    assert consumer.stop(WAIT_S)
    assert attempts(second) == [2]


def test_a_coroutine_that_ignores_the_end_of_its_event_loop_does_not_complete_its_message(
    node: LocalCluster, second: Client
) -> None:
    async def main() -> None:
        node.aio_client(timeout_s=WAIT_S).queue("q").consume(ignore_cancellation)
        await asyncio.to_thread(wait_for_coroutine)

    second.queue("q").put("")
    asyncio.run(main())
    eventually("the consumer ends", lambda: not dispatchers())
    assert attempts(second) == [1]


def test_a_coroutine_that_ignores_the_end_of_its_event_loop_does_not_complete_once(
    node: LocalCluster, second: Client
) -> None:
    async def work() -> None:
        has_begun.set()
        await ignore_cancellation(None)

    async def main() -> None:
        tasks.append(asyncio.create_task(node.aio_client(timeout_s=WAIT_S).once("job", work)))
        await has_begun.wait()

    has_begun, tasks = asyncio.Event(), list[asyncio.Task[bool]]()
    asyncio.run(main())
    assert second.once("job", lambda: None)


@pytest.mark.parametrize("has_own_loop", [True, False])
def test_a_coroutine_that_cancels_all_other_tasks_completes_its_message(
    node: LocalCluster, first: Client, has_own_loop: bool
) -> None:
    async def work(_: object) -> None:
        others = asyncio.all_tasks() - {asyncio.current_task(), *main_tasks}
        for task in others:
            task.cancel()
        await asyncio.sleep(0)

    async def main() -> None:
        main_tasks.append(asyncio.current_task())
        async with node.aio_client(timeout_s=WAIT_S) as client:
            (first if has_own_loop else client).queue("q").consume(work)
            await asyncio.to_thread(eventually, "it is done", lambda: not first.queue("q").count())

    main_tasks: list[object] = []
    first.queue("q").put("")
    asyncio.run(main())


def test_a_coroutine_that_has_cancelled_itself_completes_its_message_during_a_stop(
    node: LocalCluster, second: Client
) -> None:
    """Some libraries implement a timeout without a call of `uncancel`."""

    async def work(message: Any) -> None:
        asyncio.current_task().cancel()  # type: ignore[union-attr]
        await ignore_cancellation(None)
        has_begun.set()
        await asyncio.Event.wait(message.stop)  # does not count as a look at it

    async def main() -> None:
        async with node.aio_client(timeout_s=WAIT_S) as client:
            client.queue("q").consume(work)
            await has_begun.wait()

    has_begun = asyncio.Event()
    second.queue("q").put("")
    asyncio.run(main())
    assert attempts(second) == []


@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_wait_that_fails_before_its_lost_run_is_abandoned_is_cancelled(
    node: LocalCluster, first: Client, monkeypatch: pytest.MonkeyPatch, is_coroutine: bool
) -> None:
    """After a pause, the waiter can notice the expiry of the shared lease before the renewer."""

    async def fail_with_the_run(*_: object) -> bool:
        (call,) = waiting_calls()
        call.leased.lost_reason = "it expired"  # without waking the renewer
        raise Unavailable("no reply")

    def function(_: object) -> None:
        with suppress(Exception):
            WAITS["lock"](first)

    async def main() -> None:
        async def coroutine(_: object) -> None:
            with suppress(Exception):
                await WAITS["lock"](client)

        async with node.aio_client(timeout_s=WAIT_S) as client:
            client.queue("q", ttl_s=600).consume(coroutine if is_coroutine else function)
            await asyncio.to_thread(eventually, "the call ends", lambda: failures)

    failures: list[BaseException | None] = []
    monkeypatch.setattr(Waiter, "wait", fail_with_the_run)
    monkeypatch.setattr(idleness, "CALL_OBSERVERS", [lambda _, error: failures.append(error)])
    first.queue("q").put("")
    asyncio.run(main())
    assert isinstance(failures[0], asyncio.CancelledError)
    assert first.queue("q").count() == 1


def test_a_coroutine_that_ignores_the_cancellation_of_once_does_not_complete_the_job(
    node: LocalCluster, second: Client
) -> None:
    async def work() -> None:
        has_begun.set()
        await ignore_cancellation(None)

    async def main() -> None:
        async with node.aio_client(timeout_s=WAIT_S) as client:
            task = asyncio.create_task(client.once("job", work))
            await has_begun.wait()
            task.cancel()
            await asyncio.wait((task,))

    has_begun = asyncio.Event()
    asyncio.run(main())
    assert second.once("job", lambda: None)


@pytest.mark.usefixtures("busy")
def test_a_function_that_ignores_errors_does_not_complete_a_cancelled_message(
    first: Client, second: Client
) -> None:
    def work(_: object) -> None:
        with suppress(BaseException):
            WAITS["rate limit"](first)

    second.queue("q").put("")
    first.queue("q").consume(work)
    wait_for_waiters()
    first.close(timeout_s=0)
    assert attempts(second) == [1]


@pytest.mark.usefixtures("busy")
def test_a_shutdown_does_not_repeat_a_waiting_message_that_has_one_attempt(
    first: Client, second: Client
) -> None:
    second.queue("q").put("")
    first.queue("q", max_attempts=1).consume(Waiting(partial(WAITS["lock"], first)))
    wait_for_waiters()
    first.close(timeout_s=0)
    assert len(list(second.queue("q").dead_letters())) == 1


def test_the_end_of_an_event_loop_does_not_repeat_a_message_that_has_one_attempt(
    node: LocalCluster, second: Client
) -> None:
    async def work(_: object) -> None:
        await asyncio.sleep(WAIT_S)

    async def main() -> None:
        node.aio_client(timeout_s=WAIT_S).queue("q", max_attempts=1).consume(work)
        await asyncio.to_thread(wait_for_coroutine)

    second.queue("q").put("")
    asyncio.run(main())
    eventually("the consumer ends", lambda: not dispatchers())
    assert len(list(second.queue("q").dead_letters())) == 1


def test_a_shutdown_waits_for_a_result_that_is_being_stored(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def settle_late(request: ClaimRequest) -> None:
        while not may_settle.is_set():
            await consumer._dispatcher.backend.sleep(0.01)
        await settle(request)

    may_settle, settle = threading.Event(), ClaimRequest.settle
    monkeypatch.setattr(ClaimRequest, "settle", settle_late)
    first.queue("q").put("")
    messages: list[ConsumedMessage] = []
    consumer = first.queue("q").consume(lambda one: (messages.append(one), wait_for_stop(one)))
    eventually("the call begins", lambda: messages)
    consumer.stop(timeout_s=0)
    eventually("the call ends", lambda: not consumer._dispatcher.is_calling)

    async def sleep(_: float) -> None:
        may_settle.set()

    run(shutdown.end_runs(run_owners, 0, sleep))
    assert may_settle.is_set()
    assert first.queue("q").count() == 0


def test_a_stopped_consumer_keeps_waiting_during_its_grace_period(
    first: Client, second: Client
) -> None:
    held = second.lock("busy").acquire()
    assert held is not None
    second.queue("q").put("")
    first.queue("q").consume(Waiting(partial(WAITS["lock"], first)))
    wait_for_waiters()
    closing = threading.Thread(target=first.close, args=(WAIT_S,))
    closing.start()
    assert wait_for_stop(waiting_calls()[0])
    held.release()
    closing.join()
    assert second.queue("q").count() == 0


@each_wait
@pytest.mark.usefixtures("busy")
def test_the_time_limit_ends_a_wait_and_removes_its_key(first: Client, wait: Any) -> None:
    function, before = Waiting(partial(wait, first)), busy_keys(first)
    first.queue("q").put("")
    with first.queue("q", max_attempts=1).consume(function, time_limit_s=WAIT_S) as consumer:
        wait_for_waiters()
        consumer._dispatcher.time_limit_s = 0.001
        consumer._dispatcher.wake()
        function.check_cancelled("time limit")
    eventually("the waiter's key is deleted", lambda: busy_keys(first) == before)


def test_a_call_that_has_timed_out_frees_its_variables(
    first: Client, caplog: pytest.LogCaptureFixture, request: pytest.FixtureRequest
) -> None:
    """A message that the function has taken returns only when nothing refers to it."""
    variables: weakref.WeakSet[threading.Event] = weakref.WeakSet()

    def function() -> None:
        variables.add(variable := threading.Event())
        WAITS["take"](first)
        variable.set()

    caplog.set_level("CRITICAL", "metastore.jobs")  # a captured record would keep the stack
    request.addfinalizer(gc.enable)
    gc.disable()
    first.queue("q").put("")
    with first.queue("q", max_attempts=1).consume(lambda _: function(), time_limit_s=WAIT_S) as one:
        wait_for_waiters()
        one._dispatcher.time_limit_s = 0.001
        one._dispatcher.wake()
        eventually("the variable is freed", lambda: not variables)


def test_a_lock_that_is_granted_just_after_the_cancellation_is_not_used(
    first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def win_late(*_: object) -> bool:
        waiting_calls()[0].abandon()
        return True

    monkeypatch.setattr(Waiter, "wait", win_late)
    function = Waiting(partial(WAITS["lock"], first))
    first.queue("q").put("")
    with first.queue("q").consume(function):
        function.check_cancelled("stopped")
    eventually("the lock is released", lambda: not busy_keys(first))


def test_a_coroutine_does_not_use_a_lock_that_is_granted_just_after_the_cancellation(
    node: LocalCluster, first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def win_late(*_: object) -> bool:
        consumers[0]._dispatcher.stop()
        waiting_calls()[0].abandon()
        return True

    async def main() -> None:
        async def work(_: object) -> None:
            try:
                async with client.lock("busy", ttl_s=600):
                    steps.append("locked")
            finally:
                steps.append("ended")

        async with node.aio_client(timeout_s=WAIT_S) as client:
            consumers.append(client.queue("q").consume(work))
            await asyncio.to_thread(eventually, "the call ends", lambda: steps)
            await asyncio.to_thread(eventually, "it is released", lambda: not busy_keys(first))

    consumers, steps = list[Any](), list[str]()
    monkeypatch.setattr(Waiter, "wait", win_late)
    first.queue("q").put("")
    asyncio.run(main())
    assert steps == ["ended"]


def test_a_message_that_a_coroutine_takes_just_after_the_cancellation_loses_no_attempt(
    node: LocalCluster, first: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def claim_late(request: ClaimRequest, *args: Any) -> None:
        await claim(request, *args)
        for call in waiting_calls():
            if request.taken and request.taken[0].queue == "q":
                dispatchers()[0].stop()
                call.abandon()

    async def main() -> None:
        async def work(_: object) -> None:
            await client.queue("q").take()

        async with node.aio_client(timeout_s=WAIT_S) as client:
            client.queue("outer").consume(work)
            await asyncio.to_thread(eventually, "the consumer ends", lambda: not dispatchers())

    claim = ClaimRequest.claim
    monkeypatch.setattr(ClaimRequest, "claim", claim_late)
    first.queue("outer").put("")
    first.queue("q").put("")
    asyncio.run(main())
    assert attempts(first) == [1]


@pytest.mark.usefixtures("busy")
@pytest.mark.parametrize("outer", ["consumer", "every"])
def test_the_loss_of_the_lease_ends_a_wait(first: Client, outer: str) -> None:
    function = Waiting(partial(WAITS["lock"], first))
    if outer == "consumer":
        first.queue("q").put("")
        first.queue("q", ttl_s=3, max_attempts=1).consume(function)
    else:
        first.every(0.05, function, name="job", ttl_s=3)
    eventually("the function waits", lambda: len(first.range("_locks/", prefix=True)) == 2)
    revoke_owner(first, "_queues/q/" if outer == "consumer" else "_jobs/every/")
    function.check_cancelled("revoked")
    first.close(timeout_s=0)


@pytest.mark.usefixtures("busy")
@pytest.mark.parametrize("outer", ["lead", "once"])
def test_a_caller_whose_run_is_lost_in_a_wait_runs_the_function_again(
    first: Client, outer: str
) -> None:
    def work(_: object) -> bool:
        if not function.endings:
            function(None)
        return True

    function = Waiting(partial(WAITS["lock"], first))
    with ThreadPoolExecutor(1) as executor:
        result = executor.submit(getattr(first, outer), "outer", work, ttl_s=3)
        eventually("the function waits", lambda: len(first.range("_locks/", prefix=True)) == 2)
        revoke_owner(first, "_elections/" if outer == "lead" else "_jobs/once/outer")
        assert result.result(WAIT_S)
    function.check_cancelled("revoked")


def test_a_stopped_leader_can_finish_its_wait(first: Client, second: Client) -> None:
    held = second.lock("busy").acquire()
    assert held is not None
    function = Waiting(partial(WAITS["lock"], first))
    leader = first.lead_in_background("leader", function)
    eventually("the function waits", lambda: len(busy_keys(first)) == 2)
    assert not leader.stop(timeout_s=0)
    held.release()
    assert leader.stop()
    assert not isinstance(function.endings[0], BaseException)


@pytest.mark.parametrize("inner", ["once", "thread"])
def test_the_time_limit_does_not_end_the_wait_of_an_inner_run_or_of_another_thread(
    first: Client, second: Client, inner: str
) -> None:
    def work(_: object) -> None:
        if inner == "once":
            first.once("inner", function)
        else:
            asyncio.run(asyncio.to_thread(function, None))

    function = Waiting(partial(WAITS["lock"], first))
    with second.lock("busy"):
        first.queue("q").put("")
        consumer = first.queue("q", max_attempts=1).consume(work, time_limit_s=WAIT_S)
        eventually("the function waits", lambda: len(busy_keys(first)) == 2)
        (call,) = consumer._dispatcher._calls
        consumer._dispatcher.time_limit_s = 0.001
        consumer._dispatcher.wake()
        eventually("the call times out", lambda: call.is_abandoned)
    eventually("the wait ends", lambda: function.endings)
    assert not isinstance(function.endings[0], BaseException)


def test_a_plain_function_keeps_waiting_if_the_caller_of_once_is_cancelled(
    node: LocalCluster, first: Client, second: Client
) -> None:
    async def main() -> None:
        async with node.aio_client(timeout_s=WAIT_S) as client:
            with second.lock("busy"):
                task = asyncio.create_task(client.once("job", function))
                await asyncio.to_thread(eventually, "it waits", lambda: len(busy_keys(first)) == 2)
                task.cancel()
                await asyncio.sleep(0)
            await asyncio.wait((task,))

    function = Waiting(partial(WAITS["lock"], first))
    asyncio.run(main())
    assert not first.once("job", lambda: None)


@pytest.mark.usefixtures("busy")
def test_cleanup_code_can_wait_after_a_cancellation(first: Client, second: Client) -> None:
    def work(_: ConsumedMessage) -> None:
        try:
            WAITS["rate limit"](first)
        finally:
            with first.lock("cleanup"):
                has_cleaned_up.set()

    has_cleaned_up = threading.Event()
    first.queue("q").put("")
    with first.queue("q").consume(work) as consumer, second.lock("cleanup") as held:
        wait_for_waiters()
        (call,) = waiting_calls()
        consumer.stop(timeout_s=0)
        call.abandon()
        eventually("the cleanup waits", lambda: len(first.range("_locks/c", prefix=True)) == 2)
        call.abandon()
        held.release()
        assert has_cleaned_up.wait(WAIT_S)


@pytest.mark.usefixtures("busy")
def test_a_coroutine_whose_blocking_wait_was_cancelled_can_clean_up(first: Client) -> None:
    async def work(_: object) -> None:
        try:
            WAITS["lock"](first)
        finally:
            await asyncio.sleep(0.01)
            has_cleaned_up.set()

    has_cleaned_up = threading.Event()
    first.queue("q").put("")
    with first.queue("q").consume(work) as consumer:
        eventually("the function waits", lambda: len(first.range("_locks/", prefix=True)) == 2)
        consumer.stop(timeout_s=0)
        waiting_calls()[0].abandon()
    assert has_cleaned_up.is_set()


@pytest.mark.usefixtures("busy")
def test_a_coroutine_is_cancelled_although_the_blocking_wait_of_its_child_task_has_ended(
    first: Client,
) -> None:
    async def wait() -> None:
        WAITS["lock"](first)

    async def work(_: object) -> None:
        async with asyncio.TaskGroup() as group:  # ignores a task that ends with CancelledError
            group.create_task(wait())
        has_continued.set()

    has_continued = threading.Event()
    first.queue("q").put("")
    with first.queue("q").consume(work) as consumer:
        eventually("the task waits", lambda: len(first.range("_locks/", prefix=True)) == 2)
        consumer.stop(timeout_s=0)
        calls()[0].abandon()
    assert not has_continued.is_set()


def test_a_shielded_wait_outlasts_the_cancellation(node: LocalCluster, second: Client) -> None:
    async def main() -> None:
        async with node.aio_client(timeout_s=WAIT_S) as client:

            async def work(_: object) -> None:
                tasks.append(asyncio.create_task(WAITS["lock"](client)))
                with suppress(asyncio.CancelledError):
                    await asyncio.shield(tasks[0])

            with second.lock("busy"):
                client.queue("q").consume(work)
                await asyncio.to_thread(eventually, "it waits", lambda: len(busy_keys(second)) == 2)
                calls()[0].abandon()
            assert await tasks[0]

    tasks: list[asyncio.Task[Any]] = []
    second.queue("q").put("")
    asyncio.run(main())

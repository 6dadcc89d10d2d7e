"""Each call that takes a function, with the usual shapes and endings of such a function.

Every row runs with both clients. A failure must be raised or logged, and nothing else may be.
"""

import asyncio
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial, wraps
from typing import Any

import pytest

from integration.jobs.job_runs import WAIT_S, job_of
from metastore import (
    Client,
    ClientClosed,
    ClientMisused,
    InvalidRequest,
    Leadership,
    LeaseLost,
    aio,
)
from metastore.client.recipes import leader
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

JOBS = ["every", "once", "consume"]
LEADERS = ["lead", "lead_in_background"]
NAME = "work"
TTL_S = 600  # so that no key disappears because its lease expires

type Callback = Callable[..., Any]


@dataclass
class Result:
    """The outcome of one run. Elections store no outcome."""

    stored: str | None = None
    raised: type[BaseException] | None = None
    logged: list[type[BaseException]] = field(default_factory=list)


class Application:
    """Passes a function to one call of one client, and observes the result."""

    def __init__(self, client: Any, observer: Client, caplog: pytest.LogCaptureFixture) -> None:
        self.is_threaded = isinstance(client, Client)
        self._client = client
        self._observer = observer
        self._caplog = caplog

    def run(self, call: str, function: Callback, stop_when: Callable[[], object]) -> Result:
        """Runs until `stop_when` is true, or until a call in the foreground ends by itself."""
        raised = asyncio.run(self._run(call, function, stop_when))
        logged = [record.exc_info[0] for record in self._caplog.records if record.exc_info]
        return Result(self._stored(call), raised, logged)

    def has_finished(self, call: str) -> bool:
        """Returns whether a call in the background has finished a run and dealt with its result."""
        match call:
            case "every":
                return job_of(self._observer).last_run is not None
            case "consume":
                return self._observer.queue(NAME).count() == 0
            case "lead_in_background":
                return self._observer.election(NAME).leader() is None
        return False

    async def _run(
        self, call: str, function: Callback, stop_when: Callable[[], object]
    ) -> type[BaseException] | None:
        try:
            if call in ("once", "lead"):
                method = partial(getattr(self._client, call), NAME, function, ttl_s=TTL_S)
                calling = asyncio.create_task(self._await(method))
                await until(lambda: calling.done() or stop_when())
                await self._await(self._client.close)
                await calling
            else:
                handle = self._start(call, function)
                await until(stop_when)
                assert await self._await(handle.stop)
        except AssertionError, TimeoutError:
            raise
        except (Exception, asyncio.CancelledError) as error:
            return type(error)
        finally:
            await self._await(self._client.close)
        return None

    def _await(self, method: Callback) -> Any:
        return asyncio.to_thread(method) if self.is_threaded else method()

    def _start(self, call: str, function: Callback) -> Any:
        if call == "every":
            job = self._client.every("@yearly", function, name=NAME, ttl_s=TTL_S)
            job_of(self._observer)
            self._observer.job(NAME).run_now()
            return job
        if call == "consume":
            self._observer.queue(NAME).put("")
            return self._client.queue(NAME, max_attempts=1, ttl_s=TTL_S).consume(function)
        return self._client.lead_in_background(NAME, function, ttl_s=TTL_S)

    def _stored(self, call: str) -> str | None:
        if call in LEADERS:
            eventually("it resigns", lambda: self._observer.election(NAME).leader() is None)
            return None
        if call == "consume":
            queue = self._observer.queue(NAME)
            if queue.dead_letters():
                return "failed"
            return "interrupted" if queue.count() else "ok"
        return job_of(self._observer).last_run.outcome


@pytest.fixture(params=["threads", "asyncio"])
def application(
    request: pytest.FixtureRequest,
    node: LocalCluster,
    second: Client,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> Application:
    monkeypatch.setattr(leader, "RETRY_S", 0.02)
    make_client = node.client if request.param == "threads" else node.aio_client
    return Application(make_client(timeout_s=WAIT_S), second, caplog)


async def until(condition: Callable[[], object]) -> None:
    await asyncio.to_thread(eventually, "the run has come far enough", condition)


def stop_of(argument: Any) -> Any:
    return argument.lost if isinstance(argument, Leadership | aio.Leadership) else argument.stop


# Shapes


class Work:
    """A regular and a coroutine method, which record what a wait for the stop returns."""

    def __init__(self) -> None:
        self.waits: list[object] = []

    def regular(self, argument: object) -> None:
        self.waits.append(stop_of(argument).wait(0))

    async def coroutine(self, argument: object) -> None:
        await self.await_stop(stop_of(argument))

    async def await_stop(self, stop: Any) -> None:
        self.waits.append(await stop.wait(0))


def with_session(method: Callback) -> Callback:
    """Returns a function of the same kind as the method, which also needs a session."""

    def regular(argument: object, session: str) -> None:
        method(argument)

    async def coroutine(argument: object, session: str) -> None:
        await method(argument)

    return coroutine if inspect.iscoroutinefunction(method) else regular


def as_function(method: Callback) -> Callback:
    def regular(argument: object) -> None:
        method(argument)

    async def coroutine(argument: object) -> None:
        await method(argument)

    return coroutine if inspect.iscoroutinefunction(method) else regular


def forwarding(function: Callback) -> Callback:
    return wraps(function)(lambda *arguments, **options: function(*arguments, **options))


def supplying(function: Callback) -> Callback:
    return wraps(function)(lambda argument: function(argument, "session"))


SHAPES: dict[str, Callable[[Callback], Callback]] = {
    "function": as_function,
    "lambda": lambda method: lambda argument: method(argument),
    "partial": lambda method: partial(with_session(method), session="session"),
    "method": lambda method: method,
    "forwarding_decorator": lambda method: forwarding(as_function(method)),
    "supplying_decorator": lambda method: supplying(with_session(method)),
}


def check_success(application: Application, call: str, function: Callback, work: Work) -> None:
    def has_finished() -> bool:
        return (call in JOBS or bool(work.waits)) and application.has_finished(call)

    assert application.run(call, function, has_finished) == SUCCESS[call]
    assert work.waits == [False]


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("kind", ["regular", "coroutine"])
@pytest.mark.parametrize("call", JOBS)
def test_a_job_or_consumer_runs_every_shape_of_both_kinds(
    application: Application, call: str, kind: str, shape: str
) -> None:
    work = Work()
    check_success(application, call, SHAPES[shape](getattr(work, kind)), work)


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("call", LEADERS)
def test_a_leader_runs_every_shape_of_its_own_kind(
    application: Application, call: str, shape: str
) -> None:
    work = Work()
    method = work.regular if application.is_threaded else work.coroutine
    check_success(application, call, SHAPES[shape](method), work)


@pytest.mark.parametrize("receiver", ["coroutine", "thread"])
@pytest.mark.parametrize("call", JOBS)
def test_a_lambda_can_pass_on_the_stop_event(
    application: Application, call: str, receiver: str
) -> None:
    work = Work()
    functions = {
        "coroutine": lambda argument: work.await_stop(argument.stop),
        "thread": lambda argument: asyncio.to_thread(work.regular, argument),
    }
    check_success(application, call, functions[receiver], work)


def test_a_wrapped_coroutine_can_leave_a_task_that_waits_for_the_stop(
    application: Application,
) -> None:
    work = Work()

    async def handle(stop: Any) -> None:
        await work.await_stop(stop)
        asyncio.create_task(stop.wait()).cancel()

    check_success(application, "consume", lambda message: handle(message.stop), work)


def test_a_wrapped_coroutine_fails_if_it_does_not_await_the_stop(application: Application) -> None:
    waits = []

    async def handle(stop: Any) -> None:
        waits.append(asyncio.create_task(Work().await_stop(stop)))  # must not hide the next one
        waits.append(stop.wait(0))

    has_finished = partial(application.has_finished, "consume")
    result = application.run("consume", lambda message: handle(message.stop), has_finished)
    waits.pop().close()
    assert result == Result("failed", logged=[ClientMisused])


def generator(_: object) -> Any:
    yield


async def async_generator(_: object) -> Any:
    yield


@pytest.mark.parametrize("kind", ["other_client", "generator"])
@pytest.mark.parametrize("call", LEADERS)
def test_a_leader_refuses_a_function_that_it_cannot_run(
    application: Application, caplog: pytest.LogCaptureFixture, call: str, kind: str
) -> None:
    for_other_client = forwarding(Work().coroutine) if application.is_threaded else repr
    function = generator if kind == "generator" else for_other_client
    result = application.run(call, function, lambda: "function failed" in caplog.text)
    assert result in (Result(raised=InvalidRequest), Result(logged=[InvalidRequest]))


@pytest.mark.parametrize("function", [generator, async_generator])
@pytest.mark.parametrize("call", JOBS)
def test_a_wrapped_generator_fails(application: Application, call: str, function: Callback) -> None:
    result = application.run(call, forwarding(function), partial(application.has_finished, call))
    assert result == failure(ClientMisused)[call]


@pytest.mark.parametrize("kind", [ThreadPoolExecutor, ProcessPoolExecutor])
def test_the_generator_of_an_executors_map_is_a_success(first: Client, kind: Any) -> None:
    with kind(1) as pool:
        assert first.once(NAME, lambda: pool.map(abs, []))


# Endings


async def returns(_: object) -> None: ...


async def raises(_: object) -> None:
    raise OSError("cannot save")


async def awaits_a_cancelled_task(_: object) -> None:
    helper = asyncio.create_task(asyncio.Event().wait())
    helper.cancel()
    await helper


async def checks(argument: Any) -> None:
    argument.check()


async def checks_in_a_task_group(argument: Any) -> None:
    async with asyncio.TaskGroup():
        argument.check()


async def checks_beside_a_failure(argument: Any) -> None:
    try:
        argument.check()
    except LeaseLost as lost:
        raise ExceptionGroup("two tasks", [lost, OSError("cannot save")]) from None


def failure(error: type[BaseException]) -> dict[str, Result]:
    return {
        "every": Result("failed", logged=[error]),
        "once": Result("failed", raised=error),
        "consume": Result("failed", logged=[error]),
        "lead": Result(raised=error),
        "lead_in_background": Result(logged=[error]),
    }


def interruption(error: type[BaseException]) -> dict[str, Result]:
    return {
        "every": Result("interrupted"),
        "once": Result("interrupted", raised=error),
        "consume": Result("failed", logged=[error]),  # its only attempt may have done the work
        "lead": Result(raised=ClientClosed),
        "lead_in_background": Result(),
    }


SUCCESS = dict.fromkeys(JOBS, Result("ok")) | dict.fromkeys(LEADERS, Result())
FAILURES = {raises: failure(OSError), awaits_a_cancelled_task: failure(asyncio.CancelledError)}
ENDINGS_DURING_THE_STOP = {
    returns: interruption(LeaseLost),
    # The stop may have caused the error, and a tick that has failed is not retried.
    raises: failure(OSError) | {"every": Result("interrupted", logged=[OSError])},
    checks: interruption(LeaseLost),
    checks_in_a_task_group: interruption(ExceptionGroup),
    checks_beside_a_failure: failure(ExceptionGroup)
    | {"every": Result("interrupted", logged=[ExceptionGroup])},
}


def adapted(application: Application, call: str, work: Callback) -> Callback:
    """Gives the coroutine its own event loop if the call takes only regular functions."""
    if application.is_threaded and call in LEADERS:
        return lambda leadership: asyncio.run(work(leadership))
    return work


def after_the_stop(ending: Callback, has_begun: threading.Event) -> Callback:
    async def work(argument: Any) -> None:
        has_begun.set()
        if isinstance(argument, Leadership):
            argument.lost.wait(WAIT_S)
        else:
            with suppress(asyncio.CancelledError):  # some stops also cancel the coroutine
                await stop_of(argument).wait(WAIT_S)
        assert stop_of(argument).is_set()
        await ending(argument)

    return work


@pytest.mark.parametrize("ending", FAILURES)
@pytest.mark.parametrize("call", JOBS + LEADERS)
def test_a_failure_is_raised_or_logged(
    application: Application, call: str, ending: Callback
) -> None:
    async def work(argument: object) -> None:
        runs.append(argument)
        await ending(argument)

    def has_finished() -> bool:
        if call == "lead_in_background":
            return len(runs) > 1  # it must lead again
        return application.has_finished(call)

    runs: list[object] = []
    result = application.run(call, adapted(application, call, work), has_finished)
    assert result == FAILURES[ending][call]


@pytest.mark.parametrize("ending", ENDINGS_DURING_THE_STOP)
@pytest.mark.parametrize("call", JOBS + LEADERS)
def test_a_function_that_has_seen_its_stop_does_not_succeed(
    application: Application, call: str, ending: Callback
) -> None:
    has_begun = threading.Event()
    function = adapted(application, call, after_the_stop(ending, has_begun))
    result = application.run(call, function, has_begun.is_set)
    assert result == ENDINGS_DURING_THE_STOP[ending][call]


@pytest.mark.parametrize("call", ["once", "lead"])
def test_a_failure_is_logged_if_the_caller_is_cancelled(
    node: LocalCluster, caplog: pytest.LogCaptureFixture, call: str
) -> None:
    async def main() -> None:
        async with node.aio_client(timeout_s=WAIT_S) as client:
            work = after_the_stop(raises, has_begun)
            calling = asyncio.create_task(getattr(client, call)(NAME, work))
            await until(has_begun.is_set)
            calling.cancel()
            with pytest.raises(asyncio.CancelledError):
                await calling

    has_begun = threading.Event()
    asyncio.run(main())
    (record,) = [one for one in caplog.records if one.exc_info]
    assert record.exc_info[0] is OSError
    assert f"name={NAME!r}" in record.message

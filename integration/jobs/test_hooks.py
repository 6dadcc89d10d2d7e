"""Hooks around the attempts of messages, jobs and `once`, and the context of a failure's log."""

import asyncio
import gc
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import pytest

import metastore
from integration.jobs.job_runs import WAIT_S
from integration.support import hooks
from integration.support.hooks import Events
from metastore import Client, InvalidRequest, LeaseLost, RetryAfter, TimedOut, aio
from metastore.hooks import Attempt
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually

events, hooked = hooks.events, hooks.hooked
VARIABLE = ContextVar("variable", default="-")
OTHER = ContextVar("other", default="-")


@pytest.fixture
def logged() -> Iterator[list[tuple[str, str, str]]]:
    """Collects the event of each warning and error, with both variables as a filter sees them."""
    found: list[tuple[str, str, str]] = []

    class Collect(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            found.append((record.getMessage().partition(":")[0], VARIABLE.get(), OTHER.get()))

    logging.getLogger("metastore").addHandler(handler := Collect(logging.WARNING))
    yield found
    logging.getLogger("metastore").removeHandler(handler)


def set_variable(_: object) -> Iterator[None]:
    with VARIABLE.set("hook"):
        yield


def plain(_: object = None) -> None:
    OTHER.set(f"function under {VARIABLE.get()}")
    raise KeyError


async def coroutine(_: object = None) -> None:
    await asyncio.sleep(0)
    plain()


def returning(_: object = None) -> Any:
    return coroutine()


def run_with(node: LocalCluster, is_async: bool, start: Any, is_done: Callable[[], Any]) -> None:
    async def main() -> None:
        async with aio.Client(node.endpoints) as client:
            start(client)
            await asyncio.to_thread(eventually, "it is done", is_done)

    if is_async:
        asyncio.run(main())
    else:
        start(node.client())
        eventually("it is done", is_done)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("function", [plain, coroutine, returning])
@pytest.mark.parametrize("has_hook", [False, True])
def test_the_log_of_a_failure_sees_the_variables_of_the_hook_and_the_function(
    node: LocalCluster,
    logged: list[Any],
    hooked: Any,
    has_hook: bool,
    function: Any,
    is_async: bool,
) -> None:
    def start(client: Any) -> None:
        client.queue("q", max_attempts=1).consume(function)
        client.every(0.1, function, name="job")

    node.client().queue("q").put("")
    if has_hook:
        hooked(set_variable)
    value = "hook" if has_hook else "-"
    names = ["message failed", "job failed"]
    run_with(node, is_async, start, lambda: {*names} <= {name for name, *_ in logged})
    assert {(name, value, f"function under {value}") for name in names} <= {*logged}


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("function", [plain, coroutine, returning])
def test_a_hook_sees_each_attempt_of_a_message_once(
    node: LocalCluster, events: Events, function: Any, is_async: bool
) -> None:
    queue = node.client().queue("q")
    message_id = queue.put("")

    def start(client: Any) -> None:
        client.queue("q", max_attempts=2, retry_delay_s=0).consume(function)

    run_with(node, is_async, start, queue.dead_letters)
    seen = [(one.kind, one.name, one.queue, one.message_id, one.number) for one in events.attempts]
    assert seen == [("message", "q", "q", message_id, number) for number in (1, 2)]
    assert events.results == [("failed", KeyError)] * 2


def postpone(_: Any) -> None:
    raise RetryAfter(3600)


def outlast_limit(message: Any) -> None:
    threading.Event.wait(message.stop, WAIT_S)  # returns like a success


@pytest.mark.parametrize(
    ("function", "limit_s", "result"),
    [
        (lambda _: None, None, ("succeeded", type(None))),
        (postpone, None, ("postponed", RetryAfter)),
        (outlast_limit, 0.1, ("timed_out", TimedOut)),
    ],
)
def test_every_outcome_but_success_is_raised_at_the_yield(
    first: Client, events: Events, function: Any, limit_s: float | None, result: Any
) -> None:
    queue = first.queue("q", retry_delay_s=3600)
    queue.put("")
    queue.consume(function, time_limit_s=limit_s)
    assert events.wait_for(1).duration_s >= (limit_s or 0) / 2
    assert events.results == [result]


def test_a_function_that_returns_after_a_stop_is_interrupted(first: Client, events: Events) -> None:
    has_begun = threading.Event()
    first.queue("q").put("")
    with first.queue("q").consume(lambda message: (has_begun.set(), message.stop.wait(WAIT_S))):
        assert has_begun.wait(WAIT_S)
    assert events.results == [("interrupted", LeaseLost)]


def test_the_log_of_a_timeout_sees_the_variables(first: Client, logged: Any, hooked: Any) -> None:
    hooked(set_variable)
    queue = first.queue("q", retry_delay_s=3600)
    queue.put("")
    queue.consume(lambda one: (OTHER.set("function"), outlast_limit(one)), time_limit_s=0.5)
    assert eventually("it is logged", lambda: logged) == [("message failed", "hook", "function")]


def test_jobs_and_once_have_their_kinds(first: Client, events: Events, hooked: Any) -> None:
    hooked(set_variable)
    seen = []
    assert first.once("setup", lambda: seen.append(VARIABLE.get()))
    assert (seen, VARIABLE.get()) == (["hook"], "-"), "the caller keeps its own variables"
    with pytest.raises(KeyError):
        first.once("broken", lambda: {}[0])
    with first.every(0.1, lambda: None, name="job"):
        events.wait_for(3)
    assert [(one.kind, one.name, one.number, one.outcome) for one in events.attempts[:3]] == [
        ("once", "setup", 1, "succeeded"),
        ("once", "broken", 1, "failed"),
        ("job", "job", 1, "succeeded"),
    ]


def test_the_log_of_a_cancelled_once_sees_the_variables(
    node: LocalCluster, logged: Any, hooked: Any
) -> None:
    async def main() -> None:
        async def fail_in_cleanup() -> None:
            caller.cancel()
            try:
                await asyncio.sleep(WAIT_S)
            finally:
                plain()

        async with aio.Client(node.endpoints) as client:
            caller = asyncio.create_task(client.once("setup", fail_in_cleanup))
            await asyncio.wait([caller])

    hooked(set_variable)
    asyncio.run(main())
    assert logged == [("job failed", "hook", "function under hook")]


def swallows(_: object) -> Iterator[None]:
    with suppress(BaseException):
        yield


def ignores(_: object) -> Iterator[None]:
    yield from ()


def raises_before(_: object) -> Iterator[None]:
    raise ValueError
    yield


def raises_after(_: object) -> Iterator[None]:
    try:
        yield
    finally:
        raise SystemExit


def yields_twice(_: object) -> Iterator[None]:
    with suppress(KeyError):
        yield
    yield


@pytest.mark.parametrize(
    ("hook", "complaints"),
    [
        (swallows, []),
        (ignores, []),
        (raises_before, ["hook failed"] * 2),
        (raises_after, ["hook failed"] * 2),
        (yields_twice, ["hook yielded more than once"] * 2),
    ],
)
def test_a_hook_changes_no_outcome(
    first: Client, events: Events, hooked: Any, logged: Any, hook: Any, complaints: list[str]
) -> None:
    queue = first.queue("q", max_attempts=1)
    _, bad = queue.put("good"), queue.put("bad")
    hooked(hook)
    with queue.consume(lambda message: {"good": None}[message.text]):
        eventually("both have ended", lambda: not queue.count())
    (letter,) = queue.dead_letters()
    assert (letter.id, letter.reason) == (bad, "KeyError: 'bad'")
    assert "hooks" not in letter.failures[0].traceback.replace(__file__, "")
    assert events.results == [("succeeded", type(None)), ("failed", KeyError)]
    assert [name for name, *_ in logged if name.startswith("hook")] == complaints


@dataclass(frozen=True)
class FrozenError(Exception):
    pass


@pytest.mark.parametrize("kind", [FrozenError, StopIteration])
def test_an_unusual_exception_passes_through_a_hook(
    first: Client, events: Events, hooked: Any, logged: Any, kind: type[Exception]
) -> None:
    @contextmanager
    def generator_based() -> Iterator[None]:
        yield

    @hooked
    def hook(_: object) -> Iterator[None]:
        with generator_based():
            yield

    def fail(_: object) -> None:
        raise kind

    first.queue("q").put("")
    with first.queue("q", retry_delay_s=3600).consume(fail):
        events.wait_for(1)
    assert events.results == [("failed", kind)]
    assert [name for name, *_ in logged] == ["message failed"]


def test_ctrl_c_in_a_hook_reaches_the_caller(first: Client, events: Events, hooked: Any) -> None:
    @hooked
    def interrupted(_: object) -> Iterator[None]:
        raise KeyboardInterrupt
        yield

    with pytest.raises(KeyboardInterrupt):
        first.once("setup", lambda: None)
    assert [kind for _, kind in events.results] == [KeyboardInterrupt]


def test_a_hook_does_not_see_its_own_once(first: Client, events: Events, hooked: Any) -> None:
    seen = []

    @hooked
    def prepare(event: Attempt) -> Iterator[None]:
        seen.append(event.name)
        first.once("before", lambda: None)
        yield
        first.once("after", lambda: None)

    first.once("outer", lambda: first.once("inner", lambda: None))
    assert seen == ["outer", "inner"]
    assert [one.name for one in events.attempts] == ["before", "after", "inner", "outer"]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_that_returns_does_not_resume_the_hooks(
    first: Client, events: Events
) -> None:
    parent, children = os.getpid(), []
    try:
        first.once("fork", lambda: children.append(os.fork()))
    finally:
        if os.getpid() != parent:
            os._exit(sum(one.outcome is not None for one in events.attempts))
    assert os.waitpid(children[0], 0)[1] == 0
    assert events.results == [("succeeded", type(None))]


@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_failed_attempt_is_freed_without_the_garbage_collector(
    first: Client, hooked: Any, monkeypatch: pytest.MonkeyPatch, is_coroutine: bool
) -> None:
    references = []

    def fail(message: object) -> None:
        references.append(weakref.ref(message))
        OTHER.set(value := threading.Event())
        references.append(weakref.ref(value))
        raise KeyError

    async def fail_in_task(message: object) -> None:
        fail(message)

    hooked(set_variable)
    monkeypatch.setattr(logging.getLogger("metastore.jobs"), "disabled", True)  # pytest keeps logs
    queue = first.queue("q", max_attempts=1)
    queue.put("")
    gc.disable()
    try:
        with queue.consume(fail_in_task if is_coroutine else fail):
            eventually("it is dead", queue.dead_letters)
        eventually("all is freed", lambda: not any(one() for one in references))
    finally:
        gc.enable()


def test_a_hook_must_be_a_generator_function_and_is_added_once(first: Client, hooked: Any) -> None:
    async def asynchronous(_: object) -> Any:
        yield

    for wrong in (print, asynchronous, contextmanager(swallows), None):
        with pytest.raises(InvalidRequest, match="generator function"):
            metastore.add_hook(wrong)
    recorder = hooked(hooked(Events()))
    first.once("seen", lambda: metastore.remove_hook(recorder))
    first.once("unseen", lambda: None)
    assert [one.name for one in recorder.attempts] == ["seen"]


def test_a_slow_hook_does_not_fail_work_that_has_finished(first, hooked):
    @hooked
    def slow(event):
        yield
        if isinstance(event, Attempt):
            time.sleep(1.5)

    queue = first.queue("q", max_attempts=1)
    queue.put("")
    with queue.consume(lambda _: None, time_limit_s=1):
        eventually("it has ended", lambda: not queue.count())
    assert queue.dead_letters() == []


def test_a_hook_that_hangs_does_not_stall_a_consumer_with_a_time_limit(first, hooked, monkeypatch):
    monkeypatch.setattr("metastore.client.runs.attempts.HOOKS_GRACE_S", 0.1)
    released = threading.Event()

    @hooked
    def hangs(event):
        yield
        if isinstance(event, Attempt):
            released.wait(WAIT_S)

    queue = first.queue("q", max_attempts=1)
    queue.put("")
    with queue.consume(lambda _: None, time_limit_s=0.2):
        eventually("it has timed out", queue.dead_letters, 10)
        released.set()

"""Hooks around sends, and the headers that they add."""

import asyncio
import gc
import re
import weakref
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from integration.documentation.test_guides import GUIDE
from integration.support import hooks
from integration.support.hooks import Events
from integration.support.opened_folders import Programs
from metastore import Client, InvalidRequest, aio, ops
from metastore.hooks import Attempt, Send
from metastore.testing import LocalCluster

events, hooked = hooks.events, hooks.hooked
SECRET = "s3cret"


def adding(headers: Any) -> Any:
    def add(event: Send | Attempt) -> Iterator[None]:
        if isinstance(event, Send):
            event.headers.update(headers)
        yield

    return add


def headers_of_next(client: Client) -> dict[str, str]:
    with client.queue("q").take(0) as message:
        return dict(message.headers)


def test_each_way_to_send_runs_the_hooks_once(
    node: LocalCluster, first: Client, events: Events, hooked: Any
) -> None:
    async def put() -> str:
        async with aio.Client(node.endpoints) as client:
            return await client.queue("q").put("", headers=own)

    hooked(adding({"added": "1"}))
    own = {"own": "2"}
    ids = [first.queue("q").put("", headers=own), asyncio.run(put()), None]
    first.txn([], [ops.enqueue("q", "", headers=own)])
    seen = [(one.queue, one.message_id, one.is_deferred, one.error) for one in events.sends]
    assert seen == [("q", one, one is None, None) for one in ids]
    assert [headers_of_next(first) for _ in ids] == [{"own": "2", "added": "1"}] * 3
    assert own == {"own": "2"}


def test_a_consumer_and_its_hooks_get_the_headers_but_no_repr_shows_them(
    first: Client, events: Events
) -> None:
    messages: list[Any] = []
    first.queue("q").put("", headers={"token": SECRET})
    first.queue("q").consume(messages.append)
    shown = [events.wait_for(1), *events.sends, *messages]
    assert [dict(one.headers) for one in shown] == [{"token": SECRET}] * 3
    assert SECRET not in repr(shown)
    assert 0 <= events.attempts[0].waited_s < 60


def test_a_hook_that_adds_no_header_leaves_the_operation_unchanged(hooked: Any) -> None:
    def operations() -> list[Any]:
        return [ops.enqueue("q", ""), ops.enqueue("q", "", group="g", unique="u")]

    before = operations()
    hooked(adding({}))
    hooked(adding({"dropped": None}))
    assert operations() == before


@pytest.mark.parametrize(
    "wrong",
    [{"a": None}, {"own": SECRET.encode()}, {1: SECRET}, {"a": SECRET * 100_000}, {"a": "\ud800"}],
    ids=["None", "bytes", "name", "size", "surrogate"],
)
def test_an_invalid_addition_is_dropped_but_the_callers_own_is_refused(
    first: Client, hooked: Any, caplog: pytest.LogCaptureFixture, wrong: Any
) -> None:
    hooked(adding({"before": "1", **wrong, "after": "2"}))
    first.queue("q").put("", headers={"own": "0"})
    assert headers_of_next(first) == {"own": "0", "before": "1", "after": "2"}
    assert caplog.text.count("hook's header dropped") == 1
    with pytest.raises(InvalidRequest) as refused:
        first.queue("q").put("", headers=wrong)
    assert SECRET not in caplog.text + str(refused.value)
    assert first.queue("q").count() == 0


def test_a_hook_that_breaks_the_event_or_raises_does_not_fail_a_put(
    first: Client, hooked: Any
) -> None:
    @hooked
    def broken(event: Any) -> Iterator[None]:
        event.headers = None
        yield
        raise ValueError

    hooked(adding({"added": "1"}))
    first.queue("q").put("", headers={"own": "0"})
    assert headers_of_next(first) == {"own": "0", "added": "1"}


def test_a_failed_send_is_raised_in_the_hooks_and_leaves_no_cycle(
    first: Client, hooked: Any
) -> None:
    class Value(str):
        pass

    seen = []

    @hooked
    def swallow(event: Send) -> Iterator[None]:
        with suppress(InvalidRequest):
            yield
            seen.append("not raised")
        seen.append((type(event.error), event.message_id))

    def put() -> Any:
        with suppress(InvalidRequest):
            first.queue("q").put("", priority=10**6, group=(value := Value("g")))
            pytest.fail("the hook has swallowed the error")
        return weakref.ref(value)

    gc.disable()
    try:
        assert put()() is None
    finally:
        gc.enable()
    assert seen == [(InvalidRequest, None)]


def test_only_the_other_hooks_see_the_send_of_a_hook(
    first: Client, events: Events, hooked: Any
) -> None:
    @hooked
    def audit(_: object) -> Iterator[None]:
        first.queue("audit").put("before")
        yield
        first.queue("audit").put("after")

    first.queue("q").put("")
    assert [one.queue for one in events.sends] == ["audit", "audit", "q"]


USE_OF_THE_GUIDE = """
import prometheus_client, sys
from metastore.testing.waiting import eventually

handler.setStream(sys.stdout)
store = metastore.open({folder!r})
queue = store.queue("mails", max_attempts=1)
with request_id.set("request-17"):
    queue.put("")
with queue.consume(lambda message: 1 / 0):
    eventually("it is dead", queue.dead_letters)
with request_id.set("request-18"):
    store.once("setup", lambda: print("once has", request_id.get()))
    print("kept", queue.message(queue.put("", headers={{"request-id": "own"}})).headers)
print(prometheus_client.generate_latest().decode())
"""


def test_the_recipes_of_the_guide_log_the_request_id_and_count_attempts(programs: Programs) -> None:
    page = (GUIDE / "observing.md").read_text("utf-8")
    code = "".join(
        re.findall(r'```python title="(?:request_ids|metrics).py"\n(.*?)```', page, re.S)
    )
    process = programs.start(code + USE_OF_THE_GUIDE.format(folder=str(programs.folder)))
    output = process.communicate(timeout=60)[0]
    assert "once has request-18\nkept {'request-id': 'own'}" in output
    assert "request-17 ERROR message failed" in output
    assert "request-17 ERROR message moved to dead letters" in output
    assert 'work_seconds_count{kind="message",name="mails",outcome="failed"} 1.0' in output
    assert 'work_seconds_count{kind="once",name="setup",outcome="succeeded"} 1.0' in output

"""Watches, scans and pipelines that several threads or coroutines use at the same time."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any
from unittest.mock import Mock

import pytest

from metastore import Unavailable, aio
from metastore.client import watch as watch_module
from metastore.client.tests.scripted_watches import (
    WAIT_S,
    client_of,
    keys,
    put,
    send_events,
    wait_until,
    watches,
)

OVERTAKE_S = 0.1  # for a thread that is wrongly not blocked; a correct one just waits


def overtaken(original: Callable[..., Any], overtake: Callable[[], Future[Any]]) -> Any:
    """Returns `original`, which lets another thread run at its first call. The future of this
    thread is in the attribute `others`."""

    def call(*arguments: Any, **options: Any) -> Any:
        if not others:
            others.append(Future())
            others[0] = overtake()
            wait(others, OVERTAKE_S)
        return original(*arguments, **options)

    others: list[Future[Any]] = []
    return Mock(side_effect=call, others=others)


def test_threads_that_read_one_watch_get_the_events_in_order(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client_of(cluster.leader) as client, ThreadPoolExecutor() as pool:
        watch = client.watch("a", "z")
        send_events(cluster.leader, 3, put(b"a", 3))
        send_events(cluster.leader, 4, put(b"b", 4))
        convert = overtaken(watch_module._to_event, lambda: pool.submit(keys, watch, 1))
        monkeypatch.setattr(watch_module, "_to_event", convert)
        assert keys(watch, 1) == [b"a"]
        assert (convert.others[0].result(), watch.revision) == ([b"b"], 4)


def test_coroutines_that_read_one_watch_share_the_events_of_a_revision(cluster: Any) -> None:
    async def main() -> None:
        async with aio.Client(cluster.leader.address) as client, client.watch("a") as watch:
            readers = asyncio.gather(watch.get(WAIT_S), watch.get(WAIT_S))
            await client.get("a")  # both readers wait now
            send_events(cluster.leader, 3, put(b"a", 3), put(b"b", 3))
            assert {event and event.item.key for event in await readers} == {b"a", b"b"}

    asyncio.run(main())


def test_a_watch_that_is_only_polled_receives_its_events(cluster: Any) -> None:
    with client_of(cluster.leader) as client, client.watch("a") as watch:
        send_events(cluster.leader, 3, put(b"a", 3))
        deadline = client._driver.now() + WAIT_S
        while watch.get(0.0) is None:
            assert client._driver.now() < deadline


def test_a_watch_loses_no_event_when_ctrl_c_interrupts_a_read(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client_of(cluster.leader) as client, client.watch("a") as watch:
        send_events(cluster.leader, 2, put(b"a", 2))
        monkeypatch.setattr(watch_module, "_to_event", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            watch.get(WAIT_S)
        wait_until(client, lambda: len(watches(cluster.leader)) == 2)
        assert watches(cluster.leader)[1].start_revision == 2


def test_threads_that_read_one_scan_get_each_key_once(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client_of(cluster.leader) as client, ThreadPoolExecutor() as pool:
        for key in "ab":
            client.put(key, "")
        scan = client.scan("a", "z")
        read = overtaken(client.range, lambda: pool.submit(next, scan))
        monkeypatch.setattr(client, "range", read)
        assert [next(scan).key, read.others[0].result().key] == [b"a", b"b"]


def test_a_scan_has_its_own_time_limit(cluster: Any) -> None:
    async def scan() -> None:
        async with aio.Client(cluster.leader.address, timeout_s=1e5) as client:
            await anext(client.scan("a", "z", timeout_s=0.05))

    cluster.leader.default_act = "ignore"
    with client_of(cluster.leader, timeout_s=1e5) as client, pytest.raises(Unavailable):
        next(client.scan("a", "z", timeout_s=0.05))
    with pytest.raises(Unavailable):
        asyncio.run(scan())


def test_threads_that_share_a_pipeline_keep_to_its_window(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client_of(cluster.leader) as client, ThreadPoolExecutor() as pool:
        pipeline = client.pipeline(window=1)
        add = overtaken(client._driver.add, lambda: pool.submit(pipeline.put, "b", ""))
        monkeypatch.setattr(client._driver, "add", add)
        first = pipeline.put("a", "")
        add.others[0].result()
        assert first.is_done()
        pipeline.finish()
        assert [operation.key for operation in cluster.applied] == [b"a", b"b"]

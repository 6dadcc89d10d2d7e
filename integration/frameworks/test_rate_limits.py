"""The storages for the package `limits`, alone and in Flask-Limiter and slowapi."""

import asyncio
import inspect
import runpy
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from fastapi import FastAPI, Request
from fastapi.testclient import TestClient
from limits import parse, strategies
from limits.aio import strategies as aio_strategies
from limits.errors import StorageError
from limits.storage import storage_from_string
from msgspec.structs import replace
from slowapi import Limiter

from metastore import OutcomeUnknown, RequestRefused, SettingsInvalid, Unavailable
from metastore.integrations import counter_budget
from metastore.integrations import limits as adapter
from metastore.integrations.counter_budget import counters_that_fit
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.protocol.detailed_status import StoreStatus, parse_status

STRATEGIES = ["fixed-window", "sliding-window-counter"]
WAIT_S = 30


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with LocalCluster(1) as started:
        yield started


@pytest.fixture
def options(node: LocalCluster, request: pytest.FixtureRequest) -> dict[str, Any]:
    return {"secret_url": node.endpoints[0], "namespace": request.node.name, "timeout_s": WAIT_S}


@pytest.fixture
def storage(options: dict[str, Any]) -> Iterator[Any]:
    made = adapter.MetastoreStorage(**options)
    with made.client:
        yield made


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_concurrent_hits_get_exactly_the_limit(storage: Any, strategy: str) -> None:
    limiter, item = strategies.STRATEGIES[strategy](storage), parse("50/hour")
    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda _: limiter.hit(item, "ann"), range(120))) == 50
    reset_time, remaining = limiter.get_window_stats(item, "ann")
    assert (remaining, reset_time) == (0, pytest.approx(time.time() + 3600, abs=400))
    assert limiter.test(item, "bob")
    limiter.clear(item, "ann")
    assert limiter.hit(item, "ann")


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_asyncio_shares_the_counters(storage: Any, options: dict[str, Any], strategy: str) -> None:
    other: Any = storage_from_string("async+metastore://", **options)
    limiter, item = aio_strategies.STRATEGIES[strategy](other), parse("50/hour")
    assert strategies.STRATEGIES[strategy](storage).hit(item, cost=10)

    async def main() -> None:
        async with other.client:
            assert await other.check()
            assert sum(await asyncio.gather(*(limiter.hit(item) for _ in range(120)))) == 40
            assert (await limiter.get_window_stats(item)).remaining == 0
            await limiter.clear(item)
            assert await limiter.hit(item)
            assert await other.reset() == 1

    asyncio.run(main())


def test_the_clock_of_a_program_opens_no_window(
    storage: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    storage.incr("k", 3600)
    later = time.time() + 86_400
    monkeypatch.setattr(time, "time", lambda: later)
    assert storage.incr("k", 3600) == 2
    assert later < storage.get_expiry("k") <= later + 3600


def test_any_key_gets_a_short_counter_and_reset_deletes_all(
    storage: Any, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = ["", "~", "\0", "\udcff", "x" * 3_000_000, "x" * 3_000_001, "an API key"]
    assert [storage.incr(key, 3600) for key in keys] == [1] * len(keys)
    store = storage.client.namespace(options["namespace"])
    assert all(len(one.key) < 64 and b"API" not in one.key for one in store.scan("", prefix=True))
    monkeypatch.setitem(adapter._PAGE, "limit", 2)
    assert storage.reset() == len(keys)
    assert not store.range("", prefix=True)


@pytest.mark.parametrize("scheme", ["metastore://", "async+metastore://"])
def test_a_flood_of_visitors_leaves_room_in_a_small_store(scheme: str) -> None:
    async def flood(storage: Any, count: int) -> None:
        for number in range(count):
            if inspect.isawaitable(hit := storage.incr(str(number), 86_400)):
                await hit

    with LocalCluster(1, settings={"quota_bytes": 100_000, "sync": "never"}) as cluster:
        options = {"secret_url": cluster.endpoints[0], "namespace": "shop/" * 8}
        storage: Any = storage_from_string(scheme, timeout_s=WAIT_S, **options)

        async def main() -> None:
            with pytest.raises(RequestRefused, match="too many rate limit counters"):
                await flood(storage, 1000)
            if inspect.isawaitable(closing := storage.client.close()):
                await closing

        asyncio.run(main())
        store = cluster.client()
        eventually("the warning", lambda: store.admin.status()[1].findings, WAIT_S)
        eventually("the size", lambda: store.admin.status()[1].used_bytes > 68_000, WAIT_S)
        assert store.admin.status()[1].used_bytes <= 75_000
        store.queue("mails").put("hello")
        explicit = adapter.MetastoreStorage(counters_max=1000, timeout_s=WAIT_S, **options)
        with explicit.client:
            assert explicit.incr("one more", 60) == 1


def test_the_default_counts_the_memory_of_a_counter_if_the_quota_does() -> None:
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        storage = adapter.MetastoreStorage(secret_url=cluster.endpoints[0], timeout_s=WAIT_S)
        with storage.client as client:

            def measured() -> StoreStatus | None:
                found = parse_status(client.admin.status()[1].details).store
                return found if found.key_count > 400 else None

            for number in range(200):
                storage.incr(str(number), 86_400)
            store = eventually("the status has the counters", measured, WAIT_S)
    with_quota = partial(replace, store)
    assert 185 <= counters_that_fit(with_quota(quota_bytes=store.used_bytes * 4 // 3), b"") <= 200
    for quota_bytes in (0, 2 << 30):
        assert counters_that_fit(with_quota(quota_bytes=quota_bytes), b"") == 250_000


@pytest.mark.parametrize("scheme", ["metastore://", "async+metastore://"])
def test_reading_the_quota_does_not_prolong_a_hit_in_an_outage(
    scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Checks the time that is left for the hit, because a busy machine prolongs any call."""

    async def ended(call: Any) -> Any:
        return await call if inspect.isawaitable(call) else call

    async def main(cluster: LocalCluster) -> None:
        def hurried(operations: object, *, timeout_s: float) -> Any:
            timeouts.append(timeout_s)
            return batch(operations, timeout_s=0.2)

        storage: Any = storage_from_string(scheme, secret_url=cluster.endpoints[0], timeout_s=60)
        await ended(storage.incr("ann", 60))
        batch, timeouts = storage.client.batch, []
        monkeypatch.setattr(storage.client, "batch", hurried)
        monkeypatch.setattr(counter_budget, "TIMEOUT_SHARE", 1 / 60)
        cluster.pause(1)
        began_s = time.monotonic()
        with pytest.raises((Unavailable, OutcomeUnknown)):
            await ended(storage.incr("ann", 60))
        assert time.monotonic() - began_s < 30, "the read has exceeded its share of the timeout"
        assert timeouts == [pytest.approx(59, abs=0.1)]
        cluster.resume(1)
        await ended(storage.client.close())

    monkeypatch.setattr(counter_budget, "REFRESH_S", 0)
    with LocalCluster(1, settings={"sync": "never"}) as cluster:
        asyncio.run(main(cluster))


def test_a_hit_does_not_wait_for_the_threads_of_the_application(options: dict[str, Any]) -> None:
    async def main() -> None:
        loop, is_done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        storage = adapter.AsyncMetastoreStorage(**options)
        async with storage.client:
            busy = loop.run_in_executor(None, is_done.wait, WAIT_S)
            await storage.incr("ann", 60)
            is_done.set()
            assert await busy

    asyncio.run(main())


def test_expired_counters_do_not_keep_a_store_full() -> None:
    with LocalCluster(1, settings={"quota_bytes": 1 << 20}) as cluster:
        storage = adapter.MetastoreStorage(secret_url=cluster.endpoints[0], timeout_s=WAIT_S)
        with storage.client as store:

            def is_refused(call: Any, *arguments: object) -> bool:
                try:
                    call(*arguments)
                except RequestRefused as error:
                    return "space exceeded" in str(error)
                return False

            storage.incr("old", 1)
            store.put("large", bytes(1_200_000))
            eventually("the store is full", lambda: is_refused(store.put, "small", ""), WAIT_S)
            eventually(
                "a refused hit deletes the counter",
                lambda: (
                    is_refused(storage.incr, "new", 1)
                    and len(store.range("_limits/", prefix=True)) == 1
                ),
                WAIT_S,
            )


def test_options_for_redis_are_accepted_and_misspelled_ones_are_not(
    storage: Any, options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    options |= {"key_prefix": options.pop("namespace"), "socket_timeout": 1, "max_connections": 1}
    for _ in range(2):
        other = storage_from_string("metastore://", **options)
        with other.client:
            other.incr("k", 60)
    assert storage.get("k") == 2
    assert caplog.text.count("max_connections, socket_timeout") == 1
    for scheme in ("metastore://", "async+metastore://"):
        with pytest.raises(SettingsInvalid, match="did you mean 'namespace'"):
            storage_from_string(scheme, namspace="shop")


def test_a_hit_without_a_node_raises() -> None:
    storage = adapter.MetastoreStorage(
        wrap_exceptions=True, secret_url="127.0.0.1:9", timeout_s=0.1
    )
    with storage.client:
        assert not storage.check()
        with pytest.raises(StorageError) as raised:
            storage.incr("k", 1)
    assert isinstance(raised.value.storage_error, Unavailable)


@pytest.mark.parametrize("rest", ["", "app1", "s3cret@app1:7001", "/data?token=s3cret"])
def test_a_url_without_a_folder_is_refused_and_not_quoted(
    rest: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SettingsInvalid, match="specify a folder") as raised:
        storage_from_string("metastore://" + rest)
    assert "s3cret" not in str(raised.value)


def test_limits_4_is_refused_at_the_import(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("limits.storage.Storage.incr", lambda self, key, expiry, elastic_expiry: 0)
    with pytest.raises(ImportError, match="limits 5"):
        runpy.run_path(adapter.__file__)


def test_two_applications_of_slowapi_share_a_limit(options: dict[str, Any]) -> None:
    def status_codes() -> list[int]:
        app = FastAPI()
        limiter = Limiter(lambda: "ann", storage_uri="metastore://", storage_options=dict(options))

        @app.get("/")
        @limiter.limit("3/hour")
        def page(request: Request) -> None:
            pass

        with limiter._storage.client, TestClient(app) as client:
            return [client.get("/").status_code for _ in range(2)]

    assert status_codes() + status_codes() == [200, 200, 200, 429]

"""Mirrors: a local copy of all keys with a prefix, in threads and in asyncio."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from integration.simulator.simulated import SimulatedCluster
from integration.support.opened_folders import Programs, node_of
from integration.support.shared_cluster import SharedCluster
from metastore import (
    Client,
    ClientMisused,
    InvalidRequest,
    TimedOut,
    Unavailable,
    aio,
    ops,
)
from metastore.client.connections import connection, driver
from metastore.client.process.log import LOG
from metastore.client.recipes.mirror import UPDATE_S_MAX
from metastore.node.runtime.parts import services
from metastore.testing import LocalCluster
from metastore.testing.waiting import eventually
from metastore.transport.encryption.secret import create_secret_file


@pytest.fixture
def simulated(request: pytest.FixtureRequest) -> Iterator[SimulatedCluster]:
    with SimulatedCluster(getattr(request, "param", 1)) as cluster:
        yield cluster


def test_a_mirror_follows_the_cluster(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()
    other.put("config/port", "80")
    other.put("other", "x")
    with client.mirror("config/") as mirror:
        assert {key: item.text for key, item in mirror.items()} == {"port": "80"}
        other.put("config/port", "81")
        other.put("config/host", "a")
        changes = mirror.changes(timeout_s=5)
        assert next(changes).item.text == "81"
        simulated.run_for(1)
        assert "host" in mirror, "an iteration must not delay other readers"
        assert [event.item.text for event in changes] == ["a"]
        assert mirror["port"].text == "81"
        for number in range(100):  # more than the node sends in advance
            other.put("config/port", str(number))
        simulated.run_for(60)
        assert mirror["port"].text == "99"
        other.delete("config/port")
        simulated.run_for(1)
        assert "port" not in mirror
        assert [item.text for item in mirror.values()] == ["a"]
    assert not mirror.is_current
    with pytest.raises(ClientMisused, match="closed"):
        mirror.get("host")


def test_the_keys_of_a_mirror_are_text_without_the_prefix(simulated: SimulatedCluster) -> None:
    client = simulated.client()
    keys = [b"config/", "config/größe".encode(), b"config/\xfe", b"config/\xff"]
    client.batch([ops.put(key, "") for key in keys])
    with client.mirror(b"config/") as mirror:
        assert list(mirror) == ["", "größe", "\udcfe", "\udcff"]
        assert [mirror[key] for key in mirror] == [client.get(key) for key in keys]
        assert (mirror.get("config/größe"), mirror.get("port", 80)) == (None, 80)
        with pytest.raises(InvalidRequest, match="without the prefix"):
            mirror.get(keys[1])


@pytest.mark.parametrize("simulated", [3], indirect=True)
def test_a_mirror_that_missed_compacted_changes_returns_the_differences(
    simulated: SimulatedCluster,
) -> None:
    client, other = simulated.client(timeout_s=60), simulated.client(timeout_s=60)
    other.put("config/a", "1")
    other.put("config/b", "1")
    mirror = client.mirror("config/")
    simulated.isolate(1, from_clients=True)  # the node that serves the watch
    other.put("config/a", "2")
    other.delete("config/b")
    revision = other.put("config/c", "1").revision
    other.admin.compact(revision)
    found = set()
    for event in mirror.changes(timeout_s=30):
        assert event.item.key == f"config/{event.key}".encode()
        found.add((event.kind, event.key))
        assert "c" in mirror
    assert found == {("put", "a"), ("put", "c"), ("delete", "b")}
    assert sorted(mirror) == ["a", "c"]


@pytest.mark.parametrize("simulated", [3], indirect=True)
def test_a_mirror_behind_a_compaction_serves_its_last_values_during_an_outage(
    simulated: SimulatedCluster,
) -> None:
    mirror, other = simulated.client().mirror("config/"), simulated.client(timeout_s=30)
    for number in range(20):  # more than the node sends in advance
        other.put("config/port", str(number))
        simulated.run_for(0.1)
    other.admin.compact(other.put("other", "").revision)
    simulated.run_for(1)
    for node_id in (2, 3):
        simulated.isolate(node_id, from_clients=True)
    last_known = mirror["port"]
    assert last_known.text != "19"
    simulated.run_for(10)
    assert not mirror.is_current
    began = simulated.now
    assert mirror["port"] == last_known
    assert simulated.now - began < 0.01
    simulated.heal()
    other.put("config/port", "80")
    simulated.run_for(10)
    assert mirror["port"].text == "80"
    assert mirror.is_current


def test_the_first_read_of_an_idle_mirror_is_current(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(services, "PROGRESS_MS", 100)
    with SimulatedCluster(1) as simulated:
        mirror = simulated.client().mirror("config/")
        simulated.run_for(0.1 * 4 * connection.RECEIVE_MESSAGES_MAX)
        simulated.client().put("config/port", "80")
        simulated.run_for(1)
        assert "port" in mirror


def test_a_mirror_waits_for_the_rest_of_a_large_change_but_only_once_for_a_frozen_node(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, other = programs.open(), programs.open()
    mirror, node = client.mirror("config/"), node_of(programs.folder)

    def pause() -> None:
        client._driver._turned_at -= 1

    def put_more_than_a_socket_holds(key: str) -> None:
        with other.watch("config/", prefix=True) as witness:
            other.put(f"config/{key}", bytes(1_000_000))
            next(witness)
        other.get("other")  # the node has finished the turn in which it served the watches
        pause()

    monkeypatch.setattr(driver, "BACKLOG_S_MAX", 30)
    monkeypatch.setattr("metastore.client.recipes.mirror.UPDATE_S_MAX", 30)
    put_more_than_a_socket_holds("first")
    assert "first" in mirror

    monkeypatch.undo()
    put_more_than_a_socket_holds("second")
    node.suspend()
    try:
        eventually("the node is frozen", lambda: node.status() == "stopped")
        assert "second" not in mirror
        pause()
        client._driver.push()
        assert not client._driver._backlogged
    finally:
        node.resume()


def test_an_access_to_a_mirror_returns_while_the_keys_change_all_the_time(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, other = simulated.client(), simulated.client()
    mirror = client.mirror("config/")
    feed: Any = mirror._feed
    wait_for_news, written = feed.wait, []

    async def wait_while_another_client_writes(deadline: float) -> Any:
        if deadline > client._driver.now():
            written.append(other.put("config/port", "81"))
            assert len(written) < 10, "the access must not wait for the writes to pause"
        return await wait_for_news(deadline)

    other.put("config/port", "80")
    simulated.run_for(1)
    monkeypatch.setattr(feed, "wait", wait_while_another_client_writes)
    assert "port" in mirror


def test_an_update_of_a_mirror_that_takes_too_long_ends_between_two_transactions(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client()
    mirror = client.mirror("config/")
    for value in "12":
        client.txn([], [ops.put("config/a", value), ops.put("config/b", value)])
    simulated.run_for(1)
    apply = mirror._apply

    def apply_slowly(events: Any) -> None:
        apply(events)
        simulated.run_for(2 * UPDATE_S_MAX)

    monkeypatch.setattr(mirror, "_apply", apply_slowly)
    for value in "12":
        assert [item.text for item in mirror.values()] == [value, value]


def test_a_mirror_loses_no_change_when_ctrl_c_interrupts_an_access(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client()
    mirror = client.mirror("config/")
    client.put("config/port", "80")
    simulated.run_for(1)
    monkeypatch.setattr(mirror, "_apply", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        mirror.update()
    monkeypatch.undo()
    assert "port" in mirror


def test_a_mirror_that_is_closed_while_it_reads_the_keys_keeps_no_watch(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    mirror = simulated.client().mirror("config/")
    mirror._drop_feed()  # as after a compaction
    open_feed = mirror._open

    async def close_and_open() -> Any:
        mirror.close()
        return await open_feed()

    monkeypatch.setattr(mirror, "_open", close_and_open)
    assert list(mirror.changes(timeout_s=5)) == []
    assert mirror._feed is None


@pytest.mark.parametrize("simulated", [3], indirect=True)
def test_a_mirror_leaves_a_node_that_is_cut_off_and_answers_at_once_without_a_leader(
    simulated: SimulatedCluster,
) -> None:
    mirror, other = simulated.client().mirror("config/"), simulated.client(timeout_s=30)
    simulated.isolate(1)
    other.put("config/port", "80")
    simulated.run_for(10)
    assert mirror["port"].text == "80", "the first access after the partition must be current"
    simulated.partition([1], [2], [3])
    simulated.run_for(10)
    assert not mirror.is_current
    began = simulated.now
    assert mirror["port"].text == "80"
    assert simulated.now - began < 0.01
    simulated.heal()
    other.put("config/port", "81")
    simulated.run_for(10)
    assert mirror.is_current
    assert mirror["port"].text == "81"


def test_a_thread_that_reads_a_mirror_waits_for_the_transaction_that_another_one_applies(
    shared_cluster: SharedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        Client(shared_cluster.endpoints) as client,
        client.mirror("recipes/threads/") as mirror,
        ThreadPoolExecutor(3) as pool,
    ):
        apply, reads = mirror._apply, []

        def apply_with_a_reader_between(events: Any) -> None:
            apply(events[:1])
            reads.append(pool.submit(len, mirror))
            wait(reads, timeout=0.1)  # a reader without the lock would end now
            apply(events[1:])

        monkeypatch.setattr(mirror, "_apply", apply_with_a_reader_between)
        iterations = [pool.submit(list, islice(mirror.changes(30), 2)) for _ in range(2)]
        client.txn([], [ops.put(f"recipes/threads/{key}", "") for key in "ab"])
        for iteration in iterations:
            assert [event.item.key[-1:] for event in iteration.result()] == [b"a", b"b"]
        assert [read.result() for read in reads] == [2]
        waiting = pool.submit(list, mirror.changes())
        mirror.close()
        assert waiting.result(30) == []


def test_an_asyncio_mirror_follows_the_cluster_for_any_number_of_coroutines(
    shared_cluster: SharedCluster,
) -> None:
    client = aio.Client(shared_cluster.endpoints)
    mirror = client.mirror("recipes/tasks/")

    async def texts() -> list[str]:
        return [event.item.text async for event in mirror.changes()]

    async def until(text: str) -> None:
        await client.put("recipes/tasks/a", text)
        async with asyncio.timeout(30):
            while [item.text for item in mirror.values()] != [text]:
                await asyncio.sleep(0.001)

    async def first_loop() -> None:
        await asyncio.gather(*(mirror.update() for _ in range(10)))
        await until("0")

    async def second_loop() -> None:
        async with client, mirror:
            iterations = asyncio.gather(texts(), texts())
            await until("1")
            await until("2")
            await mirror.update()
        assert await iterations == [["1", "2"]] * 2

    for loop in (first_loop, second_loop):
        assert not mirror.is_current
        with pytest.raises(ClientMisused, match="not open"):
            len(mirror)
        asyncio.run(loop())


def test_an_asyncio_mirror_opens_again_in_each_lifespan(shared_cluster: SharedCluster) -> None:
    client = aio.Client(shared_cluster.endpoints)
    mirror = client.mirror("recipes/lifespans/")

    async def lifespan(text: str) -> None:
        await client.put("recipes/lifespans/a", text)
        async with mirror:
            assert mirror["a"].text == text
            await client.put("recipes/lifespans/a", "changed")
            assert (await anext(mirror.changes(30))).item.text == "changed"
        with pytest.raises(ClientMisused, match="closed"):
            len(mirror)

    for text in ("first", "second"):
        asyncio.run(lifespan(text))
    asyncio.run(client.close())


@pytest.mark.parametrize("simulated", [3], indirect=True)
def test_a_mirror_waits_for_a_quorum_when_it_is_opened(
    simulated: SimulatedCluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client(timeout_s=1)
    client.put("config/port", "80")
    simulated.partition([1], [2], [3])
    simulated.run_for(10)  # until the leader has stepped down
    began = simulated.now
    with pytest.raises(TimedOut, match="'config/' were not read within 20 s"):
        client.mirror("config/", timeout_s=20)
    assert 20 <= simulated.now - began < 22
    assert caplog.text.count("mirror is waiting for the cluster") == 1

    monkeypatch.setattr(LOG, "warning", lambda text, *_: "mirror" in text and simulated.heal())
    assert client.mirror("config/")["port"].text == "80"


def test_an_asyncio_mirror_waits_for_a_quorum(caplog: pytest.LogCaptureFixture) -> None:
    async def main(cluster: LocalCluster) -> None:
        async with aio.Client(cluster.endpoints, timeout_s=0.5) as client:
            with pytest.raises(TimedOut):
                await client.mirror("config/", timeout_s=0).update()
            mirror = client.mirror("config/")
            opening = asyncio.create_task(mirror.update())
            await asyncio.to_thread(eventually, "it waits", lambda: "mirror is wait" in caplog.text)
            await asyncio.to_thread(cluster.start, 1)
            await opening
            assert mirror["port"].text == "80"

    with LocalCluster(1) as cluster:
        cluster.client().put("config/port", "80")
        cluster.kill(1)
        asyncio.run(asyncio.wait_for(main(cluster), 60))


def test_a_mirror_does_not_wait_with_a_wrong_secret(tmp_path: Path) -> None:
    create_secret_file(other := tmp_path / "secret")
    with (
        LocalCluster(1, secret=True) as cluster,
        Client(cluster.endpoints[0].split("@")[-1], secret_file=other, timeout_s=1) as client,
        pytest.raises(Unavailable, match="secret"),
    ):
        client.mirror("config/", timeout_s=60)

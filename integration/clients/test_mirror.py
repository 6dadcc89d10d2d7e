"""Mirrors: a local copy of all keys with a prefix, in threads and in asyncio."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from shared_cluster import SharedCluster

from metastore.client import (
    ClientMisused,
    aio,
    ops,
)
from metastore.client.recipes.coroutine_runner import run, run_each
from metastore.client.recipes.mirror import UPDATE_S_MAX, AsyncMirror
from metastore.testing import SimulatedCluster


@pytest.fixture
def simulated() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(3) as cluster:
        yield cluster


def test_a_mirror_follows_the_cluster(simulated: SimulatedCluster) -> None:
    client, other = simulated.client(), simulated.client()
    other.put("config/port", "80")
    other.put("other", "x")
    with client.mirror("config/") as mirror:
        assert {key: item.text for key, item in mirror.items()} == {b"config/port": "80"}
        other.put("config/port", "81")
        other.put("config/host", "a")
        changes = mirror.changes(timeout_s=5)
        assert next(changes).item.text == "81"
        assert "config/host" not in mirror, "an access must not skip a change of the iteration"
        assert [event.item.text for event in changes] == ["a"]
        assert mirror["config/port"].text == "81"
        for number in range(100):  # more than the node sends in advance
            other.put("config/port", str(number))
        simulated.run_for(60)
        assert mirror["config/port"].text == "99"
        other.delete("config/port")
        simulated.run_for(1)
        assert "config/port" not in mirror
        assert [item.text for item in mirror.values()] == ["a"]


def test_a_mirror_that_missed_compacted_changes_returns_the_differences(
    simulated: SimulatedCluster,
) -> None:
    client, other = simulated.client(timeout_s=60), simulated.client(timeout_s=60)
    other.put("config/a", "1")
    other.put("config/b", "1")
    mirror = client.mirror("config/")
    simulated.isolate(1, from_clients=True)  # the node that serves the watch
    mirror.update()
    other.put("config/a", "2")
    other.delete("config/b")
    revision = other.put("config/c", "1").revision
    other.compact(revision)
    found = set()
    for event in mirror.changes(timeout_s=30):
        found.add((event.kind, event.item.key))
        assert (b"config/c" in mirror) == (("put", b"config/c") in found)
    assert found == {("put", b"config/a"), ("put", b"config/c"), ("delete", b"config/b")}
    assert sorted(mirror) == [b"config/a", b"config/c"]


def test_an_access_to_a_mirror_returns_while_the_keys_change_all_the_time(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, other = simulated.client(), simulated.client()
    mirror = client.mirror("config/")
    watch: Any = mirror._mirror._watch
    get, written = watch.get, []

    async def get_while_another_client_writes(timeout_s: float) -> Any:
        if timeout_s:
            written.append(other.put("config/port", "81"))
            assert len(written) < 10, "the access waits until the writes pause"
        return await get(timeout_s)

    other.put("config/port", "80")
    simulated.run_for(1)
    monkeypatch.setattr(watch, "get", get_while_another_client_writes)
    assert "config/port" in mirror


def test_an_update_of_a_mirror_that_takes_too_long_ends_between_two_transactions(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client()
    mirror = AsyncMirror(client, "config/")
    run(mirror.update())
    for value in "12":
        client.txn([], [ops.put("config/a", value), ops.put("config/b", value)])
    simulated.run_for(1)
    apply = mirror._apply

    def apply_slowly(event: Any) -> None:
        apply(event)
        simulated.run_for(2 * UPDATE_S_MAX)

    monkeypatch.setattr(mirror, "_apply", apply_slowly)
    for value in "12":
        run(mirror.update())
        assert [item.text for item in mirror.values()] == [value, value]


def test_a_mirror_that_is_closed_while_it_reads_the_keys_opens_no_watch(
    simulated: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = simulated.client()
    mirror = AsyncMirror(client, "config/")
    with pytest.raises(ClientMisused, match="not open"):
        mirror.get("config/port")
    read = mirror._read

    async def close_and_read() -> Any:
        await mirror.close()
        return await read()

    monkeypatch.setattr(mirror, "_read", close_and_read)
    run(mirror.update())
    client.put("config/port", "80")
    assert list(run_each(mirror.changes(timeout_s=5))) == []


def test_an_asyncio_mirror_can_be_updated_directly_after_a_break(
    shared_cluster: SharedCluster,
) -> None:
    async def main() -> None:
        async with (
            aio.Client(shared_cluster.endpoints) as client,
            client.mirror("recipes/break/") as config,
        ):
            await client.batch([ops.put(f"recipes/break/{key}", "") for key in "ab"])
            await client.txn([], [ops.delete(f"recipes/break/{key}") for key in "ab"])
            async for event in config.changes(timeout_s=30):
                if event.kind == "delete":
                    break
            assert len(config) == 1
            await config.update()
            assert len(config) == 0

    asyncio.run(main())

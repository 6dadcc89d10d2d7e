"""Nodes inside a program: they serve, they fail without the program, and they leave no traces."""

import asyncio
import gc
import logging
import shutil
import signal
import socket
import threading
from pathlib import Path

import pytest

import metastore
from metastore.client import aio
from metastore.node.settings.schema import SettingsInvalid
from metastore.node.storage.identity import DataDirectoryLocked
from metastore.transport.errors import BindFailed

FAST = {"heartbeat_ms": 30, "election_timeout_ms": 300}


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_node_in_a_program_serves_clients_and_keeps_its_data(tmp_path: Path, engine: str) -> None:
    endpoints: set[str] = set()
    for number in range(2):
        with metastore.Node(tmp_path / "data", engine=engine, **FAST) as node:
            with node.client() as client:
                client.put(f"key {number}", "value")
                assert len(client.range("key", prefix=True).items) == number + 1
            assert node.is_running
            assert node.status().state == "leader"
            endpoints.add(node.endpoint)
        assert not node.is_running
    assert len(endpoints) == 1, "the addresses changed"
    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700, "others can read the data"
    with pytest.raises(metastore.NodeStopped, match="make a new one"):
        node.start()


def test_three_nodes_of_one_program_form_a_cluster_that_survives_one_of_them(
    tmp_path: Path,
) -> None:
    first = metastore.Node(tmp_path / "1", **FAST)
    first.start()
    others = [
        metastore.Node(tmp_path / str(n), node_id=n, join=[first.endpoint], **FAST) for n in (2, 3)
    ]
    for node in others:
        node.start()
    with metastore.Client([node.endpoint for node in others]) as client:
        client.put("key", "value")
        while sum(member.state == "member" for member in client.members()) < 3:
            threading.Event().wait(0.02)
        first.stop()
        client.put("key", "next")
        assert client.get("key").text == "next"
    for node in others:
        node.stop()


def test_a_node_in_asyncio(tmp_path: Path) -> None:
    async def main() -> None:
        async with metastore.Node(tmp_path, **FAST) as node, aio.Client([node.endpoint]) as client:
            await client.put("key", "value")
            assert (await client.get("key")).text == "value"

    asyncio.run(main())


def test_a_node_leaves_the_signals_the_logs_and_the_garbage_collection_to_the_program(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    before = (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT), gc.isenabled())
    frozen, threads = gc.get_freeze_count(), set(threading.enumerate())
    with caplog.at_level(logging.INFO, "metastore"), metastore.Node(tmp_path, **FAST) as node:
        assert gc.get_freeze_count() <= frozen  # objects that another test has frozen can be freed
        now = (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT), gc.isenabled())
        assert now == before
        node.client().close()
    assert set(threading.enumerate()) <= threads
    events = [record.getMessage().split(" node_id=")[0] for record in caplog.records]
    assert {"node started", "node stopped"} <= {event.split(" version=")[0] for event in events}
    assert capfd.readouterr() == ("", "")


def test_a_failed_node_notifies_the_program_and_does_not_end_it(tmp_path: Path) -> None:
    failures: list[Exception] = []
    node = metastore.Node(tmp_path / "data", on_failure=failures.append, **FAST)
    node.start()
    shutil.rmtree(tmp_path / "data")
    assert node.wait(20)
    assert failures == [node.failure]
    with pytest.raises(metastore.NodeStopped, match="does not run"):
        node.client()
    with pytest.raises(metastore.NodeStopped, match="the node had stopped"):
        node.stop()


def test_a_start_that_is_not_possible_raises_its_reason(tmp_path: Path) -> None:
    with pytest.raises(SettingsInvalid, match="argument: engine = 'paper'"):
        metastore.Node(tmp_path, engine="paper")
    with (
        metastore.Node(tmp_path, **FAST),
        pytest.raises(DataDirectoryLocked),
        metastore.Node(tmp_path, **FAST),
    ):
        pytest.fail("two nodes use the same directory")
    with pytest.raises(metastore.NodeStopped, match="does not run"):
        metastore.Node(tmp_path).status()


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_failed_start_releases_the_ports_and_the_data(tmp_path: Path, engine: str) -> None:
    with metastore.Node(tmp_path, engine=engine, **FAST) as node:
        endpoint = node.endpoint
    with socket.create_server(("127.0.0.1", 0)) as taken:
        metrics = [f"http://127.0.0.1:{taken.getsockname()[1]}"]
        with pytest.raises(BindFailed) as kept:  # the traceback refers to all parts
            metastore.Node(tmp_path, engine=engine, metrics=metrics, **FAST).start()
    with metastore.Node(tmp_path, engine=engine, **FAST) as node:
        assert node.endpoint == endpoint, kept


def test_a_node_stops_if_its_start_is_cancelled(tmp_path: Path) -> None:
    node = metastore.Node(tmp_path, **FAST)

    async def main() -> None:
        entering = asyncio.ensure_future(node.__aenter__())
        await asyncio.sleep(0)
        entering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await entering

    asyncio.run(main())
    assert not node.is_running
    with metastore.Node(tmp_path, **FAST):
        pass

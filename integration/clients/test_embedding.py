"""Nodes inside a program: they serve, they fail without the program, and they leave no traces."""

import asyncio
import gc
import logging
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest
from node_processes import eventually

import metastore
from metastore import BindFailed, DataDirectoryLocked, SettingsInvalid, aio
from metastore.testing.ports import free_ports
from metastore.transport.encryption.secret import create_secret_file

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


def test_healthy_joins_log_no_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(metastore.Node(tmp_path / "1"))
        client = stack.enter_context(first.client(timeout_s=30))
        for n in (2, 3, 4):
            stack.enter_context(metastore.Node(tmp_path / str(n), node_id=n, join=[first.endpoint]))
        eventually("all vote", lambda: [m.role for m in client.admin.members()] == ["voter"] * 4)
        assert not [line for line in caplog.messages if re.search("refuse|failed", line)]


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
        while sum(member.state == "member" for member in client.admin.members()) < 3:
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
    with pytest.raises(metastore.NodeStopped, match="belongs to node_id 1, not 2"):
        metastore.Node(tmp_path, node_id=2).start()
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


@pytest.mark.parametrize("engine", ["memory", "rocksdb"])
def test_a_node_keeps_its_directory_if_the_program_changes_its_own(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    monkeypatch.chdir(tmp_path)
    node = metastore.Node("data", engine=engine, **FAST)
    (tmp_path / "other").mkdir()
    monkeypatch.chdir("other")
    with node, node.client() as client:
        client.put("key", "value")
    assert (tmp_path / "data").is_dir()
    assert not list(Path.cwd().iterdir())


def test_the_gateway_of_a_node_writes_to_logging(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, capfd: pytest.CaptureFixture[str]
) -> None:
    etcd = [f"http://127.0.0.1:{free_ports(1)[0]}"]
    with caplog.at_level(logging.INFO, "metastore"), metastore.Node(tmp_path, etcd=etcd, **FAST):
        eventually(
            "the gateway has logged its start",
            lambda: any(
                (record.name, record.levelno) == ("metastore.node.gateway", logging.INFO)
                for record in caplog.records
            ),
        )
    assert capfd.readouterr() == ("", "")


def run_program(program: str, *arguments: object) -> None:
    command = [sys.executable, "-W", "ignore", "-c", program, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


FORKING = """
import os, socket, sys, metastore

folder, engine = sys.argv[1:]
failures = []
options = {"engine": engine, "on_failure": failures.append}

with metastore.Node(folder, **options) as node:
    with node.client() as client:
        client.put("key", "parent")
    if not (child := os.fork()):
        with node.client() as client:
            client.put("key", "child")
        assert not node.is_running and not failures
        sys.exit()  # through `with`, and the finalizers
    assert os.waitpid(child, 0)[1] == 0
    assert node.status().state == "leader"
    try:
        metastore.Node(folder, **options).start()
    except metastore.DataDirectoryLocked:
        pass
    else:
        sys.exit("the child has released the lock")

    endpoint = node.endpoint
    accepted = socket.create_connection(("127.0.0.1", int(endpoint.rpartition(":")[2])), 20)
    accepted.recv(1)
    to_child, to_parent = socket.socketpair()
    if not (child := os.fork()):
        to_child.close()
        to_parent.send(b"!")
        to_parent.recv(1)
        with metastore.Node(folder, **options) as own, own.client() as client:
            assert client.get("key").text == "child"
        os._exit(0)
    to_child.recv(1)

while accepted.recv(100):  # the connection ends with the node
    pass
with metastore.Node(folder, **options) as node:
    assert node.endpoint == endpoint
to_child.close()
assert os.waitpid(child, 0)[1] == 0 and not failures
print("done")
"""
PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    # The default hub of eventlet has an epoll descriptor, which a forked child would share.
    "eventlet": "import eventlet.hubs; eventlet.hubs.use_hub('poll'); eventlet.monkey_patch()",
}


@pytest.mark.parametrize(
    ("engine", "library"),
    [("memory", ""), ("rocksdb", ""), ("memory", "gevent"), ("rocksdb", "eventlet")],
)
def test_a_forked_child_keeps_nothing_of_the_node_and_does_not_harm_it(
    tmp_path: Path, engine: str, library: str
) -> None:
    run_program(PATCHES.get(library, "") + FORKING, tmp_path, engine)


def test_a_forked_child_has_no_connection_between_nodes_and_no_file_of_theirs(
    tmp_path: Path,
) -> None:
    program = """
import os, socket, sys, time, metastore, psutil

folder, port = sys.argv[1:]
own = socket.create_server(("127.0.0.1", 0))
with metastore.Node(folder + "/1", metrics=[f"http://127.0.0.1:{port}"]) as first:
    with metastore.Node(folder + "/2", node_id=2, join=[first.endpoint]) as second:
        while not second.status().applied:
            time.sleep(0.01)
        if not (child := os.fork()):
            sockets = [found.fd for found in psutil.Process().net_connections("tcp")]
            files = [found for found in psutil.Process().open_files() if folder in found.path]
            print("done" if (sockets, files) == ([own.fileno()], []) else (sockets, files))
            sys.exit()
        os.waitpid(child, 0)
"""
    run_program(program, tmp_path, free_ports(1)[0])


@pytest.mark.parametrize("library", PATCHES)
def test_a_node_among_greenlets_logs_and_fails_like_any_other(tmp_path: Path, library: str) -> None:
    program = """
import io, logging, shutil, sys, metastore

log, failures = io.StringIO(), []
logging.basicConfig(stream=log, level="INFO")
node = metastore.Node(sys.argv[1], on_failure=failures.append)
node.start()
shutil.rmtree(sys.argv[1])
assert node.wait(30) and failures == [node.failure]
assert isinstance(node.failure, metastore.NodeStopped) and "were deleted" in str(node.failure)
assert "INFO:metastore.node:node started" in log.getvalue()
print("done")
"""
    run_program(PATCHES[library] + program, tmp_path / "data")


def test_the_process_of_a_node_ends_with_a_program_that_is_killed(tmp_path: Path) -> None:
    program = """
import os, sys, metastore

metastore.Node(sys.argv[1], engine="rocksdb").start()
print("done", flush=True)
os.kill(os.getpid(), 9)
"""
    command = [sys.executable, "-c", program, str(tmp_path)]
    # The process of the node shares the standard error, so this call waits for its end, too.
    done = subprocess.run(command, capture_output=True, timeout=60)
    assert (done.stdout, done.stderr) == (b"done\n", b"")
    with metastore.Node(tmp_path, engine="rocksdb"):
        pass


def test_a_node_refuses_a_partly_patched_program(tmp_path: Path) -> None:
    program = """
from gevent import monkey; monkey.patch_all(thread=False)
import sys, metastore

try:
    metastore.Node(sys.argv[1]).start()
except metastore.NodeStopped as error:
    print("done" if "partly patched" in str(error) else error)
"""
    run_program(program, tmp_path)


def test_the_client_of_a_node_with_a_secret_is_its_administrator(tmp_path: Path) -> None:
    create_secret_file(tmp_path / "secret")
    node = metastore.Node(tmp_path / "data", secret_file=tmp_path / "secret", **FAST)
    with node, node.client() as client:
        assert client.admin.tokens() == ()
        assert client.admin.status()[1].details["encrypted"]


def test_a_node_on_the_loopback_interface_cannot_join_a_cluster_on_other_machines(
    tmp_path: Path,
) -> None:
    with pytest.raises(metastore.SettingsInvalid, match="that the nodes in join can connect to"):
        metastore.Node(tmp_path, node_id=4, join=["192.0.2.1"])

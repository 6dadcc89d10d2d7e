"""Opening and closing a node again and again in one process leaves nothing open (H5)."""

import gc
import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from metastore.engines.memory.store import MemoryStore
from metastore.engines.memory.wal import WriteAheadLog
from metastore.node import gc_tuning, logs, opening
from metastore.node.access.node_keys import read_security
from metastore.node.raft.model import RaftRole
from metastore.node.runtime.loop import NodeLoop
from metastore.node.runtime.node import Node
from metastore.node.runtime.system_environment import SystemEnvironment
from metastore.node.services.capacity import Capacity
from metastore.node.settings import routed_host
from metastore.node.settings.schema import NetworkMissing, NodeSettingsInvalid, Settings
from metastore.node.settings.sources import load
from metastore.node.storage.identity import open_data_directory
from metastore.node.tests.bootstrap import listed_in
from metastore.transport.encryption.secret import create_secret_file
from metastore.transport.errors import ListenFailed

SOCKETS = ("peer", "client", "status", "snapshot")
TIMES = 3


def settings_of(folder: Path, *, has_keys: bool) -> Settings:
    """Returns the settings of a node whose peers do not run. The node sends vote requests to them,
    and tries to register with the cluster."""
    flags = ["--node-id=1", f"--data-dir={folder / 'data'}", "--election-timeout-ms=50"]
    flags += ["--heartbeat-ms=5", "--members=127.0.0.1:10,127.0.0.1:20,127.0.0.1:30"]
    flags += ["--listen=127.0.0.1:0"]
    if has_keys:
        create_secret_file(folder / "secret")
        flags += [f"--secret-file={folder / 'secret'}"]
    return load(flags, {})


@contextmanager
def loop_of(settings: Settings) -> Iterator[NodeLoop]:
    """Makes a loop. At the end, closes everything that process.py would close."""
    directory = open_data_directory(settings.data_dir, settings.cluster_id, 1, "memory")
    store = MemoryStore(settings.data_dir / "snapshots", node_id=1)
    log = WriteAheadLog(settings.data_dir / "wal")
    security, logger = read_security(settings), logs.get_logger()
    own, *others = listed_in(settings)
    members = [structs.replace(own, directory_id=directory.identity.directory_id), *others]
    try:
        parts = (store, log, security, logger, SystemEnvironment(), members)
        yield NodeLoop(
            Node(settings, directory.identity, *parts, note_confirmed=directory.note_confirmed)
        )
    finally:
        log.close()
        store.close()
        directory.close()


def run_until_it_asks_for_votes(settings: Settings, monkeypatch: pytest.MonkeyPatch) -> None:
    with loop_of(settings) as loop, monkeypatch.context() as patched:
        publish = loop._status.on_tick

        def stop_when_it_asks() -> None:
            publish()
            if loop.node.core.role is RaftRole.PRE_CANDIDATE:
                loop.request_stop()

        patched.setattr(loop._status, "on_tick", stop_when_it_asks)
        loop.run()


def open_descriptors() -> set[tuple[str, int]]:
    """Returns the number and the inode of each descriptor. A count would miss a leak if a
    descriptor of an earlier test is closed meanwhile."""
    found = set()
    for number in os.listdir("/dev/fd"):
        with suppress(OSError):  # the descriptor that listed the directory
            found.add((number, os.fstat(int(number)).st_ino))
    return found


@pytest.mark.parametrize("has_keys", [False, True], ids=["without keys", "with keys"])
def test_repeated_starts_and_stops_of_a_node_leak_no_descriptors_or_threads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_keys: bool
) -> None:
    settings = settings_of(tmp_path, has_keys=has_keys)
    run_until_it_asks_for_votes(settings, monkeypatch)
    descriptors, threads = open_descriptors(), set(threading.enumerate())
    for _ in range(TIMES):
        run_until_it_asks_for_votes(settings, monkeypatch)
    assert open_descriptors() <= descriptors
    assert set(threading.enumerate()) <= threads


@pytest.mark.parametrize("name", SOCKETS)
def test_a_start_that_fails_at_a_used_port_leaks_no_descriptors_or_threads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    settings = settings_of(tmp_path, has_keys=True)
    run_until_it_asks_for_votes(settings, monkeypatch)
    descriptors, threads = open_descriptors(), set(threading.enumerate())
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        blocked = replace(settings, listen=str(settings.binds._replace(**{name: address})))
        with pytest.raises(ListenFailed), loop_of(blocked):
            pytest.fail("the node started")
    assert open_descriptors() <= descriptors
    assert set(threading.enumerate()) <= threads


def test_a_node_that_has_run_with_a_secret_starts_without_one_only_if_it_is_insecure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(*, succeeds: bool = True, **changes: Any) -> None:
        own = replace(settings, **changes)
        with opening.open_directory(own) as directory:
            next(opening.open_loops(own, directory, read_security(own))).end()
            if succeeds:
                opening.note_start(own, Capacity(0), directory, logs.get_logger())

    monkeypatch.setattr(gc_tuning, "freeze_and_enable", gc.enable)
    create_secret_file(tmp_path / "secret")
    settings = load([f"--data-dir={tmp_path / 'data'}", "--address=127.0.0.1:0"], {})
    start(secret_file=tmp_path / "secret")
    start(insecure=True, succeeds=False)
    with pytest.raises(NodeSettingsInvalid, match="secret_file"):
        start()
    start(insecure=True)
    start()


def test_a_node_keeps_its_address_when_the_name_in_join_stops_resolving(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def getaddrinfo(host: str, *arguments: Any, **options: Any) -> Any:
        return real(names.get(host, host), *arguments, **options, flags=socket.AI_NUMERICHOST)

    real, names = socket.getaddrinfo, {"localhost": "127.0.0.1"}
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    flags = [f"--data-dir={tmp_path}", "--join=localhost:10"]
    settings = load(flags, {})
    with opening.open_directory(settings) as directory:
        opening.note_start(settings, Capacity(0), directory, logs.get_logger())
    names.clear()
    assert load(flags, {}) == settings

    routed_host.write(tmp_path, "203.0.113.1")  # as in a directory from another machine
    with pytest.raises(NetworkMissing):
        load(flags, {})

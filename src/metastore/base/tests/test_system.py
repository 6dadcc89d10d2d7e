"""The calls that differ by system. integration/systems/ also runs these tests as if on macOS."""

import errno
import fcntl
import os
import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from metastore.base import system

WAIT_S = 20


@pytest.mark.parametrize("sync", [system.sync_file, system.sync_data])
@pytest.mark.parametrize(("code", "is_raised"), [(errno.EIO, True), (errno.ENOTSUP, False)])
def test_a_sync_fails_if_the_cache_of_the_disk_is_not_flushed_although_it_could_be(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sync: object, code: int, is_raised: bool
) -> None:
    def fail(*_: int) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(system, "HAS_WEAK_FSYNC", True)
    monkeypatch.setattr(fcntl, "fcntl", fail)
    with (tmp_path / "file").open("wb") as file:
        if is_raised:
            with pytest.raises(OSError, match="Input/output error"):
                sync(file.fileno())
        else:
            sync(file.fileno())


@pytest.mark.extended
def test_the_limit_of_open_files_is_raised_as_far_as_wanted_or_possible_and_never_lowered() -> None:
    program = """
import resource
from metastore.base import system
def allow(*wanted):
    return system.allow_descriptors(*wanted), resource.getrlimit(resource.RLIMIT_NOFILE)[0]
resource.setrlimit(resource.RLIMIT_NOFILE, (100, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
assert allow(200) == (200, 200)
assert allow(150) == (150, 200)
assert allow() == (system.descriptors_max(),) * 2"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_connection_gets_keepalive_and_its_end_is_seen_behind_unread_data() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        server.accept()[0] as connection,
    ):
        system.keep_alive(connection, 7, 3)
        idle = getattr(socket, "TCP_KEEPIDLE", 0x10)
        assert connection.getsockopt(socket.IPPROTO_TCP, idle) == 7
        assert system.unacknowledged_s(connection) == 0
        client.sendall(b"unread")
        assert select.select([connection], [], [], WAIT_S)[0]
        assert not system.has_peer_closed(connection)
        client.close()
        while not system.has_peer_closed(connection):
            os.sched_yield()


@pytest.mark.extended
def test_the_process_behind_a_socket_with_a_long_path_is_found_and_its_end_is_reported(
    tmp_path: Path,
) -> None:
    path = tmp_path / ("long" * 30) / "socket"
    path.parent.mkdir()
    program = """
import socket, sys
link = socket.socket(socket.AF_UNIX)
link.connect(sys.argv[1])
link.recv(1)"""
    with socket.socket(socket.AF_UNIX) as server, system.short_path(path) as name:
        server.bind(name)
        server.listen()
        with subprocess.Popen([sys.executable, "-c", program, name]) as child:
            with server.accept()[0] as link:
                assert system.peer_process_id(link) == child.pid
                end = system.watch_process_end(child.pid)
                assert not select.select([end], [], [], 0)[0]
            assert select.select([end], [], [], WAIT_S)[0]
    os.close(end)
    assert path.is_socket()
    with pytest.raises(ProcessLookupError):
        system.watch_process_end(child.pid)

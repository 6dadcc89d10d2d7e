"""Messages on the socket of a folder can neither run a program nor harm other users."""

import socket
import sys
from contextlib import suppress

import pytest

from integration.support.opened_folders import Programs, control_line, messages_of, node_of
from metastore.embedded import control_socket, files
from metastore.embedded.messages import Attach, Failed, Outdated, Replace, Start, encode
from metastore.health.releases import own_release


def connect(programs: Programs) -> socket.socket:
    connection = control_socket.connect_or_none(programs.folder)
    assert connection is not None
    connection.settimeout(30)
    return connection


def test_an_attach_message_cannot_name_a_program(programs: Programs) -> None:
    store, proof = programs.open(), programs.root / "has-run"
    node = node_of(programs.folder)
    program = programs.root / "python"
    program.write_text(f"#!/bin/sh\ntouch {proof}")
    program.chmod(0o755)
    names = {"python": str(program), "import_path": [str(programs.root)]}
    with connect(programs) as connection:
        start = {"settings": {"python": str(program)}, "version": "999", "known": {}} | names
        connection.sendall(control_line("attach", start=start))
        assert next(messages_of(connection)) == Outdated(False, own_release())
    store.put("key", "value")
    assert node_of(programs.folder) == node
    assert not proof.exists()


def test_malformed_messages_end_only_their_own_link(programs: Programs) -> None:
    store = programs.open()
    node = node_of(programs.folder)
    starts = [None, [], {"settings": {"name": 1}, "version": "", "known": {}}]
    starts += [{"settings": {}, "version": version, "known": {}} for version in (1, "9" * 9999)]
    lines = [
        control_line(kind, start=one, release={})
        for kind in ("attach", "replace")
        for one in starts
    ]
    lines += [b"[" * 100_000, b"17", b"{}", control_line("leases", ids=1), b"x" * (2 << 20)]
    for line in lines:
        with connect(programs) as connection, suppress(ConnectionError):
            connection.sendall(line.strip() + b"\n")
            assert connection.recv(1) == b"", line[:100]
    assert programs.open().put("key", "value")
    assert store.get("key").text == "value"
    assert node_of(programs.folder) == node


def test_a_user_that_does_not_read_blocks_nobody(programs: Programs) -> None:
    programs.open()
    attach = encode(Attach(Start({}, "", {})))
    with connect(programs) as deaf, connect(programs):
        deaf.sendall(attach * 20_000)
        assert programs.open().put("key", "value")


def test_a_silent_connection_is_closed(programs: Programs, monkeypatch: pytest.MonkeyPatch) -> None:
    programs.open()
    monkeypatch.chdir(programs.folder)
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(30)
        connection.connect(files.SOCKET)
        assert connection.recv(1) == b""


def test_the_lock_is_never_free_between_a_node_and_its_successor(programs: Programs) -> None:
    programs.open().close()
    with connect(programs) as connection:
        control_socket.send(connection, Replace(Start({}, "999", {}), own_release()))
        descriptors = socket.recv_fds(connection, 4096, 2)[1]
        connection.shutdown(socket.SHUT_WR)  # the node also sees an end when the successor detaches
        assert connection.recv(1) == b""
    try:
        assert "node stopped" in (programs.folder / files.LOG).read_text()
        try_lock = (
            "import fcntl, os; fcntl.flock(os.open('data', 0), fcntl.LOCK_EX | fcntl.LOCK_NB)"
        )
        assert programs.start_command([sys.executable, "-c", try_lock]).wait() == 1
    finally:
        for descriptor in descriptors:
            socket.close(descriptor)
    assert programs.open().put("key", "value")  # the successor has died


def test_a_user_that_tries_again_at_once_does_not_get_the_former_failure(
    programs: Programs, monkeypatch: pytest.MonkeyPatch
) -> None:
    programs.folder.mkdir()
    monkeypatch.chdir(programs.folder)
    with socket.create_server(files.SOCKET, family=socket.AF_UNIX) as listener:
        waiting = [connect(programs)]

        def try_again(*_: object, **__: object) -> None:
            assert len(waiting) == 1
            waiting.append(connect(programs))

        monkeypatch.setattr(control_socket, "send", try_again)
        control_socket.report(Failed("the cause"), listener, [])
    for connection in waiting:
        connection.close()
    assert len(waiting) == 2

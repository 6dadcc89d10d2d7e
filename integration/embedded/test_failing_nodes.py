"""A node that fails at every start can do so before or after it has accepted its users."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, closing
from pathlib import Path

import pytest

from metastore.embedded import attachment, files, messages
from metastore.health.releases import own_release
from metastore.testing.waiting import WAIT_S, eventually

CAUSE = "an entry cannot be read"
FAILED = messages.encode(messages.Failed(CAUSE))
READY = messages.encode(messages.Ready("", "", {}, own_release()))


def accept(listener: socket.socket) -> socket.socket:
    """Returns the next connection after reading its `attach` message."""
    connection, _ = listener.accept()
    with connection.makefile("rb") as lines:
        lines.readline()
    return connection


@pytest.mark.parametrize("is_early", [True, False])
def test_a_failure_is_logged_once_and_still_reported_after_the_restart(
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    is_early: bool,
) -> None:
    monkeypatch.setattr(attachment, "RESTART_S_MIN", 0.0)
    monkeypatch.setattr(attachment, "RESTART_S_MAX", 0.0)
    with chdir(tmp_path):
        listener = socket.create_server(files.SOCKET, family=socket.AF_UNIX)
    listener.settimeout(WAIT_S)
    with listener, ThreadPoolExecutor(1) as pool:
        opening = pool.submit(attachment.Attachment, tmp_path, {})
        with accept(listener) as connection:
            connection.sendall(READY)
            attached = opening.result()
        with closing(attached):
            with accept(listener) as connection:
                if not is_early:
                    connection.sendall(READY)
                    eventually("the program is attached", lambda: not attached.problem())
                connection.sendall(FAILED)
            with accept(listener) as connection:
                connection.sendall(READY)
                eventually("the program is attached again", lambda: not attached.problem())
                assert CAUSE in attached.failure()
                connection.sendall(FAILED)
            with accept(listener):  # the program has handled the second failure
                attached.close()
    assert caplog.text.count(CAUSE) == 1

"""Storage and connections to peers while clients use all file descriptors of the process."""

import os
import resource
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from metastore.engines.disk import files
from metastore.testing.waiting import eventually
from metastore.transport.peers.peer_connection import DIAL_TIMEOUT_S
from metastore.transport.peers.peer_transport import PeerTransport
from metastore.transport.tests.helpers import NOWHERE, Opener


@contextmanager
def no_descriptors() -> Iterator[None]:
    """Lets every attempt to open a file or a socket fail with EMFILE."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))  # 0 to 2 are the standard streams
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def is_heard(sender: PeerTransport, receiver: PeerTransport) -> bool:
    sender.send(2, b"x")
    return (1, b"x") in receiver.drain(100)


def test_storage_waits_for_a_free_descriptor_for_a_limited_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with ExitStack() as shortage:
        monkeypatch.setattr(files.time, "sleep", lambda _: shortage.close())
        shortage.enter_context(no_descriptors())
        os.close(files.Files().create(tmp_path / "segment"))
    monkeypatch.setattr(files, "DESCRIPTOR_WAIT_S", 0.0)
    with pytest.raises(OSError, match="Too many open files"), no_descriptors():
        files.Files().sync_directory(tmp_path)


def test_a_peer_is_reached_after_a_temporary_lack_of_file_descriptors(
    node: Opener, caplog: pytest.LogCaptureFixture
) -> None:
    now = 0.0
    one = node(1, {}, clock=lambda: now)
    two = node(2, {1: one.address})
    one.set_members({2: [NOWHERE, two.address]}, {2: 0}, ())
    now = DIAL_TIMEOUT_S
    with no_descriptors():
        one.tick()
        one.tick()
        assert not one.send(2, b"x")
    (logged,) = caplog.messages
    assert "cannot open a connection to another node: Too many open files" in logged
    one.tick()
    eventually("the message arrives", lambda: is_heard(one, two))


@pytest.mark.parametrize("before", [{}, {2: [NOWHERE]}], ids=["new", "moved"])
def test_a_peer_address_set_during_a_lack_of_file_descriptors_is_connected_later(
    node: Opener, before: dict[int, list[str]]
) -> None:
    one = node(1, {}, clock=lambda: 0.0)
    two = node(2, {1: one.address})
    one.set_members(before, {2: 0}, ())
    with no_descriptors():
        one.set_members({2: [two.address]}, {2: 0}, ())
        one.tick()
    one.tick()
    eventually("the message arrives", lambda: is_heard(one, two))

"""The client's side of the Unix socket of a folder."""

import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from metastore.client.connections.environment import CannotConnect
from metastore.client.connections.local_channel import LocalChannel
from metastore.client.connections.sockets import has_descriptors
from metastore.transport.local_socket import FrameStream


@pytest.fixture
def listener(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    monkeypatch.chdir(tmp_path)
    with socket.create_server("socket", family=socket.AF_UNIX) as made:
        yield made


def test_a_symbolic_link_to_a_socket_is_not_followed(listener: socket.socket) -> None:
    Path("link").symlink_to("socket")
    with pytest.raises(CannotConnect):
        LocalChannel(Path("link"))


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_nothing_more_is_sent_after_a_signal_has_interrupted_a_message(
    listener: socket.socket, monkeypatch: pytest.MonkeyPatch, error: type[BaseException]
) -> None:
    def send_a_part(stream: FrameStream) -> None:
        stream.link.send(stream.unsent[0][:6])
        raise error

    channel, flush = LocalChannel(Path("socket")), FrameStream.flush
    monkeypatch.setattr(FrameStream, "flush", send_a_part)
    with pytest.raises(error):
        channel.send([b"value"])
    monkeypatch.setattr(FrameStream, "flush", flush)
    assert channel.check_broken()
    channel.close(0)
    with listener.accept()[0] as link, link.makefile("rb") as received:
        assert received.read() == b"\0" + b"\0\0\0\5va"


@pytest.mark.parametrize(
    ("system_call", "use"),
    [
        ("pipe", lambda _: has_descriptors()),
        ("connect", lambda _: LocalChannel(Path("socket"))),
        ("recv", LocalChannel.receive_or_none),
    ],
)
def test_a_timeout_from_a_signal_handler_is_not_taken_for_a_failed_system_call(
    listener: socket.socket, system_call: str, use: Any
) -> None:
    def interrupt(_frame: object, event: str, function: Any) -> None:
        if event == "c_call" and function.__name__ == system_call:
            raise TimeoutError

    channel = LocalChannel(Path("socket"))
    sys.setprofile(interrupt)
    try:
        with pytest.raises(TimeoutError):
            use(channel)
    finally:
        sys.setprofile(None)
        channel.close(0)

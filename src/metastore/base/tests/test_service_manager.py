"""Reports to the service manager: where they are sent, and that they never block the process."""

import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from metastore.base.service_manager import ServiceManager

pytestmark = pytest.mark.linux  # as systemd


@pytest.fixture(params=["in the file system", "abstract"])
def listening(
    request: pytest.FixtureRequest, tmp_path: Path
) -> Iterator[tuple[str, socket.socket]]:
    """Yields the value of NOTIFY_SOCKET and the socket of the service manager."""
    name = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        channel.settimeout(10)
        if request.param == "abstract":
            channel.bind("\0" + name)
            name = f"@{name}"
        else:
            channel.bind(name)
        yield name, channel


def test_a_report_is_one_datagram_of_assignments(listening: tuple[str, socket.socket]) -> None:
    name, channel = listening
    ServiceManager({"NOTIFY_SOCKET": name}).notify(READY="1", STATUS="It runs.")
    assert channel.recv(1000) == b"READY=1\nSTATUS=It runs."


def test_the_variables_of_the_service_manager_are_removed_from_the_environment() -> None:
    environment = {"NOTIFY_SOCKET": "/x", "WATCHDOG_USEC": "3000000", "WATCHDOG_PID": "1", "A": "b"}
    ServiceManager(environment)
    assert environment == {"A": "b"}


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, 0.0),
        ({"WATCHDOG_USEC": "3000000"}, 3.0),
        ({"WATCHDOG_USEC": "3000000", "WATCHDOG_PID": str(os.getpid())}, 3.0),
        ({"WATCHDOG_USEC": "3000000", "WATCHDOG_PID": str(os.getpid() + 1)}, 0.0),
        ({"WATCHDOG_USEC": "soon"}, 0.0),
    ],
)
def test_a_watchdog_interval_is_used_only_if_it_is_for_this_process(
    variables: dict[str, str], expected: float
) -> None:
    assert ServiceManager(variables).watchdog_s == expected


def test_a_report_to_an_absent_or_blocked_service_manager_raises_nothing(
    listening: tuple[str, socket.socket],
) -> None:
    ServiceManager({"NOTIFY_SOCKET": "/no/such/socket"}).notify(READY="1")
    ServiceManager({}).notify(READY="1")
    name, _ = listening
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            fill(other, name)
    ServiceManager({"NOTIFY_SOCKET": name}).notify(WATCHDOG="1")


def fill(sender: socket.socket, name: str) -> None:
    address = "\0" + name[1:] if name[0] == "@" else name
    for _ in range(100_000):
        sender.sendto(b"x", address)

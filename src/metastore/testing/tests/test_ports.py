"""Free ports, and ports that stay reserved while no process listens on them."""

import os
import socket
import subprocess
import sys
from contextlib import closing

import pytest

from metastore.testing import ports
from metastore.testing.ports import LOOPBACK, HeldPorts, NoFreePorts, free_ports


def listener(port: int) -> socket.socket:
    """Listens without SO_REUSEADDR, which lets a socket share a port only on Linux."""
    one = socket.socket()
    one.bind((LOOPBACK, port))
    one.listen()
    return one


def choose(monkeypatch: pytest.MonkeyPatch, *numbers: int) -> None:
    """Replaces random port numbers by these."""
    drawn = iter(numbers)
    monkeypatch.setattr(ports._blocks, "next_port", lambda: next(drawn))


@pytest.fixture
def two_free() -> list[int]:
    """Two ports that are not reserved."""
    with closing(HeldPorts(2)) as held:
        return list(held.numbers)


def test_a_reserved_port_is_not_returned_again_until_released(
    monkeypatch: pytest.MonkeyPatch, two_free: list[int]
) -> None:
    first, second = two_free
    choose(monkeypatch, first, first, second)
    with closing(HeldPorts(1)) as held:
        assert list(held.numbers) == [first]
        assert free_ports(1) == [second]
    choose(monkeypatch, first)
    assert free_ports(1) == [first]


def test_a_free_port_is_returned_only_once_even_if_no_process_listens_there() -> None:
    assert len({free_ports(1)[0] for _ in range(50)}) == 50


@pytest.mark.extended
def test_another_process_does_not_get_the_ports_of_nodes_that_do_not_listen_yet() -> None:
    """Two test runs on one machine once gave the same port to two nodes."""
    own = set(free_ports(20))
    program = (
        "from metastore.testing.ports import free_ports\n"
        "print(*(port for _ in range(1000) for port in free_ports(50)))"
    )
    printed = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert not own & set(map(int, printed.stdout.split()))


def test_a_process_releases_old_blocks_and_does_not_run_out_of_ports() -> None:
    blocks = ports._ClaimedBlocks()
    taken = [blocks.next_port() for _ in range(2 * (ports.PORT_HIGH - ports.PORT_LOW))]
    for descriptor in blocks._claims:
        os.close(descriptor)
    assert len(taken) - taken.count(None) > ports.PORT_HIGH - ports.PORT_LOW


def test_a_process_can_listen_at_a_reserved_port_repeatedly() -> None:
    with closing(HeldPorts(1)) as held:
        for _ in range(2):
            with closing(listener(held.numbers[0])):
                socket.create_connection((LOOPBACK, held.numbers[0])).close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOOPBACK, held.numbers[0]))


def test_a_port_at_which_another_program_listens_is_skipped(
    monkeypatch: pytest.MonkeyPatch, two_free: list[int]
) -> None:
    choose(monkeypatch, *two_free)
    with closing(listener(two_free[0])):
        assert free_ports(1) == two_free[1:]


def test_too_few_free_ports_cause_an_error_and_no_port_stays_reserved(
    monkeypatch: pytest.MonkeyPatch, two_free: list[int]
) -> None:
    port, _ = two_free
    monkeypatch.setattr(ports, "_ATTEMPTS_MAX", 2)
    choose(monkeypatch, port, port)
    with pytest.raises(NoFreePorts, match="2 free ports"):
        HeldPorts(2)
    choose(monkeypatch, port)
    assert free_ports(1) == [port]

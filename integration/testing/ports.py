"""Free ports of the loopback interface, and ports that stay reserved while a node is stopped.

This module does not depend on nodes or clusters. A port is reserved by a socket that is bound but
never listens. A server that sets SO_REUSEADDR, as libzmq and asyncio do, can still listen on this
port. A process that searches for a free port does not get it.
"""

import os
import secrets
import socket
from collections import deque
from collections.abc import Mapping, Sequence

LOOPBACK = "127.0.0.1"
# Above the registered services, and below the range that Linux uses for outgoing connections (32768
# and up). An outgoing connection must not take a port before its node listens there.
# `metastore local` and metastore.Node take lower ports.
PORT_LOW, PORT_HIGH = 16_000, 32_000
_ATTEMPTS_MAX = 20_000
# The ports that `free_ports` returned last. This process does not return them again, because their
# nodes may not listen yet. Without this list, two gateways of one cluster once got the same port. A
# test needs fewer than 100 ports, and each of a hundred test workers has more than 100.
_given: deque[int] = deque(maxlen=100)


class NoFreePorts(OSError):
    """Raised if not enough free ports were found."""


class HeldPorts:
    """Reserves `count` ports until `close`. No other HeldPorts and no call of `free_ports` gets
    them.

    Raises NoFreePorts if there are not enough free ports."""

    def __init__(self, count: int) -> None:
        self._sockets: dict[int, socket.socket] = {}
        try:
            for _ in range(_ATTEMPTS_MAX):
                if len(self._sockets) == count:
                    return
                port = PORT_LOW + secrets.randbelow(PORT_HIGH - PORT_LOW)
                if port not in _given and is_of_this_worker(port, os.environ):
                    self._maybe_hold(port)
        except BaseException:
            self.close()
            raise
        self.close()
        raise NoFreePorts(f"found no {count} free ports between {PORT_LOW} and {PORT_HIGH}")

    @property
    def numbers(self) -> Sequence[int]:
        return tuple(self._sockets)

    def close(self) -> None:
        while self._sockets:
            self._sockets.popitem()[1].close()

    def _maybe_hold(self, port: int) -> None:
        holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            # Without SO_REUSEADDR, so that bind fails if any socket uses the port.
            holder.bind((LOOPBACK, port))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        except OSError:
            holder.close()
        else:
            self._sockets[port] = holder


def free_ports(count: int) -> list[int]:
    """Returns `count` ports that are free now, for servers that cannot listen on a reserved port.
    This process does not return them again soon. Other workers of the same pytest-xdist run never
    get them. Raises NoFreePorts if there are not enough free ports."""
    held = HeldPorts(count)
    numbers = list(held.numbers)
    _given.extend(numbers)
    held.close()
    return numbers


def is_of_this_worker(port: int, environment: Mapping[str, str]) -> bool:
    """Returns whether a port belongs to this worker of pytest-xdist. Each worker has its own share
    of the ports. Otherwise, a port could seem free to another worker while its node is killed and
    restarted."""
    worker = environment.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")
    workers = environment.get("PYTEST_XDIST_WORKER_COUNT", "1")
    if not (worker.isdigit() and workers.isdigit() and int(workers)):
        return True  # the variables were not set by pytest-xdist
    return port % int(workers) == int(worker) % int(workers)

"""Finds free loopback ports, and keeps them reserved while a node is stopped.

A reserved port is marked by a UDP socket with the same number, which this module respects in every
process. A TCP socket would also keep out other applications, but on macOS it would keep out the
node as well.

A port looks free until its node listens on it, and again while the node restarts. Each process
therefore takes its ports from blocks that it has claimed, and uses each port in a block only once.
It claims a block by binding a UDP socket to the block's first port, which makes other processes
skip the block. The operating system releases the claim when the process exits.
"""

import os
import secrets
import socket
import threading
from collections import deque
from collections.abc import Sequence

LOOPBACK = "127.0.0.1"
# Above the registered services, and below the range for outgoing connections (32768 and up on
# Linux, 49152 on macOS). An outgoing connection must not take a port before its node listens there.
# `metastore local` and metastore.open take lower ports.
PORT_LOW, PORT_HIGH = 16_000, 32_000
_ATTEMPTS_MAX = 20_000
# A block contains every 300th port: its claim, and 52 or 53 more. So the ports that
# `metastore etcd` derives from a port, by adding multiples of 3,000, are in the same block.
_BLOCKS = 300
# A test needs fewer than 100 ports, which three blocks always cover. There are enough blocks for
# almost a hundred test workers.
_CLAIMS_MAX = 3


class NoFreePorts(OSError):
    """Raised if not enough free ports were found."""


class _ClaimedBlocks:
    """The blocks of ports that belong to this process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Descriptors of the UDP sockets that reserve ports, oldest first.
        self._claims: deque[int] = deque()
        self._unused: list[int] = []

    def next_port(self) -> int | None:
        """Returns an unused port. Returns None if the next random block is already claimed."""
        with self._lock:
            if not self._unused:
                self._try_claim(PORT_LOW + secrets.randbelow(_BLOCKS))
            return self._unused.pop() if self._unused else None

    def _try_claim(self, first: int) -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as claim:
            try:
                claim.bind((LOOPBACK, first))
            except OSError:
                return
            self._claims.append(claim.detach())
        self._unused = list(range(first + _BLOCKS, PORT_HIGH, _BLOCKS))
        secrets.SystemRandom().shuffle(self._unused)
        if len(self._claims) > _CLAIMS_MAX:
            os.close(self._claims.popleft())


_blocks = _ClaimedBlocks()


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
                if (port := _blocks.next_port()) is not None:
                    self._maybe_hold(port)
        except BaseException:
            self.close()
            raise
        self.close()
        raise NoFreePorts(f"could not find {count} free ports between {PORT_LOW} and {PORT_HIGH}")

    @property
    def numbers(self) -> Sequence[int]:
        return tuple(self._sockets)

    def close(self) -> None:
        while self._sockets:
            self._sockets.popitem()[1].close()

    def _maybe_hold(self, port: int) -> None:
        holder = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            holder.bind((LOOPBACK, port))
            with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
                # Without SO_REUSEADDR, so that bind fails if any socket uses the port.
                probe.bind((LOOPBACK, port))
        except OSError:
            holder.close()
        else:
            self._sockets[port] = holder


def free_ports(count: int) -> list[int]:
    """Returns `count` ports that are currently free, without holding them.

    No process gets the same ports from this module until this process has tried 100 more ports or
    has exited. Raises NoFreePorts if there are not enough free ports.
    """
    held = HeldPorts(count)
    numbers = list(held.numbers)
    held.close()
    return numbers

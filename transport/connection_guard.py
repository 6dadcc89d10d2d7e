"""Closes new connections before they exhaust the file descriptors or the memory of the process.

libzmq accepts every connection, and offers no way to refuse one. Instead, handshake_monitor.py
reports each accepted connection, and the guard shuts down those above a limit. libzmq then closes
them. A flood can outrun the guard for a moment, so storage also waits for a descriptor.
"""

import os
import random
import resource
import socket as tcp
import stat
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from metastore.transport import limits

NO_DESCRIPTORS = (
    "the remaining file descriptors are reserved for storage; raise the limit (ulimit -n)"
)
TOO_MANY_HANDSHAKES = "too many connections have not finished their handshake"
UNKNOWN_ADDRESS = "unknown address"
_OLDEST_SHARE = 0.125


class ConnectionGuard:
    """The limits of one listening socket, for one thread. `clock` returns seconds.

    `on_closed(address, reason)` is called for each connection that the guard closes."""

    def __init__(
        self,
        handshakes_max: int,
        on_closed: Callable[[str, str], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._handshakes_max = handshakes_max
        self._on_closed = on_closed
        self._clock = clock
        self._endpoint = b""
        self._open: set[int] = set()
        # The connections with an unfinished handshake: {descriptor: (IP address, time accepted)}.
        self._unfinished: dict[int, tuple[str, float]] = {}
        # Opened in advance, because the guard must work when the process has no free descriptor.
        self._null = os.open(os.devnull, os.O_RDONLY)
        self._spare = os.dup(self._null)

    def on_accepted(self, descriptor: int, endpoint: bytes) -> str:
        """Closes the connection if it has a reserved descriptor.

        Returns the IP address of the client, or UNKNOWN_ADDRESS."""
        address, self._endpoint = UNKNOWN_ADDRESS, endpoint
        with suppress(OSError), self._connection(descriptor) as connection:
            # Strip the IPv4-mapped prefix, to match the addresses in ZeroMQ's authentication
            # requests.
            address = str(connection.getpeername()[0]).removeprefix("::ffff:")
        # The descriptor may be reused, and libzmq does not report every disconnect.
        self.on_disconnected(descriptor)
        self._open.add(descriptor)
        self._unfinished[descriptor] = (address, self._clock())
        if len(self._open) > limits.CONNECTIONS_GUARANTEED and is_reserved(descriptor):
            self._shut_down(descriptor, NO_DESCRIPTORS)
        return address

    def on_handshake(self) -> None:
        """Counts a successful handshake. libzmq does not name its connection, so the guard assumes
        the newest one. After a mistake, libzmq still closes the unfinished connection in time."""
        if self._unfinished:
            self._unfinished.popitem()

    def on_disconnected(self, descriptor: int) -> None:
        self._open.discard(descriptor)
        self._unfinished.pop(descriptor, None)

    def limit_handshakes(self) -> None:
        """Closes the unfinished connections above the limit. Call this after each batch of events.

        Connections are closed from the addresses that have the most, so a flood does not displace
        other hosts. Usually the newest are closed, so that the others can finish in a burst of real
        clients. Sometimes the oldest are closed instead, because otherwise a few idle connections
        would keep out all later ones."""
        if len(self._unfinished) <= self._handshakes_max:
            return
        # Connections that outlived the handshake timeout must have completed their handshake.
        oldest = self._clock() - limits.HANDSHAKE_TIMEOUT_MS / 1000
        self._unfinished = {key: at for key, at in self._unfinished.items() if at[1] >= oldest}
        order = list(self._unfinished)[:: -1 if random.random() < _OLDEST_SHARE else 1]
        counts: Counter[str] = Counter()
        # Maps each descriptor to its position (1, 2, ...) among the connections from its address.
        ranks: dict[int, int] = {}
        for descriptor in order:
            address, _ = self._unfinished[descriptor]
            ranks[descriptor] = counts[address] = counts[address] + 1
        for descriptor in sorted(ranks, key=ranks.__getitem__)[self._handshakes_max :]:
            self._shut_down(descriptor, TOO_MANY_HANDSHAKES)

    def close(self) -> None:
        os.close(self._null)
        os.close(self._spare)

    def _shut_down(self, descriptor: int, reason: str) -> None:
        address, _ = self._unfinished[descriptor]
        self.on_disconnected(descriptor)
        with suppress(OSError), self._connection(descriptor) as connection:
            connection.shutdown(tcp.SHUT_RDWR)
            self._on_closed(address, reason)

    @contextmanager
    def _connection(self, descriptor: int) -> Iterator[tcp.socket]:
        """Yields a duplicate of a connection of the listening socket. Raises OSError if
        libzmq has closed the descriptor, which any other part of the process may use by now."""
        # Closing the duplicate of a file would release the locks of the process on that file.
        if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
            raise OSError("not a socket")
        os.dup2(descriptor, self._spare, inheritable=False)
        try:
            connection = tcp.socket(fileno=self._spare)
            try:
                local = connection.getsockname()
                if not isinstance(local, tuple) or not self._endpoint.endswith(b":%d" % local[1]):
                    raise OSError("another socket")
                yield connection
            finally:
                connection.detach()
        finally:
            os.dup2(self._null, self._spare, inheritable=False)


def is_reserved(descriptor: int) -> bool:
    """Returns whether the descriptor is one of the last that the process can open.

    The system always assigns the lowest free number, so this check needs no count, and includes the
    descriptors of an application that embeds the node."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    first_reserved = max(limit - limits.DESCRIPTORS_RESERVED, limit // 2)
    return limit != resource.RLIM_INFINITY and descriptor >= first_reserved

"""Resolves host names on separate threads, because a DNS server may take many seconds to answer.

dialing.py uses this module. libzmq would resolve the names on its only I/O thread. All connections
of the process would stop meanwhile.
"""

import os
import socket
import threading
from typing import Any

from metastore.base import clock

FRESH_S = 0.5  # seconds for which the result of a lookup is used again
# Seconds of a lookup after which the addresses of the previous lookup are used.
PATIENCE_S = 0.5


class Lookup:
    """One lookup of a host name. `failure` is the reason why it has failed, or ""."""

    def __init__(self, host: str, previous_addresses: tuple[str, ...]) -> None:
        """`previous_addresses` are the addresses that the previous lookup has found."""
        self.failure = ""
        self.ended_at = 0.0
        self._addresses = previous_addresses
        self._host = host
        self._started_at = clock.now()
        self._end = threading.Event()

    @property
    def is_done(self) -> bool:
        return self._end.is_set()

    def run(self) -> None:
        try:
            results = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
            self._addresses = tuple(dict.fromkeys(_address_of(result[4]) for result in results))
        except Exception as error:  # for example UnicodeError if a part of the name is too long
            self.fail(error)
        else:
            self._finish()

    def fail(self, error: Exception) -> None:
        why = getattr(error, "strerror", None) or error
        self.failure = f"the name {self._host} cannot be resolved: {why}"
        self._finish()

    def _finish(self) -> None:
        self.ended_at = clock.now()
        self._end.set()

    def wait(self, timeout_s: float) -> None:
        """Waits until the lookup is done, but at most `timeout_s` seconds."""
        self._end.wait(timeout_s)

    def addresses(self) -> tuple[str, ...]:
        """Returns the IP addresses that are known by now, the best one first.

        If the lookup takes long or fails, these are the addresses of the previous one."""
        if not self.is_done and clock.now() - self._started_at < PATIENCE_S:
            return ()
        return self._addresses


def _address_of(socket_address: tuple[Any, ...]) -> str:
    """Returns the IP address. A link-local IPv6 address needs the number of its interface."""
    scope = socket_address[3] if len(socket_address) == 4 else 0
    return f"{socket_address[0]}%{scope}" if scope else str(socket_address[0])


class HostNames:
    """The last lookup of each host name, and which address did not answer. Thread-safe."""

    def __init__(self) -> None:
        self._lookups: dict[str, Lookup] = {}
        self._unreached: dict[str, str] = {}  # {host name: the address that was tried last}

    def look_up(self, host: str) -> Lookup:
        """Returns a lookup that has just ended or is in progress. Starts one if there is none."""
        last = self._lookups.get(host)
        if last is not None and (not last.is_done or clock.now() - last.ended_at < FRESH_S):
            return last
        lookup = Lookup(host, () if last is None else last.addresses())
        self._lookups[host] = lookup
        try:
            threading.Thread(target=lookup.run, name="host name lookup", daemon=True).start()
        except RuntimeError as error:  # the process has too many threads
            lookup.fail(error)
        return lookup

    def choose(self, host: str, addresses: tuple[str, ...]) -> str:
        """Returns the address to connect to: the first one, or the one after the address that did
        not answer."""
        unreached = self._unreached.get(host)
        if unreached not in addresses:
            return addresses[0]
        return addresses[(addresses.index(unreached) + 1) % len(addresses)]

    def on_unreached(self, host: str, address: str) -> None:
        """Records that nothing has answered at this address, so that `choose` returns another."""
        self._unreached[host] = address

    def forget(self) -> None:
        self._lookups.clear()
        self._unreached.clear()


names = HostNames()
# The threads of the lookups in progress do not exist in the child process.
os.register_at_fork(after_in_child=names.forget)

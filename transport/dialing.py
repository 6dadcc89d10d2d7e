"""Connects a ZeroMQ socket to an endpoint, which may contain a host name.

Names are resolved on separate threads, because a DNS server may take many seconds to answer. libzmq
would resolve them on its only I/O thread, and all connections of the process would stop meanwhile.
"""

import os
import socket
import threading
from contextlib import suppress
from socket import create_connection
from typing import Any

import zmq

from metastore.base import clock
from metastore.transport.addresses import Address, parse_connect_address
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import BadAddress
from metastore.transport.limits import CONNECT_TIMEOUT_MS

FRESH_S = 0.5  # how long the result of a DNS lookup is reused
# Seconds of a lookup after which the addresses of the previous lookup are used.
SLOW_LOOKUP_S = 0.5

LOOKUP_S_MAX = 1.0  # seconds that `connect_socket` waits for the lookup of a host name
# The TCP connect timeout for probing a host name's IP addresses. If only one address is left, it is
# used without a probe.
REACH_S_MAX = 0.3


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
        if not self.is_done and clock.now() - self._started_at < SLOW_LOOKUP_S:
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
        self._unreached: dict[str, str] = {}  # host name -> the last IP address that failed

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


class Dialing:
    """Connects one socket in the background. Only the thread of the socket may use it.

    If the endpoint contains a host name, the owner must keep calling `proceed` until `is_resolved`
    becomes true."""

    def __init__(
        self, socket: zmq.Socket[bytes], endpoint: str, curve: CurveClient | None = None
    ) -> None:
        """With `curve`, the connection is encrypted. Raises zmq.ZMQError if the endpoint is
        malformed."""
        self.is_resolved = False
        self._socket = socket
        self._lookup: Lookup | None = None
        self._dialed = ""  # the IP address that a host name was resolved to
        if curve is not None:
            socket.setsockopt(zmq.CURVE_SERVERKEY, curve.server_key.encode("ascii"))
            socket.setsockopt(zmq.CURVE_PUBLICKEY, curve.keys.public.encode("ascii"))
            socket.setsockopt(zmq.CURVE_SECRETKEY, curve.keys.secret.encode("ascii"))
        try:
            self._address = parse_connect_address(endpoint)
        except BadAddress:
            # ZeroMQ accepts ipc:// and inproc:// endpoints, and rejects malformed ones.
            self._connect(endpoint)
            return
        if self._address.is_name:
            self._lookup = names.look_up(self._address.host)
            self.proceed()
        else:
            socket.setsockopt(zmq.IPV6, int(self._address.is_ipv6))
            self._connect(str(self._address))

    def proceed(self) -> None:
        """Connects the socket if the host name has been resolved meanwhile."""
        if self.is_resolved or self._lookup is None:
            return
        if addresses := self._lookup.addresses():
            self._dialed = names.choose(self._address.host, addresses)
            address = Address(self._dialed, self._address.port)
            self._socket.setsockopt(zmq.IPV6, int(address.is_ipv6))
            if len(addresses) > 1:  # a firewall can drop the packets to one of them
                self._socket.setsockopt(zmq.CONNECT_TIMEOUT, CONNECT_TIMEOUT_MS)
            self._connect(str(address))

    @property
    def failure(self) -> str:
        """The reason why the host name cannot be resolved, or ""."""
        return "" if self.is_resolved or self._lookup is None else self._lookup.failure

    @property
    def has_host_name(self) -> bool:
        """Returns whether the socket was connected to an IP address of a host name."""
        return bool(self._dialed)

    def on_unreached(self) -> bool:
        """Makes the next connection to this endpoint try another IP address of the host name.

        Call this if nothing or the wrong node has answered. Returns False if the endpoint contains
        no host name."""
        if self._dialed:
            names.on_unreached(self._address.host, self._dialed)
        return self.has_host_name

    def _connect(self, endpoint: str) -> None:
        self._socket.connect(endpoint)
        self.is_resolved = True


def _skip_unreached(endpoint: str, lookup_s: float) -> None:
    """Waits for the lookup of the host name. If the name has several addresses, makes the next
    connection use one that accepts TCP connections."""
    with suppress(BadAddress):
        address = parse_connect_address(endpoint)
        if not address.is_name:
            return
        lookup = names.look_up(address.host)
        lookup.wait(lookup_s)
        addresses = lookup.addresses()
        for _ in addresses[1:]:
            chosen = names.choose(address.host, addresses)
            try:
                create_connection((chosen, address.port), REACH_S_MAX).close()
            except OSError:
                names.on_unreached(address.host, chosen)
            else:
                return


def connect_socket(
    socket: zmq.Socket[bytes],
    endpoint: str,
    curve: CurveClient | None = None,
    *,
    lookup_s: float = LOOKUP_S_MAX,
) -> str:
    """Connects a socket in the background, but first waits until a host name has been resolved, for
    at most `lookup_s` seconds. Not for the loop of a node.

    Returns "", or the reason why the socket will never be connected. Raises zmq.ZMQError if the
    endpoint is malformed."""
    _skip_unreached(endpoint, lookup_s)
    dialing = Dialing(socket, endpoint, curve)
    if dialing.is_resolved:
        return ""
    return dialing.failure or f"the name in {endpoint} is still being resolved"

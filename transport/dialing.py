"""Connects a ZeroMQ socket to an endpoint, which may contain a host name.

sockets.py and the client use this module.
"""

from contextlib import suppress
from socket import create_connection

import zmq

from metastore.transport.addresses import Address, parse_connect_address
from metastore.transport.encryption.curve_keys import CurveClient
from metastore.transport.errors import BadAddress
from metastore.transport.host_names import Lookup, names

LOOKUP_S_MAX = 1.0  # seconds that `connect_socket` waits for the lookup of a host name
REACH_S_MAX = 0.3  # seconds for a test of each address of this name, except the last


class Dialing:
    """Connects one socket in the background. Only the thread of the socket may use it.

    If the endpoint contains a host name, the owner must call `proceed` until `is_under_way`."""

    def __init__(
        self, socket: "zmq.Socket[bytes]", endpoint: str, curve: CurveClient | None = None
    ) -> None:
        """With `curve`, the connection is encrypted. Raises zmq.ZMQError if the endpoint is
        malformed."""
        self.is_under_way = False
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
            self._connect(endpoint)  # raises zmq.ZMQError
            return
        if self._address.is_name:
            self._lookup = names.look_up(self._address.host)
            self.proceed()
        else:
            socket.setsockopt(zmq.IPV6, int(self._address.is_ipv6))
            self._connect(str(self._address))

    def proceed(self) -> None:
        """Connects the socket if the host name has been resolved meanwhile."""
        if self.is_under_way or self._lookup is None:
            return
        if addresses := self._lookup.addresses():
            self._dialed = names.choose(self._address.host, addresses)
            address = Address(self._dialed, self._address.port)
            self._socket.setsockopt(zmq.IPV6, int(address.is_ipv6))
            self._connect(str(address))

    @property
    def failure(self) -> str:
        """The reason why the host name cannot be resolved, or ""."""
        return "" if self.is_under_way or self._lookup is None else self._lookup.failure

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
        self.is_under_way = True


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
    socket: "zmq.Socket[bytes]",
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
    if dialing.is_under_way:
        return ""
    return dialing.failure or f"the name in {endpoint} is still being resolved"

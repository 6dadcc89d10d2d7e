"""Derives a member's addresses from its peer URL, the only member address that etcd uses.

A node has four sockets, but etcd's flags and API carry the address of only one. The other three
ports are at fixed offsets from it, so every node and client can compute them. A node that was
started with other addresses reports them when it registers.
"""

from collections.abc import Sequence
from typing import NamedTuple

from metastore.transport.addresses import Address, NodeAddress, parse_bind_address

# Distances to the port of the peer URL. Ports above the maximum continue at the lowest one, so that
# all four ports always exist.
DISTANCES = {"peer": 0, "client": 3000, "status": 6000, "snapshot": 9000}
_PORTS_END = 65_536
_PORTS_BEGIN = 1024


class PeerHostPort(NamedTuple):
    """The host and the peer port at which other nodes reach a member."""

    host: str
    port: int

    def address(self, socket: str) -> str:
        """Returns the address of one socket. `socket` is a key of DISTANCES."""
        if not self.port:  # port 0 lets the system choose a free port
            return str(Address(self.host, 0))
        port = self.port + DISTANCES[socket]
        if port >= _PORTS_END:
            port = port - _PORTS_END + _PORTS_BEGIN
        return str(Address(self.host, port))

    @property
    def addresses(self) -> NodeAddress:
        return NodeAddress(*map(self.address, DISTANCES))


def has_distances(sockets: Sequence[str]) -> bool:
    """Returns whether the four sockets of a member follow from its peer address."""
    if not sockets[0]:  # a restored member has no addresses until it registers them
        return False
    peer = parse_bind_address(sockets[0])
    return tuple(sockets) == PeerHostPort(peer.host, peer.port).addresses

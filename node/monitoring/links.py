"""Measures for how long this node has had no connection to the ports of other members.

Two followers exchange no messages, and snapshots are rare. So a blocked link would otherwise be
noticed only when it is needed: after the failure of a node.
"""

from collections.abc import Collection, Iterable, Mapping

from metastore.node.membership.address_book import AddressBook
from metastore.node.runtime.environment import AllSockets

PAUSE_S = 2.0  # between two looks while all links work, so that an idle node stays cheap


class Links:
    """The node calls `on_check` regularly. `unreached_peers` and `unreached_snapshots` contain the
    seconds without a connection by node id."""

    def __init__(self, address_book: AddressBook, sockets: AllSockets) -> None:
        self._address_book = address_book
        self._sockets = sockets
        self._pause_s = 0.0
        self.unreached_peers: Mapping[int, float] = {}
        self.unreached_snapshots: Mapping[int, float] = {}

    def on_check(self, passed_s: float) -> None:
        def counted(
            before: Mapping[int, float], wanted: Iterable[int], connected: Collection[int]
        ) -> dict[int, float]:
            return {n: before.get(n, 0.0) + passed_s for n in wanted if n not in connected}

        self._pause_s -= passed_s
        if self._pause_s > 0:
            return
        addresses = self._address_book.snapshot_addresses()
        connected = self._sockets.sender.keep_connected(addresses)
        self.unreached_snapshots = counted(self.unreached_snapshots, addresses, connected)
        connected = self._sockets.peers.counters()["connected"] if addresses else ()
        self.unreached_peers = counted(self.unreached_peers, addresses, connected)
        self._pause_s = 0.0 if self.unreached_peers or self.unreached_snapshots else PAUSE_S

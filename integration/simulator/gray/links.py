"""Links between peers that pass heartbeats, but delay or lose entries.

Each class is a `Shape` of network.py for one direction of one link."""

from collections.abc import Callable

from integration.simulator.cluster import SimulatedNodes
from metastore.transport.limits import PEER_SEND_QUEUE_MAX

PACKET_BYTES = 1_400
HEADER_BYTES = 60
TCP_TIMEOUT_S = 3.0  # unacknowledged data end a connection between peers after this time
RECONNECT_S = 0.03


class DroppingLink:
    """Loses large messages without a trace."""

    def __init__(self, cluster: SimulatedNodes, source: int, target: int) -> None:
        self._simulation = cluster.simulation
        self._peers = cluster.networks.peers
        self._link = (source, target)

    def __call__(self, size_bytes: int, send: Callable[[], None]) -> None:
        if size_bytes <= PACKET_BYTES:
            send()


class ResettingLink(DroppingLink):
    """A firewall resets the connection at each large packet."""

    def __call__(self, size_bytes: int, send: Callable[[], None]) -> None:
        if size_bytes <= PACKET_BYTES:
            send()
        else:
            self._peers.reset(*self._link)


class WrongMtuLink(DroppingLink):
    """A large packet blocks all later ones, until TCP gives up and the node connects again."""

    _is_blocked = False

    def __call__(self, size_bytes: int, send: Callable[[], None]) -> None:
        if self._is_blocked:
            return
        if size_bytes <= PACKET_BYTES:
            send()
        else:
            self._is_blocked = True
            self._simulation.after(TCP_TIMEOUT_S, self._give_up, "TCP gives up")

    def _give_up(self) -> None:
        self._peers.reset(*self._link)
        self._simulation.after(RECONNECT_S, self._reconnect, "TCP connects again")

    def _reconnect(self) -> None:
        self._is_blocked = False
        self._peers.reopen(*self._link)


class NarrowLink:
    """Sends one message after the other, and drops those that do not fit into the send queue."""

    def __init__(self, cluster: SimulatedNodes, bytes_per_s: float) -> None:
        self.bytes_per_s = bytes_per_s
        self._simulation = cluster.simulation
        self._free_at_s = 0.0
        self._queued = 0

    def __call__(self, size_bytes: int, send: Callable[[], None]) -> None:
        def leave() -> None:
            self._queued -= 1
            send()

        if self._queued < PEER_SEND_QUEUE_MAX:
            self._queued += 1
            now = self._simulation.now
            takes_s = (size_bytes + HEADER_BYTES) / self.bytes_per_s
            self._free_at_s = max(self._free_at_s, now) + takes_s
            self._simulation.after(self._free_at_s - now, leave, "a narrow link is free")

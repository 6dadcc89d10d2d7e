"""The links of a local cluster that tests can cut: between its nodes, and to its clients.

This module is between the single links and the cluster. There is one link for each direction
between two nodes, because a node sends only on connections that it opened itself. All snapshots to
a node use one link. That link is cut when no other node may reach this node.
"""

from collections.abc import Iterable, Mapping, Sequence

from metastore.testing.links import Link

Direction = tuple[int, int]


class Wiring:
    """Creates the links. `ports` contains the ports of each node by socket name."""

    def __init__(self, ports: Mapping[int, Mapping[str, int]]) -> None:
        self.node_ids = tuple(ports)
        self._cut: set[Direction] = set()
        self._links: list[Link] = []
        try:
            self._peers = {
                (near, far): self._link(ports[far]["peer"])
                for near in ports
                for far in ports
                if near != far
            }
            self.clients = {node_id: self._link(ports[node_id]["client"]) for node_id in ports}
            self._snapshots = {node_id: self._link(ports[node_id]["snapshot"]) for node_id in ports}
        except BaseException:
            self.close()
            raise

    def shown_ports(self, node_id: int) -> dict[str, int]:
        """Returns the ports that the node must advertise instead of its own ports."""
        return {
            "client": self.clients[node_id].port,
            "snapshot": self._snapshots[node_id].port,
        }

    def dials(self, node_id: int) -> dict[int, int]:
        """Returns, by node id, the ports on which this node reaches the other nodes."""
        return {far: link.port for (near, far), link in self._peers.items() if near == node_id}

    @property
    def cut_directions(self) -> frozenset[Direction]:
        return frozenset(self._cut)

    def cut(self, directions: Iterable[Direction]) -> None:
        """Cuts these directions. Directions that are already cut stay cut."""
        for source, target in directions:
            self._cut.add((source, target))
            self._peers[source, target].cut()
        for node_id, link in self._snapshots.items():
            others = {(other, node_id) for other in self.node_ids if other != node_id}
            if others and others <= self._cut:
                link.cut()

    def partition(self, sides: Sequence[Iterable[int]]) -> None:
        """Cuts every direction between two of the sides."""
        groups = [tuple(side) for side in sides]
        self.cut(
            (source, target)
            for group in groups
            for other_group in groups
            if group is not other_group
            for source in group
            for target in other_group
        )

    def heal(self) -> None:
        """Restores all links, including the links to clients."""
        self._cut.clear()
        for link in self._links:
            link.heal()

    def close(self) -> None:
        for link in self._links:
            link.close()

    def _link(self, target_port: int) -> Link:
        self._links.append(Link(target_port))
        return self._links[-1]

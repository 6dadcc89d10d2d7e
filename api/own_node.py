"""Finds out the id of the gateway's own node from the replies at the address of this node.

Read with node_client.py. The client library treats all nodes of a cluster alike. A gateway belongs
to one node, and its responses must contain the id of this node. The module sends nothing.
"""

from collections.abc import Sequence

from metastore.client.connections.discovery import Discovery
from metastore.transport.protocol.envelope import MemberAddresses


class OwnNode(Discovery):
    """The discovery of the client library, extended by the state of the own node. The thread of the
    driver changes the fields, and the event loop reads them. Each field is a single number that is
    replaced as a whole."""

    def __init__(self, address: str, *, is_pinned: bool = False) -> None:
        super().__init__((address,), is_pinned)
        self.own_address = address
        self.own_id = 0  # 0: never reached; keeps its value while the node is not reachable
        self.is_reached = False

    def on_welcome(
        self,
        endpoint: str,
        cluster_id: int,
        node_id: int,
        leader_id: int,
        members: Sequence[MemberAddresses],
    ) -> None:
        """Stores the id of the own node. Raises WrongCluster."""
        super().on_welcome(endpoint, cluster_id, node_id, leader_id, members)
        if endpoint == self.own_address:
            # The id can change: a node that lost its disk returns with another id.
            self.own_id, self.is_reached = node_id, True

    def on_lost(
        self,
        endpoint: str,
        reason: str,
        now: float,
        *,
        is_refusal: bool = False,
        pauses: bool = True,
    ) -> None:
        super().on_lost(endpoint, reason, now, is_refusal=is_refusal, pauses=pauses)
        if endpoint == self.own_address:
            self.is_reached = False

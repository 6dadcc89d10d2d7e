"""The interface of the transport between nodes, as the node's runtime uses it.

There are two implementations: `PeerTransport` sends over ZeroMQ, and `MemoryPeerTransport`
within one process. One thread owns a transport. No call blocks.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Protocol

from metastore.transport.peers.peer_header import BootstrapId


class PeerTransportInterface(Protocol):
    # The peers whose open connection was ended by the other side. The owner removes them.
    closed: set[int]
    # The peers to which a connection has been opened. The owner removes them.
    opened: set[int]
    # Descriptors for a Poller. If it returns one, check_connections() must be called. After a
    # change, this is another object.
    monitors: frozenset[int]

    def check_connections(self) -> None:
        """Updates the state of all connections, `closed` and `opened`."""
        ...

    @property
    def foreign_message(self) -> tuple[int, bytes] | None:
        """The last message that was refused because its sender belongs to another bootstrap of this
        cluster, as (sender's node id, payload). None if there was none."""
        ...

    @property
    def refusals(self) -> dict[int, str]:
        """The peers that refuse this node's messages, as {node id: reason}, for status and log."""
        ...

    @property
    def duplicates(self) -> Sequence[int]:
        """The node ids that two running processes use, for example because a machine was copied.
        This transport accepts only the process with the highest incarnation."""
        ...

    def send(self, node_id: int, payload: bytes) -> bool:
        """Sends a payload to a peer. Returns False if the payload was dropped and counted.

        True does not guarantee delivery."""
        ...

    def drain(self, budget: int) -> list[tuple[int, bytes]]:
        """Returns at most `budget` messages that have arrived, as (sender's node id, payload)."""
        ...

    def address_in_use(self, node_id: int) -> str:
        """Returns which of the peer's addresses `send` uses now, or "" for an unknown peer."""
        ...

    def link_identity(self, node_id: int) -> bytes:
        """Returns bytes that identify the bootstrap, the data directories and the processes of this
        node and the peer, or b"" if this node accepts no messages of the peer yet."""
        ...

    def take_restarted(self) -> set[int]:
        """Returns the peers whose node has been restarted since the last call. Their first new
        messages come with the last drain()."""
        ...

    @property
    def pollable(self) -> Any:
        """The source for a Poller. If the poller returns it, drain() must be called."""
        ...

    def set_members(
        self,
        addresses: Mapping[int, Sequence[str]],
        directories: Mapping[int, int],
        removed: Collection[int],
    ) -> None:
        """Replaces the member list.

        `addresses` contains the possible addresses of each peer, the most likely one first.
        `directories` contains the id of each member's data directory, or 0 for a restored one.
        Messages from the ids in `removed` are refused permanently. Raises BadAddress if an address
        is malformed; the old member list then stays in use."""
        ...

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        """Sets the bootstrap that this node's log comes from, or None if there is no log yet."""
        ...

    def tick(self) -> None:
        """Looks for unreachable peers at their next address. Called once per tick of the loop."""
        ...

    def counters(self) -> dict[str, Any]: ...
    def close(self) -> None: ...

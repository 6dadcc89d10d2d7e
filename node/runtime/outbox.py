"""Collects the messages to peers during a turn of the loop.

Each peer usually gets one message in a turn: before a long apply, or else at the end of the turn.
"""

from collections.abc import Iterable, Iterator
from typing import Protocol

from metastore.node.codec import encode_messages
from metastore.node.raft.messages import AppendEntries, Message
from metastore.node.raft.model import total_bytes
from metastore.node.storage.witness import for_witness


class PeerSender(Protocol):
    def send(self, node_id: int, payload: bytes) -> bool: ...


# The intended maximum size of one payload, well below the transport's limit for a peer message.
PAYLOAD_BYTES_AIM = 2 << 20


class Outbox:
    """Collects Raft messages by receiver, in `by_peer`.

    `flush` returns the peers that certainly did not get an append. The core then returns to probing
    these peers."""

    def __init__(self) -> None:
        self.by_peer: dict[int, list[Message]] = {}
        self._witnesses: frozenset[int] = frozenset()
        # Whether a peer waits for a message. Only a commit index without entries can wait.
        self.is_awaited = False

    def set_witnesses(self, node_ids: Iterable[int]) -> None:
        """Sets the nodes that get entries without their data from now on."""
        self._witnesses = frozenset(node_ids)

    def add(self, message: Message) -> None:
        self.by_peer.setdefault(message.to, []).append(message)
        if not isinstance(message, AppendEntries) or message.entries:
            self.is_awaited = True

    def flush(self, peers: PeerSender) -> list[int]:
        unreachable = []
        for node_id, messages in self.by_peer.items():
            if node_id in self._witnesses:
                messages = for_witness(messages)
            for group in [messages] if len(messages) == 1 else _payload_groups(messages):
                if not peers.send(node_id, encode_messages(group)):
                    # The peer would reject all appends after a gap. The core sends the remaining
                    # entries again after its next probe.
                    if any(isinstance(message, AppendEntries) for message in messages):
                        unreachable.append(node_id)
                    break
        self.by_peer.clear()
        self.is_awaited = False
        return unreachable


def _payload_groups(messages: list[Message]) -> Iterator[list[Message]]:
    """Yields groups of messages that fit into one peer message. A single append takes at most a
    third of it."""
    group: list[Message] = []
    size = 0
    for message in messages:
        if isinstance(message, AppendEntries):
            own = total_bytes(message.entries)
            if group and size + own > PAYLOAD_BYTES_AIM:
                yield group
                group, size = [], 0
            size += own
        group.append(message)
    if group:
        yield group

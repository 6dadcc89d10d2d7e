"""Holds back a frame that this node's state does not allow, until the state is known to be current.

A node can lag, so its state may lack a new token or a new permission. The node therefore requests a
read index (§6.4), as for a linearizable read, and decides again when it has applied this index.
Allowed frames never wait, so a node that is cut off continues to serve local reads.
"""

from collections.abc import Callable
from typing import Final

from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.transport.client_socket import ClientMessage
from metastore.transport.protocol.envelope import Request, WatchRequest

HELD_BYTES_MAX: Final = 16 << 20
FRAME_BYTES: Final = 1 << 10  # the memory of a frame without its request or keys, generously


class HeldFrames:
    """The held frames, in the order of their arrival. `identities` are their connections."""

    def __init__(
        self, core: RaftCore, store: Store, asker: bytes, has_data: Callable[[], bool]
    ) -> None:
        """`asker` is unique to this start of this node, and to this user of read indexes.
        `has_data` returns False on a witness and on a fenced replica."""
        self._core = core
        self._store = store
        self._asker = asker
        self._has_data = has_data
        self.identities: set[bytes] = set()
        self._messages: list[ClientMessage] = []
        self._size_bytes = 0
        self._round = 0  # the number of the last request for a read index
        self._covered = 0  # the number of messages that arrived before this request
        self._read_index: int | None = None
        self._ticks_left = 0

    def hold(self, message: ClientMessage) -> bool:
        """Returns False if there is no room, or if this node cannot confirm its state now."""
        frame, size_bytes = message.frame, self._size_bytes + FRAME_BYTES
        if isinstance(frame, Request):
            size_bytes += len(frame.request)
        elif isinstance(frame, WatchRequest):
            size_bytes += len(frame.key) + len(frame.range_end)
        can_confirm = self._core.hears_leader and self._has_data()
        if size_bytes > HELD_BYTES_MAX or not can_confirm:
            return False
        self._size_bytes = size_bytes
        self._messages.append(message)
        self.identities.add(message.identity)
        return True

    def flush(self) -> None:
        """Requests one read index for all held frames, unless a request is in progress."""
        if self._messages and not self._covered:
            self._round, self._covered, self._read_index = (
                self._round + 1,
                len(self._messages),
                None,
            )
            self._ticks_left = self._core.raft.config.election_timeout_ticks
            self._core.read_index(self._asker + b"%d" % self._round)

    def confirm(self, context: bytes, read_index: int) -> None:
        if context == self._asker + b"%d" % self._round:
            self._read_index = read_index

    def on_tick(self) -> None:
        self._ticks_left -= 1

    @property
    def _is_confirmed(self) -> bool:
        index = self._read_index
        return index is not None and index <= self._store.last_applied

    @property
    def is_due(self) -> bool:
        """Whether the state is confirmed, or the time for that is over."""
        return self._covered > 0 and (self._is_confirmed or self._ticks_left <= 0)

    def take(self) -> tuple[list[ClientMessage], bool, list[ClientMessage]]:
        """Removes all frames. Returns those that arrived before the request for the read index,
        whether the state is confirmed for them, and the later ones."""
        messages, covered = self._messages, self._covered
        self._messages, self._size_bytes, self._covered = [], 0, 0
        self.identities.clear()
        return messages[:covered], self._is_confirmed, messages[covered:]

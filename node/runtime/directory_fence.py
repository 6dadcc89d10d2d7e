"""Keeps two data directories with the same node ID apart, because the Raft core knows only IDs.

For the core, an ID means the directory in the applied member list. The sockets can be connected to
a newer one, so that a node with an old list can follow it and vote for it (address_book.py). Such a
directory is a server outside the core's configuration. See
docs/internals/membership.md#a-server-is-an-id-and-a-directory.
"""

from collections.abc import Callable, Mapping

from metastore.node.raft import messages as m
from metastore.transport.peers.peer_header import names_directory

# What a leader or candidate sends to the servers of its configuration, and the replies it counts.
_REQUESTS = (m.AppendEntries, m.Heartbeat, m.RequestPreVote, m.RequestVote, m.TimeoutNow)
_REPLIES = (m.AppendEntriesReply, m.HeartbeatReply, m.RequestPreVoteReply, m.RequestVoteReply)


class DirectoryFence:
    """Decides which messages may pass between the core and the sockets.

    `replaced` contains the members of the configuration whose ID means another directory for the
    sockets. `muted` contains the IDs whose meaning has just changed. They get no messages until all
    earlier ones have left the core and the disk's queue."""

    def __init__(self, discard: Callable[[int], None]) -> None:
        """`discard` drops the unsent messages to a node ID."""
        self._discard = discard
        self._connected: Mapping[int, int] = {}
        self.replaced: set[int] = set()
        self.muted: set[int] = set()
        # The muting ends when this many appends are durable. None until the core is drained.
        self._muted_until: int | None = None

    def follow(self, applied: Mapping[int, int], connected: Mapping[int, int]) -> None:
        """Takes the directories of the applied member list and of the sockets, by node ID."""
        replaced = _with_other_directory(applied, connected)
        changed = _with_other_directory(self._connected, connected)
        changed |= self._connected.keys() - connected.keys()
        changed |= self.replaced - replaced
        self._connected, self.replaced = connected, replaced
        for node_id in changed:
            self._discard(node_id)
            self.muted.add(node_id)
            self._muted_until = None

    def may_receive(self, message: m.Message) -> bool:
        return not (message.sender in self.replaced and isinstance(message, _REPLIES))

    def may_send(self, message: m.Message) -> bool:
        if message.to in self.muted:
            return False
        return not (message.to in self.replaced and isinstance(message, _REQUESTS))

    def on_core_drained(self, submitted_count: int, durable_count: int) -> None:
        """Records that the core holds no messages. The arguments count all appends since the start.
        Votes and acknowledgements still wait with the appends that are not durable."""
        if self._muted_until is None:
            self._muted_until = submitted_count
        if durable_count >= self._muted_until:
            self.muted.clear()


def _with_other_directory(listed: Mapping[int, int], found: Mapping[int, int]) -> set[int]:
    common_ids = listed.keys() & found.keys()
    return {n for n in common_ids if not names_directory(listed[n], found[n])}

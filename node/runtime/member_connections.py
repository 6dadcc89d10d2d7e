"""Applies changes of the member list to the sockets of a node.

The member list determines which nodes this node connects to, accepts and shows in the status. When
the list has changed, membership/manager.py calls this module on the loop.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from metastore.node.member_record import Membership
from metastore.node.membership.address_book import AddressBook
from metastore.node.runtime.directory_fence import DirectoryFence
from metastore.node.runtime.environment import AllSockets
from metastore.transport.protocol.member_ops import JoinRequest, MemberInfo

# The interval between connection checks while all peers are reachable. Checking less often saves
# CPU time on an idle node.
PAUSE_S = 2.0


class MemberConnections:
    """Passes the current members to the sockets and the status.

    The loop calls `follow` at the start and after each change of the replicated member list. The
    loop calls `on_leader_members` with the members that the leader sent when this node registered.
    """

    def __init__(
        self,
        address_book: AddressBook,
        sockets: AllSockets,
        fence: DirectoryFence,
        publish_members: Callable[[Sequence[MemberInfo]], None],
        is_isolated: Callable[[], bool] = lambda: False,
    ) -> None:
        """`publish_members` publishes the members in the status. While `is_isolated` returns True,
        this node connects to no peer and accepts none."""
        self._address_book = address_book
        self._sockets = sockets
        self._fence = fence
        self._publish_members = publish_members
        self._is_isolated = is_isolated

    def follow(self, membership: Membership) -> None:
        """Passes a new member list to all parts. Raises BadAddress if an address in it is invalid.
        planning.py accepts no such address."""
        self._address_book.own.follow(membership)
        self._publish_members(membership.infos())
        self._set_members()

    def on_leader_members(self, members: Sequence[MemberInfo], index: int) -> None:
        """Stores the members that the leader sent. `index` is the log index of the leader's member
        list, which can be newer than the list of this node."""
        self._address_book.note_leader_members(members, index)
        self._set_members()

    def on_join(self, join: JoinRequest) -> None:
        """Connects to a member that registers with this node, if it is a new voter or has moved.
        Called only while this node does not lead."""
        book = self._address_book
        has_moved = book.note_move(join.node_id, join.directory_id, join.peer, join.snapshot)
        if book.note_voter(join) or has_moved:
            self._set_members()

    def forget_voters(self) -> None:
        """Returns to the listed members, until a newer voter registers with this node again."""
        if self._address_book.forget_voters():
            self._set_members()

    def _set_members(self) -> None:
        book = self._address_book
        bootstrap = book.own.log_bootstrap
        self._sockets.peers.set_bootstrap(bootstrap)
        self._sockets.receiver.set_bootstrap(bootstrap)
        # `bootstrap` is None while the node has no log, and therefore no snapshot to send.
        if bootstrap is not None:
            self._sockets.sender.set_bootstrap(bootstrap)
        if self._is_isolated():
            return
        directories = book.directories()
        removed = frozenset(book.own.applied.removed)
        self._sockets.peers.set_members(book.peer_addresses(), directories, removed)
        self._sockets.receiver.set_members(directories, removed)
        self._sockets.sender.set_directories(book.own.applied.directories)
        self._fence.follow(book.own.applied.directories, directories)


class Links:
    """Measures for how long this node has had no connection to the ports of other members.

    Two followers exchange no messages, and snapshots are rare, so a blocked link would otherwise be
    noticed only when it is needed, after the failure of a node.

    The node calls `on_check` regularly. `unreached_peers` and `unreached_snapshots` contain the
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

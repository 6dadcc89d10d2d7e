"""The header of every message between nodes, and the check that accepts or refuses the sender.

The header is frame 0 of every message to a peer and of every snapshot message. Each message
therefore identifies its cluster, and the node and data directory of both ends. The receiver needs
no state per connection that could be lost.
"""

import struct
from collections.abc import Collection, Mapping
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple

from metastore.base.decoding import Unsigned
from metastore.transport.limits import REFUSED_SENDERS_MAX

MAGIC = b"MSTP"
PEER_PROTOCOL_VERSION = 4
_HEADER = struct.Struct(">4sBQQQQQQQQ")
# A restore draws a directory ID up to this number. A directory that begins empty has a higher one.
RESTORED_DIRECTORY_ID_MAX = (1 << 48) - 1


class PeerRefusal(StrEnum):
    """Why a message was refused. Verdicts and counters contain these texts."""

    MALFORMED = "malformed"
    OTHER_VERSION = "other version"
    FOREIGN_CLUSTER = "foreign cluster"
    UNKNOWN_NODE = "unknown node"
    DUPLICATE_NODE = "duplicate node"  # the sender has the same node id as the receiver
    OLD_INCARNATION = "old incarnation"
    OVERSIZED = "oversized"
    REMOVED = "removed"  # the sender was permanently removed from the cluster
    # The sender's data directory ID differs from the ID recorded in the member list.
    LOST_DATA = "lost data"
    WRONG_NODE = "wrong node"  # the message is addressed to a node id other than the receiver's
    # The sender's log comes from a separately bootstrapped cluster.
    OTHER_BOOTSTRAP = "other bootstrap"
    # The message is addressed to an earlier or later data directory of the receiver's node id.
    WRONG_DIRECTORY = "wrong directory"


# These refusals show that the node at the address is not the one that was dialled.
WRONG_PEER_REFUSALS = frozenset(
    (
        PeerRefusal.FOREIGN_CLUSTER,
        PeerRefusal.DUPLICATE_NODE,
        PeerRefusal.WRONG_NODE,
        PeerRefusal.OTHER_BOOTSTRAP,
        PeerRefusal.WRONG_DIRECTORY,
    )
)

ACCEPTED = b""  # the reply that accepts a sender, and cancels any earlier refusal
_REFUSALS = {refusal.value.encode(): refusal for refusal in PeerRefusal}


class BootstrapId(NamedTuple):
    """Identifies one bootstrap of a cluster. Only logs of the same bootstrap can be merged.

    `origin` is computed from the list of initial members, so the initial members agree on it
    without a message. `seal` is a random number that comes with the first registration. It is 0
    until this node has applied the entry of that registration. A sole member draws a new seal when
    it admits a second one, so its copies belong to another bootstrap from then on."""

    origin: Unsigned = 0
    seal: Unsigned = 0

    def fits(self, other: BootstrapId) -> bool:
        """Returns whether two logs can come from the same bootstrap."""
        seals = (self.seal, other.seal)
        return self.origin == other.origin and (self.seal == other.seal or 0 in seals)


NO_BOOTSTRAP = BootstrapId()  # used by a node without a log; matches no real cluster


def names_directory(listed_id: int, directory_id: int) -> bool:
    """Returns whether the directory ID in a member list refers to this data directory.

    Restored members do not know each other's directories, so they list 0 until the member has
    registered. 0 refers to the restored directory, and never to a disk that has replaced it."""
    return directory_id == listed_id if listed_id else directory_id <= RESTORED_DIRECTORY_ID_MAX


class Header(NamedTuple):
    """The identity of the sender, and the node id and data directory that were dialled.

    Another member, or another disk of the same member, may use the dialled address by now. `to` and
    `to_directory_id` let it detect the mistake. If `to` is 0, as in verdicts, the message is for
    any node that gets it."""

    cluster_id: int
    node_id: int
    directory_id: int  # a random id; a node whose disk was emptied gets a new one
    incarnation: int  # increases at every start of the node's process
    to: int = 0
    to_directory_id: int = 0
    bootstrap: BootstrapId = NO_BOOTSTRAP


def encode_header(header: Header) -> bytes:
    *fields, bootstrap = header
    return _HEADER.pack(MAGIC, PEER_PROTOCOL_VERSION, *fields, *bootstrap)


def decode_header(data: bytes) -> Header | PeerRefusal:
    """Returns the decoded header, or the reason to refuse it. Never raises an exception."""
    # All future versions will begin with the same two fields, magic and version. The length can
    # depend on the version.
    if len(data) <= len(MAGIC) or data[: len(MAGIC)] != MAGIC:
        return PeerRefusal.MALFORMED
    if data[len(MAGIC)] != PEER_PROTOCOL_VERSION:
        return PeerRefusal.OTHER_VERSION
    if len(data) != _HEADER.size:
        return PeerRefusal.MALFORMED
    _, _, *fields, origin, seal = _HEADER.unpack(data)
    return Header._make((*fields, BootstrapId(origin, seal)))


def decode_verdict(parts: list[bytes]) -> PeerRefusal | None:
    """Returns the refusal that a peer sent, or None if the peer accepts this node's messages.

    Raises ValueError if the frames are not a verdict."""
    if len(parts) != 2 or parts[0][: len(MAGIC)] != MAGIC:
        raise ValueError("no verdict")
    if parts[1] == ACCEPTED:
        # TCP can connect a socket to itself, which then receives its own pings.
        if isinstance(header := decode_header(parts[0]), Header) and header.to:
            raise ValueError("a ping")
        return None
    if parts[1] not in _REFUSALS:
        raise ValueError("unknown verdict")
    return _REFUSALS[parts[1]]


def sender_of(data: bytes) -> int:
    """Returns the node id that a header names as its sender, or 0 if the header is malformed."""
    header = decode_header(data)
    return 0 if isinstance(header, PeerRefusal) else header.node_id


@lru_cache(maxsize=32)
def _addressed(own: Header, bootstrap: BootstrapId, peer: int, directory_id: int) -> bytes:
    return encode_header(own._replace(to=peer, to_directory_id=directory_id, bootstrap=bootstrap))


def _both_headers(sent: bytes, received: bytes) -> bytes:
    return b"".join(sorted((sent, received)))


class PeerVerifier:
    """Checks the headers of the messages that arrive at one listening socket.

    Refuses all senders until `set_members` is called. `accepted` maps the exact bytes of each
    peer's newest header to its node id. In the usual case, a check is one dictionary look-up."""

    def __init__(
        self, cluster_id: int, node_id: int, directory_id: int, directories: Mapping[int, int]
    ) -> None:
        """`directories` is described in set_members."""
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._directory_id = directory_id
        self._directories: Mapping[int, int] = {}
        self._removed: Collection[int] = ()
        self._newest: dict[int, tuple[Header, bytes]] = {}
        self._refused: dict[bytes, None] = {}
        self._bootstrap: BootstrapId | None = NO_BOOTSTRAP
        # The bootstrap ID that this node sends in its headers.
        self.advertised_bootstrap = NO_BOOTSTRAP
        self.knows_bootstrap = True  # False while an empty node has yet to learn the bootstrap ID
        self.accepted: dict[bytes, int] = {}
        self.restarted: set[int] = set()  # peers that restarted since PeerTransport last checked
        self.set_members(directories, ())

    def set_members(self, directories: Mapping[int, int], removed: Collection[int]) -> None:
        """Replaces the member list.

        `directories` maps each member's node id to the id of its data directory, as in
        `names_directory`. `removed` contains the ids that must always be refused, even if
        `directories` contains them."""
        before = self._directories
        self._removed = frozenset(removed)
        self._directories = {
            member: directory_id
            for member, directory_id in directories.items()
            if member != self._node_id and member not in self._removed
        }
        for member, (header, data) in list(self._newest.items()):
            directory_id = self._directories.get(member)
            # Keep the newest header if the directory is unchanged, or if the member list only now
            # names the directory that the member already uses. In any other directory, the member
            # starts to count its incarnations again.
            if directory_id not in (before.get(member), header.directory_id):
                del self._newest[member]
                self.accepted.pop(data, None)

    def set_bootstrap(self, bootstrap: BootstrapId | None) -> None:
        """Sets the bootstrap that this node's log comes from, or None if the node has no log yet.

        Without a log, the node adopts the bootstrap of the first member that sends to it."""
        if bootstrap != self._bootstrap:
            self._bootstrap = bootstrap
            self.knows_bootstrap = bootstrap is not None
            self.accepted.clear()  # check every peer again, against the new bootstrap ID
        if bootstrap is not None:
            self.advertised_bootstrap = bootstrap

    def verify(self, data: bytes) -> int | PeerRefusal:
        """Returns the sender's node id, or the reason to refuse the message.

        Stores the newest incarnation of each peer."""
        node_id = self.accepted.get(data)
        if node_id is not None:
            return node_id
        header = decode_header(data)
        if isinstance(header, PeerRefusal):
            return header
        refusal = self._refusal_or_none(header)
        if refusal is not None:
            return refusal
        previous = self._newest.get(header.node_id)
        if previous is not None:
            self.accepted.pop(previous[1], None)
            if previous[0].incarnation != header.incarnation:
                self.restarted.add(header.node_id)
        self._newest[header.node_id] = (header, data)
        self.accepted[data] = header.node_id
        if self._bootstrap is None:
            self.advertised_bootstrap, self.knows_bootstrap = header.bootstrap, True
        return header.node_id

    def _refusal_or_none(self, header: Header) -> PeerRefusal | None:
        if header.cluster_id != self._cluster_id:
            return PeerRefusal.FOREIGN_CLUSTER
        if header.node_id == self._node_id:
            return PeerRefusal.DUPLICATE_NODE
        # Checked before the refusals below, so that a removed node learns of its removal
        # instead of retrying.
        if header.node_id in self._removed:
            return PeerRefusal.REMOVED
        # Logs of two bootstraps can have entries with equal index and term but different contents.
        if self._bootstrap is not None and not self._bootstrap.fits(header.bootstrap):
            return PeerRefusal.OTHER_BOOTSTRAP
        if header.to not in (0, self._node_id):
            return PeerRefusal.WRONG_NODE
        # The message can rely on entries that only the other directory has acknowledged. This
        # precedes the checks of the sender, whose refusals would keep the sender at this address.
        if header.to and not names_directory(header.to_directory_id, self._directory_id):
            return PeerRefusal.WRONG_DIRECTORY
        directory_id = self._directories.get(header.node_id)
        if directory_id is None:
            return PeerRefusal.UNKNOWN_NODE
        # A new data directory does not contain the node's earlier votes. With the same node id, the
        # node could vote a second time in one term.
        if not names_directory(directory_id, header.directory_id):
            return PeerRefusal.LOST_DATA
        # Refuse an older process of the same node.
        newest = self._newest.get(header.node_id)
        if newest is not None and header.incarnation < newest[0].incarnation:
            return PeerRefusal.OLD_INCARNATION
        return None

    def header_to(self, own: Header, peer: int) -> bytes:
        """Returns the header of this node's messages to the peer. It is addressed to the same data
        directory whose messages this node accepts."""
        return _addressed(own, self.advertised_bootstrap, peer, self._directories.get(peer, 0))

    def link_identity(self, own: Header, peer: int) -> bytes:
        """Returns the header that this node sends to the peer together with the header that it
        accepts from the peer, or b"" if it accepts none. The peer gets the same bytes only if each
        node accepts the current header of the other."""
        _, received = self._newest.get(peer, (None, b""))
        if received not in self.accepted:
            return b""
        return _both_headers(self.header_to(own, peer), received)

    def counted_as(self, data: bytes) -> int:
        """Returns the node id under which to count a refused header, or 0 for an unknown sender."""
        header = decode_header(data)
        if isinstance(header, PeerRefusal) or header.cluster_id != self._cluster_id:
            return 0
        is_member = header.node_id in self._directories or header.node_id in self._removed
        return header.node_id if is_member else 0

    def note_refused(self, data: bytes) -> None:
        """Stores that the sender of this header was refused, for at most REFUSED_SENDERS_MAX
        senders."""
        self._refused[data] = None
        if len(self._refused) > REFUSED_SENDERS_MAX:
            del self._refused[next(iter(self._refused))]

    def was_refused(self, data: bytes) -> bool:
        """Returns whether note_refused stored this header, and removes the header."""
        if not self._refused or data not in self._refused:
            return False
        del self._refused[data]
        return True

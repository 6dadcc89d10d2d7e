"""This node's member list, and what it says about the node itself."""

from collections.abc import Sequence

from metastore.node.member_record import Membership
from metastore.node.settings.values import ListedMember
from metastore.node.storage.identity import Identity
from metastore.transport.peers.peer_header import BootstrapId, names_directory


class OwnMembership:
    """`applied` is the member list at the last applied entry, and `has_data` says whether the node
    has a log. Only `follow` changes them. All other values are derived."""

    def __init__(
        self,
        node_id: int,
        applied: Membership,
        committed: Membership | None = None,
        identity: Identity | None = None,
    ) -> None:
        """`committed` is the member list after the entries committed before this start."""
        self.node_id = node_id
        self._committed = committed or applied
        self._identity = identity
        self.follow(applied)

    def follow(self, applied: Membership) -> None:
        self.applied = applied
        self.has_data = bool(applied.index)  # not a property, because every request reads it

    @property
    def newest(self) -> Membership:
        """Returns the newest member list that is committed. After a start, `applied` goes
        through older lists again while the node applies its log."""
        return max(self.applied, self._committed, key=lambda membership: membership.index)

    @property
    def is_before_own_entry(self) -> bool:
        """Returns whether the log has not reached the entry that admits this directory. Until
        then, its ID refers to another directory, which may have been the only voter. That also
        happens to an initial member that was replaced before it had written its log."""
        if self._identity is None:
            return False
        own = self.newest.get(self.node_id)
        if own is None:
            return self._identity.joined is not None
        return not names_directory(own.directory_id, self._identity.directory_id)

    @property
    def voter_index(self) -> int:
        """Returns the index of `newest` if this data directory is a voter in it, or else 0."""
        is_voter = self.node_id in self.newest.voter_ids and not self.is_before_own_entry
        return self.newest.index if is_voter else 0

    @property
    def is_sole_voter(self) -> bool:
        """Unlike `RaftCore.is_sole_voter`, this is False while the first node of a grown store
        replays the time in which it was alone, and on a later disk of that node."""
        return self.newest.voter_ids == {self.node_id} and not self.is_before_own_entry

    @property
    def is_sole_member(self) -> bool:
        return self.newest.active_ids == {self.node_id} and not self.is_before_own_entry

    @property
    def store_bootstrap(self) -> BootstrapId | None:
        """Returns the bootstrap of the store to which this node belongs, also without a log, or
        None if the node is not enrolled yet."""
        if self._identity is not None and self._identity.joined and self.is_before_own_entry:
            # The entries received so far may contain an outdated bootstrap ID.
            return self._identity.joined
        return self.newest.bootstrap if self.newest.index else None

    @property
    def log_bootstrap(self) -> BootstrapId | None:
        """Returns the bootstrap of this node's log, or None if the node has no log."""
        return self.store_bootstrap if self.applied.index else None

    def not_yet_joined(self, listed: Sequence[ListedMember]) -> list[ListedMember]:
        """Returns the `listed` nodes that are not members, if the store has never had that many.

        A missing address alone proves nothing, because its node may have moved or been removed."""
        membership = self.newest
        active_ids = membership.active_ids
        if len(active_ids) + len(membership.removed) >= len(listed):
            return []
        peers = {member.peer for member in membership.members if member.node_id in active_ids}
        return [one for one in listed if one.peer not in peers]

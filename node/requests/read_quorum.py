"""The node's part of a linearizable read whose client collects the quorum itself.

The leader replies with a provisional result and with the fingerprint that it expects from each
voter. At the same time, followers send their fingerprints to the client.
docs/internals/raft.md#the-client-collects-the-quorum has the safety argument, and
client/connections/quorum_reads.py is the client's part.
"""

import hashlib
from collections.abc import Callable, Set
from functools import lru_cache

from metastore.engines.store import Store
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol.envelope import Quorum

FINGERPRINT_BYTES = 16


@lru_cache(maxsize=32)
def _fingerprint(term: int, link: bytes) -> bytes:
    """The digest also hides the directory ids in `link`, which clients must not learn."""
    data = term.to_bytes(8, "big") + link
    return hashlib.blake2b(data, digest_size=FINGERPRINT_BYTES).digest()


class ReadQuorum:
    """Computes fingerprints. A leader and a follower compute the same one only if they are in the
    same term, and each accepts the messages of the other's current process."""

    def __init__(
        self,
        core: RaftCore,
        store: Store,
        link_identity: Callable[[int], bytes],
        replaced: Callable[[], Set[int]],
    ) -> None:
        """`link_identity` is the method of the peer transport. `replaced` returns the voters whose
        link leads to another data directory than the one in the configuration."""
        self._core = core
        self._store = store
        self._link_identity = link_identity
        self._replaced = replaced

    def confirm_leader(self) -> bytes:
        """Returns this follower's fingerprint for its leader, or b"" if it follows no leader."""
        return self._fingerprint_with(self._core.leader_id)

    def required_or_none(self) -> tuple[Quorum, ...] | None:
        """Returns the confirmations that make a read of the current state linearizable, one Quorum
        for each half of the configuration. Returns None if the read must use the read barrier."""
        index = self._core.provisional_read_index_or_none()
        if index is None or self._store.last_applied < index:
            return None
        configuration = self._core.configuration
        halves = (configuration.voters, configuration.voters_outgoing)
        return tuple([self._quorum_of(voters) for voters in halves if voters])

    def _quorum_of(self, voters: frozenset[int]) -> Quorum:
        own_id = self._core.id
        counted = voters - self._replaced()
        expected = [self._fingerprint_with(voter) for voter in counted if voter != own_id]
        return Quorum(len(voters) // 2 + 1 - (own_id in voters), tuple(filter(None, expected)))

    def _fingerprint_with(self, peer: int) -> bytes:
        link = self._link_identity(peer)
        return link and _fingerprint(self._core.term, link)

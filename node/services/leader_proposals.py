"""Proposes entries that the leader itself creates, without a request of a client.

leader_tasks.py and consistency/checker.py each have their own instance. At most one entry of each
is in progress at any time, so nothing is proposed twice.
"""

from collections.abc import Sequence

from metastore.engines.contract import Store
from metastore.node.raft.errors import ProposalDropped
from metastore.node.raft.model import Role
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol import schema


class LeaderProposals:
    """Call `propose` only while `may_propose` returns True."""

    def __init__(self, core: RaftCore, store: Store) -> None:
        self._core = core
        self._store = store
        self._under_way: tuple[int, int] | None = None  # (index, term) of the last proposal

    def may_propose(self) -> bool:
        """Returns whether this node leads and may propose an entry of its own.

        An entry of the current term must be applied first. Until then, the state may still lack
        changes from the time of an earlier leader, such as the renewal of a lease. In the middle of
        a delete, the state is no basis for a decision either."""
        core, applied = self._core, self._store.applied
        if core.role is not Role.LEADER or applied.term != core.term or self._store.is_busy:
            return False
        if self._under_way is not None:
            index, term = self._under_way
            # An entry of an earlier term may have been truncated, and may never be applied.
            if term == core.term and applied.index < index:
                return False
            self._under_way = None
        return True

    def propose(self, operations: Sequence[schema.Operation]) -> bool:
        """Returns False if the core accepts no proposals now. The next tick can try again."""
        term = self._core.term
        try:
            self._core.propose(schema.encode_internal(term, operations))
        except ProposalDropped:
            return False
        self._under_way = (self._core.last_index, term)
        return True

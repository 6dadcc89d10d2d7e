"""Tells whether a starting node has yet to replay a change of users, roles or tokens.

Until then, a gateway would check its callers against permissions that were revoked before the
restart. A gateway depends on its own node even while auth is off, so it must not wait for the whole
replay, as a client with a token does.
"""

from functools import cached_property

from metastore.engines.contract import EntryUnreadable
from metastore.engines.state import decode_entry
from metastore.engines.store import Store
from metastore.node.raft.model import NO_LIMIT, Entry, EntryType
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol.auth_ops import AuthChange


class ReplayedAccess:
    """Must be created at the start of the node, before the core gets any message."""

    def __init__(self, core: RaftCore, store: Store) -> None:
        self._core = core
        self._store = store
        self._replay_end = core.commit_index

    def is_outdated(self) -> bool:
        return self._store.last_applied < self._last_change_index

    @cached_property
    def _last_change_index(self) -> int:
        """Computed on first use, so that a node without a gateway decodes its log only once."""
        first = self._store.last_applied + 1
        if first > self._replay_end:
            return 0
        for entry in reversed(self._core.committed_entries(first, NO_LIMIT)):
            if entry.index <= self._replay_end and _changes_access(entry):
                return entry.index
        return 0


def _changes_access(entry: Entry) -> bool:
    if entry.type is not EntryType.NORMAL:
        return False
    try:
        requests, _, _ = decode_entry(entry)
    except EntryUnreadable:
        return True  # applying this entry will stop the node
    return any(isinstance(one, AuthChange) for operations in requests for one in operations)

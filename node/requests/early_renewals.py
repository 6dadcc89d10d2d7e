"""Replies to keep-alives that are committed but are waiting behind a large delete.

A lock holder gives up its lock if it gets no reply within the TTL, and a delete can take longer
than that. The result of a committed keep-alive is known before it is applied: the lease is renewed
unless an earlier entry removes it or changes a user. The leader therefore reads the committed
entries ahead of the store.
"""

from collections.abc import Callable, Sequence

from metastore.engines.store import Store
from metastore.node.raft.model import Entry, EntryType, RaftRole
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthChange, CallerHeader
from metastore.transport.protocol.operations import (
    LeaseExpire,
    LeaseKeepAlive,
    LeaseResume,
    LeaseRevoke,
    Operation,
)
from metastore.transport.protocol.results import KeepAliveOk

READ_BYTES_MAX = 64 << 10  # of entries between two slices, or one larger entry


class EarlyRenewals:
    """`reply(entry, position, reply)` sends the reply to the request at this position of the
    entry."""

    def __init__(
        self, core: RaftCore, store: Store, reply: Callable[[Entry, int, bytes], None]
    ) -> None:
        self._core = core
        self._store = store
        self._reply = reply
        self._read_to = 0  # an index
        self._ending: set[int] = set()  # the leases that the entries up to this index can end
        self._may_end_all = self._may_change_users = False  # in the same entries

    def read_ahead(self) -> None:
        """Must be called between the slices of a delete."""
        if self._read_to <= self._store.last_applied:
            self._read_to, self._ending = self._store.last_applied, set()
            self._may_end_all = self._may_change_users = False
        core = self._core
        if core.role is not RaftRole.LEADER or self._read_to >= core.commit_index:
            return
        for entry in core.committed_entries(self._read_to + 1, READ_BYTES_MAX):
            try:
                if entry.type is EntryType.NORMAL:
                    self._read(entry)
            except schema.MalformedRequest:
                return  # the store will stop the node at this entry
            self._read_to = entry.index

    def _read(self, entry: Entry) -> None:
        batch = schema.decode_batch(entry.data)
        if (internal := schema.decode_internal_or_none(batch)) is not None:
            self._note_ends(internal[1])
            return
        for position, request in enumerate(schema.split_time(batch)[0]):
            operations = schema.decode_request(request)
            self._note_ends(operations)
            if isinstance(header := operations[0], CallerHeader):
                operations = operations[1:]
                if self._may_change_users or self._store.refusal_or_none(header, operations):
                    continue
            ttls_s = [self._certain_ttl_s(operation) for operation in operations]
            if all(ttls_s):
                results = [KeepAliveOk(self._store.revision, ttl_s) for ttl_s in ttls_s]
                self._reply(entry, position, schema.encode_results(results))

    def _note_ends(self, operations: Sequence[Operation]) -> None:
        for operation in operations:
            match operation:
                case LeaseRevoke(lease=lease) | LeaseExpire(lease=lease):
                    self._ending.add(lease)
                case LeaseResume():
                    self._may_end_all = True
                case AuthChange():
                    self._may_change_users = True

    def _may_end(self, lease: int) -> bool:
        return self._may_end_all or lease in self._ending

    def _certain_ttl_s(self, operation: Operation) -> int:
        """Returns the TTL if the operation is a keep-alive that will succeed, and otherwise 0."""
        if not isinstance(operation, LeaseKeepAlive) or self._may_end(operation.lease):
            return 0
        return self._store.granted_ttl_s(operation.lease)

"""Replies to keep-alives that are committed but are waiting behind a large delete.

A lock holder gives up its lock if it gets no reply within the TTL, and a delete can take longer
than that. The result of a committed keep-alive is known before it is applied: the lease is renewed
unless an earlier entry removes it, changes a user, or attaches a key that the caller may not write.
The leader therefore reads the committed entries ahead of the store.
"""

from collections.abc import Callable, Sequence

from metastore.engines.auth.authorizer import OLD_REVISION
from metastore.engines.store import Store
from metastore.node.raft.model import Entry, EntryType, RaftRole
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol import schema
from metastore.transport.protocol.auth_ops import AuthChange, CallerHeader, UserHeader
from metastore.transport.protocol.operations import (
    Claim,
    ExtendedPut,
    LeaseExpire,
    LeaseKeepAlive,
    LeaseResume,
    LeaseRevoke,
    Operation,
    Put,
    with_nested,
)
from metastore.transport.protocol.results import KeepAliveOk, Result

# How much of the log is read ahead in each pause of a delete. At least one entry is read.
READ_BYTES_MAX = 64 << 10


class EarlyRenewals:
    """`reply(entry, position, reply)` sends the reply to the request at this position of the
    entry."""

    def __init__(
        self, core: RaftCore, store: Store, reply: Callable[[Entry, int, bytes], None]
    ) -> None:
        self._core = core
        self._store = store
        self._reply = reply
        self._read_to = 0  # the index of the last entry that was read ahead
        self._ending: set[int] = set()  # leases that the read-ahead entries may revoke or expire
        # Whether the read-ahead entries may end any lease, or change users and permissions.
        self._may_end_all = self._may_change_users = False
        # Lease ID -> the users who attach keys to that lease in the read-ahead entries.
        self._attached: dict[int, set[str | None]] = {}

    def read_ahead(self) -> None:
        """Must be called between the slices of a delete."""
        if self._read_to <= self._store.last_applied:
            self._read_to, self._ending, self._attached = self._store.last_applied, set(), {}
            self._may_end_all = self._may_change_users = False
        core = self._core
        if core.role is not RaftRole.LEADER or self._read_to >= core.commit_index:
            return
        for entry in core.committed_entries(self._read_to + 1, READ_BYTES_MAX):
            try:
                if entry.type is EntryType.NORMAL:
                    self._read(entry)
            except schema.MalformedRequest:
                return  # stop reading ahead; applying this malformed entry will stop the node
            self._read_to = entry.index

    def _read(self, entry: Entry) -> None:
        batch = schema.decode_batch(entry.data)
        if (internal := schema.decode_internal_or_none(batch)) is not None:
            self._note_ends(internal[1])
            return
        for position, request in enumerate(schema.split_time(batch)[0]):
            operations = schema.decode_request(request)
            self._note_ends(operations)
            if results := self._certain_results(operations):
                self._reply(entry, position, schema.encode_results(results))

    def _certain_results(self, operations: Sequence[Operation]) -> Sequence[Result]:
        """Returns the results of a request of keep-alives if they are already known."""
        user = _login_or_none(operations)
        header = operations[0] if isinstance(operations[0], CallerHeader) else None
        renewals = operations if header is None else operations[1:]
        ttls_s = [self._certain_ttl_s(operation, user) for operation in renewals]
        if not all(ttls_s):
            return ()
        if header is not None:
            refusal = self._store.refusal_or_none(header, renewals)
            if refusal == OLD_REVISION:
                # The request's auth revision is stale, so the gateway will look up the user again
                # and retry.
                return [OLD_REVISION] * len(renewals)
            if self._may_change_users or refusal:
                return ()
        return [KeepAliveOk(self._store.revision, ttl_s) for ttl_s in ttls_s]

    def _note_ends(self, operations: Sequence[Operation]) -> None:
        user = _login_or_none(operations)
        for operation in with_nested(operations):
            match operation:
                case Put(lease=lease) | ExtendedPut(lease=lease) | Claim(lease=lease) if lease:
                    self._attached.setdefault(lease, set()).add(user)
                case LeaseRevoke(lease=lease) | LeaseExpire(lease=lease):
                    self._ending.add(lease)
                case LeaseResume():
                    self._may_end_all = True
                case AuthChange():
                    self._may_change_users = True

    def _may_end(self, lease: int) -> bool:
        return self._may_end_all or lease in self._ending

    def _certain_ttl_s(self, operation: Operation, user: str | None) -> int:
        """Returns the TTL if the operation is a keep-alive that will succeed, and otherwise 0."""
        if not isinstance(operation, LeaseKeepAlive) or self._may_end(operation.lease):
            return 0
        if user and self._attached.get(operation.lease, {user}) != {user}:
            return 0
        return self._store.granted_ttl_s(operation.lease)


def _login_or_none(operations: Sequence[Operation]) -> str | None:
    """Returns the user of the etcd API, who may renew a lease only with access to all its keys."""
    return next((one.user for one in operations[:2] if isinstance(one, UserHeader)), None)

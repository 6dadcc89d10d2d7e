"""Counts the time in which a sole voter was stopped against the leases (docs/decisions/0009).

After each entry that grants or renews a lease, the node proposes a LEASE_STAMP with the readings of
its clocks. Both entries reach the disk with the same sync. At its start, the node proposes a
LEASE_RESUME. The store compares the readings, and ends or shortens the leases (engines/leases.py).
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

from metastore.engines.contract import Store
from metastore.node.raft.errors import ProposalDropped
from metastore.node.raft.model import Role
from metastore.node.raft.node import RaftCore
from metastore.transport.protocol import schema
from metastore.transport.protocol.schema import Op, Operation, Stamp

_LEASE_STARTS = frozenset(map(int, (Op.LEASE_GRANT, Op.SHARED_LEASE_GRANT, Op.LEASE_KEEP_ALIVE)))
_AS, _EXTENDED_PUT, _TXN = int(Op.AS), int(Op.EXTENDED_PUT), int(Op.TXN)


class Downtime:
    """Proposes the two operations. Does nothing in a cluster with several voters."""

    def __init__(self, core: RaftCore, store: Store, stamp: Callable[[], Stamp]) -> None:
        self._core = core
        self._store = store
        self._stamp = stamp
        self._must_stamp = False
        # With the entry at this index, the stop is counted. None until the old log is applied.
        self._counted_at: int | None = None

    @property
    def _is_alone(self) -> bool:
        voters = self._core.raft.configuration.all_voters
        return len(voters) == 1 and self._core.id in voters

    def is_uncounted(self) -> bool:
        """Returns whether reads must wait, because the state may contain overdue keys."""
        if self._counted_at is None:
            return self._is_alone
        return self._store.last_applied < self._counted_at

    def on_applied(self, *, has_leases: bool) -> None:
        """Must be called after each apply. Writes wait until a new leader has applied an entry of
        its term, so they all follow the LEASE_RESUME in the log."""
        core = self._core
        if self._counted_at is not None or not core.leader_id:
            return
        if self._store.applied.term == core.term:
            is_proposed = has_leases and self._is_alone and self._propose(Op.LEASE_RESUME)
            self._counted_at = core.last_index if is_proposed else 0

    def on_write(self, operations: Sequence[Operation]) -> None:
        """Must be called for each write that will be proposed."""
        # The header AS marks a request of the etcd API, whose leases are not counted.
        if not self._must_stamp and self._is_alone and operations[0][0] != _AS:
            self._must_stamp = _starts_lease(operations)

    def on_proposed(self) -> None:
        """Must be called directly after the waiting writes were proposed."""
        if self._must_stamp:
            self._must_stamp = False
            self._propose(Op.LEASE_STAMP)

    def _propose(self, code: Op) -> bool:
        """Returns whether the entry was appended. Without it, leases only last longer."""
        core = self._core
        if core.role is Role.LEADER:
            with suppress(ProposalDropped):
                core.propose(schema.encode_internal(core.term, [(int(code), *self._stamp())]))
                return True
        return False


def _starts_lease(operations: Sequence[Operation]) -> bool:
    """Returns whether one of the operations can grant or renew a lease."""
    for operation in operations:
        code = operation[0]
        if code in _LEASE_STARTS or (code == _EXTENDED_PUT and operation[5]):
            return True
        if code == _TXN and any(map(_starts_lease, operation[2:])):
            return True
    return False

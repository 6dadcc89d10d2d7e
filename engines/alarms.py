"""The alarms of the cluster and the operations that they forbid.

There are two alarms: the space quota is exceeded, or replicas differ. Only log entries set and
clear alarms, so every replica refuses the same operations. This module never decides whether the
quota is exceeded or which replica differs.

A replica whose state differs from the others is *quarantined*: its node no longer serves clients.
The quarantined replica still applies all entries, like the others.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, TypeAlias

from metastore.transport.protocol.schema import (
    ATOMIC_OPERATIONS,
    CORRUPT_CLUSTER,
    NO_SPACE,
    Alarm,
    Code,
    Flag,
    Op,
    Operation,
    Result,
)

# Returns a Result, or None for an operation that the leader itself proposed. An operation that can
# delete keys returns this value through records.Sliced.
Execute: TypeAlias = Callable[[Operation], Any]
Table: TypeAlias = Mapping[int, Execute]

_TXN = int(Op.TXN)
_NO_SPACE: Result = (int(Code.RESOURCE_EXHAUSTED), NO_SPACE)
_CORRUPT: Result = (int(Code.DATA_LOSS), CORRUPT_CLUSTER)
# The operations that etcd refuses while the alarm CORRUPT is set for any member. Reads, keep-alives
# and changes of users and members stay allowed, because an operator needs them for the repair.
_WRITES = (
    Op.PUT,
    Op.DELETE_RANGE,
    Op.TXN,
    *ATOMIC_OPERATIONS,
    Op.COMPACT,
    Op.LEASE_GRANT,
    Op.SHARED_LEASE_GRANT,
    Op.LEASE_REVOKE,
    Op.LEASE_EXPIRE,
    Op.LEASE_RESUME,
)
# The operations that a full store can refuse, see `needs_space`.
_GROWING = tuple(map(int, (Op.PUT, Op.LEASE_GRANT, Op.TXN, Op.EXTENDED_PUT, Op.ADD)))


class Alarms:
    """The `active` alarms, and the `quarantined` replicas as (node id, directory id), both
    ascending."""

    def __init__(
        self, active: Iterable[int] = (), quarantined: Iterable[tuple[int, int]] = ()
    ) -> None:
        self.active = tuple(active)
        self.quarantined = tuple(quarantined)

    def change(self, alarm: int, is_on: bool) -> None:
        self.active = _switched(self.active, alarm, is_on)

    def quarantine(self, node_id: int, directory_id: int, is_on: bool) -> None:
        self.quarantined = _switched(self.quarantined, (node_id, directory_id), is_on)

    def unquarantine(self, node_id: int) -> None:
        """Removes the quarantines of a node, for all its data directories."""
        self.quarantined = tuple(replica for replica in self.quarantined if replica[0] != node_id)


def _switched(items: tuple[Any, ...], item: object, is_on: bool) -> tuple[Any, ...]:
    return tuple(sorted({*items, item} if is_on else {*items} - {item}))


def allowed(table: Table, alarms: Alarms) -> dict[int, Execute]:
    """Returns a copy of the table in which the operations that the alarms forbid are refused."""
    if Alarm.CORRUPT in alarms.active:
        return {**table, **{code: _refuse_as_corrupt for code in _WRITES if code in table}}
    return _without_space(table) if Alarm.NOSPACE in alarms.active else dict(table)


def _without_space(table: Table) -> dict[int, Execute]:
    """Returns a copy of the table in which operations that can enlarge the store are refused.

    Deletes, reads, keep-alives and compactions stay allowed, because they are needed to free
    space. So do the writes with which consumers take and finish messages, and hold locks."""
    guarded = {
        code: partial(_if_no_space_needed, table[code]) for code in _GROWING if code in table
    }
    return {**table, **guarded}


def _if_no_space_needed(execute: Execute, operation: Operation) -> Any:
    return _NO_SPACE if needs_space(operation) else execute(operation)


def _refuse_as_corrupt(_: Operation) -> Result:
    return _CORRUPT


def needs_space(operation: Operation) -> bool:
    """Returns whether a full store refuses the operation. In a transaction, branches that will not
    be taken count too, as in etcd."""
    code = operation[0]
    if code == _TXN:
        return any(needs_space(nested) for branch in operation[2:] for nested in branch)
    if code in (Op.EXTENDED_PUT, Op.ADD):
        return not operation[4 if code == Op.EXTENDED_PUT else 3] & Flag.RESERVE
    return code in _GROWING

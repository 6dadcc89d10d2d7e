"""The alarms of the cluster and the operations that they forbid.

There are two alarms: the space quota is exceeded, or replicas differ. Only log entries set and
clear alarms, so every replica refuses the same operations. This module never decides whether the
quota is exceeded or which replica differs.

A replica whose state differs from the others is *fenced*: its node no longer serves clients. The
fenced replica still applies all entries, like the others.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Protocol, TypeAlias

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

_OK = int(Code.OK)
_TXN = int(Op.TXN)
_NO_SPACE: Result = (int(Code.RESOURCE_EXHAUSTED), NO_SPACE)
_CORRUPT: Result = (int(Code.DATA_LOSS), CORRUPT_CLUSTER)
_KNOWN = frozenset(map(int, Alarm))
# The operations that etcd refuses while the alarm CORRUPT is set for any member. Reads, keep-alives
# and changes of users and members stay allowed, because an operator needs them for the repair.
_WRITES = tuple(
    map(
        int,
        (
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
        ),
    )
)
# The operations that a full store can refuse, see `needs_space`.
_GROWING = tuple(map(int, (Op.PUT, Op.LEASE_GRANT, Op.TXN, Op.EXTENDED_PUT, Op.ADD)))


class Alarms:
    """The active alarms, and the fenced replicas as pairs (node id, directory id)."""

    __slots__ = ("_fenced", "_set")

    def __init__(self, alarms: Iterable[int] = (), fenced: Iterable[tuple[int, int]] = ()) -> None:
        self._set = set(alarms)
        self._fenced = set(fenced)

    def __contains__(self, alarm: int) -> bool:
        return alarm in self._set

    def change(self, alarm: int, is_on: bool) -> None:
        """Sets or clears an alarm. Ignores numbers that are not in schema.Alarm."""
        if alarm not in _KNOWN:
            return
        if is_on:
            self._set.add(alarm)
        else:
            self._set.discard(alarm)

    def fence(self, node_id: int, directory_id: int, is_on: bool) -> None:
        if is_on:
            self._fenced.add((node_id, directory_id))
        else:
            self._fenced.discard((node_id, directory_id))

    def unfence(self, node_id: int) -> None:
        """Removes the fences of a node, for all its data directories."""
        self._fenced = {replica for replica in self._fenced if replica[0] != node_id}

    def as_tuple(self) -> tuple[int, ...]:
        """Returns the active alarms in ascending order."""
        return tuple(sorted(self._set))

    def fenced(self) -> tuple[tuple[int, int], ...]:
        """Returns the fenced replicas as (node id, directory id), in ascending order."""
        return tuple(sorted(self._fenced))


class HasRevision(Protocol):
    revision: int


class AlarmOperations:
    """Carries out the operations on alarms and returns their results."""

    def __init__(self, alarms: Alarms, keys: HasRevision) -> None:
        self._alarms = alarms
        self._keys = keys

    def list_all(self, _: Operation) -> Result:
        fenced = self._alarms.fenced()
        listed = (_OK, self._keys.revision, self._alarms.as_tuple())
        # Older clients do not expect the list of fenced replicas, so an empty list is left out.
        return (*listed, fenced) if fenced else listed

    def change(self, operation: Operation) -> Result:
        _, alarm, is_on = operation
        self._alarms.change(alarm, is_on)
        return (_OK, self._keys.revision)

    def unfence(self, operation: Operation) -> Result:
        self._alarms.unfence(operation[1])
        return (_OK, self._keys.revision)

    def fence(self, operation: Operation) -> None:
        """Carries out a FENCE, which only the leader itself proposes."""
        self._alarms.fence(*operation[1:])


def allowed(table: Table, alarms: Alarms) -> dict[int, Execute]:
    """Returns a copy of the table in which the operations that the alarms forbid are refused."""
    if Alarm.CORRUPT in alarms:
        return {**table, **{code: _refuse_as_corrupt for code in _WRITES if code in table}}
    return _without_space(table) if Alarm.NOSPACE in alarms else dict(table)


def _without_space(table: Table) -> dict[int, Execute]:
    """Returns a copy of the table in which operations that can enlarge the store are refused.

    Deletes, reads, keep-alives and compactions stay allowed, because they are needed to free
    space. So do the writes with which consumers take and finish jobs, and hold locks."""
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

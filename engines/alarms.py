"""The alarms of the cluster and the operations that they forbid.

There are two alarms: the space quota is exceeded, or replicas differ. Only log entries set and
clear alarms, so every replica refuses the same operations. The leader, not this module, decides
when to raise an alarm.

A replica whose state differs from the others is *quarantined*: its node no longer serves clients.
The quarantined replica still applies all entries, like the others.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Alarm, Operation
from metastore.transport.protocol.results import Result

# Returns a Result, or None for an operation that the leader itself proposed. An operation that can
# delete keys returns this value through records.Sliced.
type Execute = Callable[[Any], Any]
type Table = Mapping[type[Operation], Execute]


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


def allowed(table: Table, alarms: Alarms) -> dict[type[Operation], Execute]:
    """Returns a copy of the table in which the operations that the alarms forbid are refused."""
    if Alarm.CORRUPT in alarms.active:
        return {**table, **{kind: _refuse_as_corrupt for kind in table if kind.changes_data}}
    return _without_space(table) if Alarm.NOSPACE in alarms.active else dict(table)


def _without_space(table: Table) -> dict[type[Operation], Execute]:
    """Returns a copy of the table in which operations that can enlarge the store are refused.

    Deletes, reads, keep-alives and compactions stay allowed, because they are needed to free
    space. So do the writes with which consumers take and finish messages, and hold locks."""
    return {kind: partial(_if_no_space_needed, execute) for kind, execute in table.items()}


def _if_no_space_needed(execute: Execute, operation: Operation) -> Any:
    return Reason.NO_SPACE.failure if operation.grows_store else execute(operation)


def _refuse_as_corrupt(_: Operation) -> Result:
    return Reason.CORRUPT_CLUSTER.failure

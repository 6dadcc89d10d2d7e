"""Splits a history into parts that can be checked separately.

A store is linearizable if it is linearizable for each key. A transaction over several keys joins
them into one part. Pure functions only.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from metastore.testing.histories.calls import keys_of
from metastore.testing.histories.history import Operation, Outcome


@dataclass(frozen=True, slots=True)
class Part:
    """A set of keys, and the operations on them in the order of their invocation."""

    keys: tuple[str, ...]
    operations: tuple[Operation, ...]


def parts_of(operations: Iterable[Operation]) -> list[Part]:
    """Splits the operations that are relevant to linearizability. The parts are in the order of
    their first keys."""
    relevant = [operation for operation in operations if is_relevant(operation)]
    parent: dict[str, str] = {}

    def root(key: str) -> str:
        while (above := parent.setdefault(key, key)) != key:
            parent[key] = parent[above]
            key = parent[key]
        return key

    for operation in relevant:
        first, *others = keys_of(operation.call) or ("",)
        for other in (first, *others):
            parent[root(other)] = root(first)
    members: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in sorted(relevant, key=lambda one: (one.invoked, one.returned)):
        if keys := keys_of(operation.call):
            members[root(keys[0])].append(operation)
    keys_by_root: defaultdict[str, list[str]] = defaultdict(list)
    for key in sorted(parent):
        keys_by_root[root(key)].append(key)
    return [Part(tuple(keys_by_root[one]), tuple(members[one])) for one in sorted(members)]


def is_relevant(operation: Operation) -> bool:
    """Returns whether the operation restricts the possible orders. Operations that were not applied
    do not, nor do reads without a result."""
    if operation.outcome is Outcome.FAILED or not operation.is_linearizable:
        return False
    return operation.outcome is Outcome.OK or not operation.changes_nothing

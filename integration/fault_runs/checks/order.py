"""Checks that the operations of a round fit the order of their revisions, and that the watchers
received exactly the writes of the round.

The store's revisions define an order of all writes. The operations are linearizable in this order
if two conditions hold. Each operation shows the state at its revision, and none comes before an
operation that had ended when it began. The watchers' events also show whether writes with an
unknown outcome were applied. Pure functions only. Every finding is a sentence.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, Change, Operation, Seen, Version

AUDIT = "audit"


@dataclass(frozen=True, slots=True)
class Round:
    """The operations of a round and its changes. `watched` contains the changes that each watcher
    received, in order. `late` contains the changes received after the end of the round.
    """

    operations: Sequence[Operation]
    watched: Mapping[str, Sequence[Change]]
    late: Sequence[Change] = ()


def check_order(done: Round) -> list[str]:
    """Returns one sentence for each problem. The list is empty if there is none."""
    problems = _disagreements(done.watched)
    changes = next(iter(done.watched.values()), ())
    if not done.watched:
        problems.append("no watcher saw this round")
    origins = _Origins(done.operations)
    problems += origins.check([*changes, *done.late])
    states = _States(changes)
    for operation in done.operations:
        if operation.outcome == SUCCESS:
            problems += _check_shown(operation, states)
    return problems + _check_real_time(done.operations, origins.revisions)


def _disagreements(watched: Mapping[str, Sequence[Change]]) -> list[str]:
    problems = []
    first, *others = watched.items() or [("nobody", ())]
    for name, changes in others:
        if list(changes) != list(first[1]):
            odd = set(changes) ^ set(first[1])
            shown = sorted(odd, key=lambda change: change.revision)[:3]
            problems.append(f"{name} did not see what {first[0]} saw: {shown or 'the order'}")
    for name, changes in watched.items():
        twice = [change for change, count in Counter(changes).items() if count > 1]
        if twice:
            problems.append(f"{name} saw twice: {twice[:3]}")
    return problems


class _Origins:
    """Finds the operation that caused each change. This is possible because all written values are
    unique.
    """

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._by_value = {
            value: operation for operation in operations for value in set(operation.writes.values())
        }
        self._operations = operations
        self.revisions: dict[int, int] = {}  # id() of an operation -> revision of its write

    def check(self, changes: Sequence[Change]) -> list[str]:
        problems: list[str] = []
        seen: defaultdict[int, dict[str, str]] = defaultdict(dict)
        for change in changes:
            if change.kind != "put":
                continue
            operation = self._by_value.get(change.value)
            if operation is None:
                problems.append(f"nobody wrote what was seen: {change}")
                continue
            if operation.outcome == FAILURE or not operation.holds:
                problems.append(f"it took place though it was said not to: {change} of {operation}")
            at = self.revisions.setdefault(id(operation), change.revision)
            if at != change.revision:
                problems.append(
                    f"it took place twice, at {at} and at {change.revision}: {operation}"
                )
            seen[id(operation)][change.key] = change.value
        for operation in self._operations:
            problems += self._check_whole(operation, seen.get(id(operation), {}))
        return problems

    def _check_whole(self, operation: Operation, seen: Mapping[str, str]) -> list[str]:
        acknowledged = operation.outcome == SUCCESS and operation.holds and operation.writes
        if seen != dict(operation.writes) and (seen or acknowledged):
            return [f"of an operation was seen {seen or 'nothing'}: {operation}"]
        at = self.revisions.get(id(operation), operation.revision)
        if acknowledged and at != operation.revision:
            return [f"it was seen at revision {at}: {operation}"]
        return []


class _States:
    """The value of each key at each revision."""

    def __init__(self, changes: Iterable[Change]) -> None:
        self._revisions: defaultdict[str, list[int]] = defaultdict(list)
        self._seen: defaultdict[str, list[Seen]] = defaultdict(list)
        for change in changes:
            self._revisions[change.key].append(change.revision)
            version = Version(change.value, change.revision, change.version)
            self._seen[change.key].append(version if change.kind == "put" else None)

    def at(self, key: str, revision: int) -> Seen:
        position = bisect_right(self._revisions.get(key, []), revision)
        return self._seen[key][position - 1] if position else None

    def all_at(self, revision: int) -> dict[str, Version]:
        states = {key: self.at(key, revision) for key in list(self._seen)}
        return {key: seen for key, seen in states.items() if seen is not None}


def _check_shown(operation: Operation, states: _States) -> list[str]:
    """Compares reads and comparisons with the state at the operation's revision, or before it if
    the operation wrote.
    """
    at = operation.revision
    if operation.kind == AUDIT:
        shown = {key: seen for key, seen in operation.reads.items() if seen is not None}
        expected = states.all_at(at)
        if shown != expected:
            odd = {key for key in shown | expected if shown.get(key) != expected.get(key)}
            return [f"at revision {at} the keys {sorted(odd)} are not what they were: {operation}"]
        return []
    problems = [
        f"{key} was {states.at(key, at)} at revision {at}, but this was shown: {operation}"
        for key, seen in operation.reads.items()
        if seen != states.at(key, at)
    ]
    before = at - 1 if operation.holds and operation.writes else at
    for key, value in operation.expected.items():
        found = states.at(key, before)
        if ((found.value if found else None) == value) != operation.holds:
            problems.append(
                f"{key} was {found} at revision {before}, so this is wrong: {operation}"
            )
    return problems


def _check_real_time(operations: Sequence[Operation], seen: Mapping[int, int]) -> list[str]:
    """Checks that no operation is placed before one that had ended when it began."""
    placed = [
        (seen.get(id(operation), operation.revision), operation)
        for operation in operations
        if operation.outcome == SUCCESS or (operation.outcome == UNKNOWN and id(operation) in seen)
    ]
    by_end = sorted(
        (
            (operation.returned_s, revision, operation)
            for revision, operation in placed
            if operation.outcome == SUCCESS
        ),
        key=lambda one: one[0],
    )
    problems, position, latest, of = [], 0, 0, None
    for revision, operation in sorted(placed, key=lambda one: one[1].invoked_s):
        while position < len(by_end) and by_end[position][0] < operation.invoked_s:
            if by_end[position][1] > latest:
                _, latest, of = by_end[position]
            position += 1
        writes = bool(operation.writes) and operation.holds
        if revision < latest + writes:
            problems.append(f"at {revision}, though before it ended {of}: {operation}")
    return problems

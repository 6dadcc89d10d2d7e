"""Converts a round to a history, and checks it with metastore.testing.histories.

In a round, every written value is unique. So the events of the watches also show which operation
caused each change, and whether a write with an unknown outcome was applied.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby, takewhile

from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, Change, Operation, Seen

from metastore.testing.histories import calls
from metastore.testing.histories import history as histories
from metastore.testing.histories.checking import check

_OUTCOMES = {
    SUCCESS: histories.Outcome.OK,
    FAILURE: histories.Outcome.FAILED,
    UNKNOWN: histories.Outcome.UNKNOWN,
}


@dataclass(frozen=True, slots=True)
class Round:
    """The operations of a round and its changes. `watched` contains the changes that each watcher
    received, in order. `late` contains the changes received after the end of the round.
    """

    operations: Sequence[Operation]
    watched: Mapping[str, Sequence[Change]]
    late: Sequence[Change] = ()

    @property
    def end_s(self) -> float:
        """The end of the last operation, which is the audit. The keys are deleted afterwards."""
        return max((operation.returned_s for operation in self.operations), default=0.0)

    @property
    def changes(self) -> Sequence[Change]:
        """The changes of one watcher. The check of the watches compares them with the others."""
        return next(iter(self.watched.values()), ())


def check_round(done: Round) -> list[str]:
    """Returns the problems found and the checks that could not be decided."""
    problems = [] if done.watched else ["no watcher has recorded this round"]
    problems += _check_origins(done.operations, [*done.changes, *done.late])
    return problems + [str(finding) for finding in check(_as_history(done)).findings]


def _check_origins(operations: Iterable[Operation], changes: Iterable[Change]) -> Iterator[str]:
    """Checks that each put was requested, was not reported as refused, and was applied once."""
    writers = {write: operation for operation in operations for write in operation.writes.items()}
    revisions: defaultdict[str, set[int]] = defaultdict(set)  # by value
    for change in changes:
        if change.kind != "put":
            continue
        writer = writers.get((change.key, change.value))
        if writer is None:
            yield f"no client has written {change}"
        elif writer.outcome == FAILURE or not writer.holds:
            yield f"a refused write was applied: {change} of {writer}"
        revisions[change.value].add(change.revision)
    for value, applied_at in revisions.items():
        if len(applied_at) > 1:
            yield f"{value!r} was written more than once, at the revisions {sorted(applied_at)}"


def _as_history(done: Round) -> histories.History:
    operations = [*_with_outcomes_from_events(done)]
    changes = [change for watched in done.watched.values() for change in watched]
    last_revision = max((one.revision for one in (*operations, *changes)), default=0)
    return histories.History.of(
        *(converted for operation in operations for converted in _converted(operation)),
        *_deletions(done),
        *(_watch(name, watched, last_revision) for name, watched in done.watched.items()),
    )


def _with_outcomes_from_events(done: Round) -> Iterator[Operation]:
    """Yields the operations. A write with an unknown outcome becomes a success if a watch has
    received it before the auditor deleted the keys."""
    puts = takewhile(lambda change: change.kind == "put", done.changes)
    revisions = {change.value: change.revision for change in puts}
    for operation in done.operations:
        found = [revisions[value] for value in operation.writes.values() if value in revisions]
        if operation.outcome == UNKNOWN and found:
            yield replace(operation, outcome=SUCCESS, revision=found[0], returned_s=done.end_s)
        else:
            yield operation


def _deletions(done: Round) -> Iterator[histories.Operation]:
    """Yields the auditor's deletions, which only the watches have recorded."""
    for change in done.changes:
        if change.kind != "put":
            call = calls.Delete(change.key)
            yield histories.Operation(client="auditor", call=call, invoked=done.end_s)


def _watch(name: str, changes: Iterable[Change], must_reach: int) -> histories.Watch:
    events = (
        histories.Change(
            key=change.key,
            value=change.value if change.kind == "put" else None,
            mod_revision=change.revision,
            version=change.version,
        )
        for change in changes
    )
    by_revision = groupby(events, lambda event: event.mod_revision)
    batches = [(math.inf, tuple(batch)) for _, batch in by_revision]  # arrivals are not timed
    return histories.Watch(watcher=name, batches=batches, must_reach=must_reach)


def _converted(operation: Operation) -> Iterator[histories.Operation]:
    """An audit becomes one read for each key, so that the search can check the keys separately."""
    if operation.writes:
        yield _entry(operation, *_writing(operation))
    elif operation.kind == "read pair":
        call = calls.Txn((), tuple(map(calls.Get, operation.reads)))
        yield _entry(operation, call, calls.Result(_found(operation.reads.values()), True))
    else:
        for key, seen in operation.reads.items():
            yield _entry(operation, calls.Get(key), calls.Result(_found([seen])))


def _writing(operation: Operation) -> tuple[calls.Call, calls.Result]:
    puts = tuple(calls.Put(key, value) for key, value in operation.writes.items())
    if not operation.expected:
        return puts[0] if len(puts) == 1 else calls.Txn((), puts), calls.Result()
    compares = tuple(
        calls.compare_and_set(key, value, "").compares[0]
        for key, value in operation.expected.items()
    )
    gets = tuple(map(calls.Get, operation.writes))
    answers = () if operation.holds else _found(operation.reads.values())
    return calls.Txn(compares, puts, gets), calls.Result(answers, operation.holds)


def _found(reads: Iterable[Seen]) -> tuple[calls.Answer, ...]:
    return tuple(
        calls.Found(seen and calls.Item(seen.value, seen.mod_revision, version=seen.version))
        for seen in reads
    )


def _entry(operation: Operation, call: calls.Call, result: calls.Result) -> histories.Operation:
    has_result = operation.outcome == SUCCESS
    return histories.Operation(
        client=operation.client,
        call=call,
        invoked=operation.invoked_s,
        returned=operation.returned_s,
        outcome=_OUTCOMES[operation.outcome],
        result=replace(result, revision=operation.revision) if has_result else None,
    )

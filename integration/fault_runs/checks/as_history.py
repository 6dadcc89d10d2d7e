"""Converts the operations of a round for metastore.histories, which searches for a valid order.

The revisions of the replies are left out. The search therefore checks the conclusions of order.py
independently, from the values alone. An audit becomes one read for each key, so that the keys can
be checked separately.
"""

from collections.abc import Iterable, Iterator

from fault_runs.records import FAILURE, SUCCESS, UNKNOWN, Operation, Seen

from metastore.histories import calls
from metastore.histories import history as histories

OUTCOMES = {
    SUCCESS: histories.Outcome.OK,
    FAILURE: histories.Outcome.FAILED,
    UNKNOWN: histories.Outcome.UNKNOWN,
}


def as_history(operations: Iterable[Operation]) -> histories.History:
    return histories.History.of(*(one for each in operations for one in _converted(each)))


def _converted(operation: Operation) -> Iterator[histories.Operation]:
    if operation.writes:
        call, result = _writing(operation)
        yield _entry(operation, call, result)
        return
    if operation.kind == "read pair":
        call = calls.Txn((), tuple(map(calls.Get, operation.reads)))
        yield _entry(operation, call, calls.Result(_found(operation.reads.values()), True))
        return
    for key, seen in operation.reads.items():
        yield _entry(operation, calls.Get(key), calls.Result(_found([seen])))


def _writing(operation: Operation) -> tuple[calls.Call, calls.Result | None]:
    puts = tuple(calls.Put(key, value) for key, value in operation.writes.items())
    if not operation.expected:
        return (puts[0], None) if len(puts) == 1 else (calls.Txn((), puts), None)
    compares = tuple(
        calls.compare_and_set(key, value, "").compares[0]
        for key, value in operation.expected.items()
    )
    gets = tuple(map(calls.Get, operation.writes))
    answers = () if operation.holds else _found(operation.reads.values())
    return calls.Txn(compares, puts, gets), calls.Result(answers, operation.holds)


def _found(some: Iterable[Seen]) -> tuple[calls.Answer, ...]:
    return tuple(calls.Found(None if seen is None else calls.Item(seen.value)) for seen in some)


def _entry(
    operation: Operation, call: calls.Call, result: calls.Result | None
) -> histories.Operation:
    has_result = operation.outcome == SUCCESS
    return histories.Operation(
        client=operation.client,
        call=call,
        invoked=operation.invoked_s,
        returned=operation.returned_s,
        outcome=OUTCOMES[operation.outcome],
        result=result if has_result else None,
    )

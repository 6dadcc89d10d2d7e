"""Converts operations, results and events of the client library to the types of a history."""

from typing import Any

from metastore.client.results import BatchResult, DeleteResult, KeyValue, RangeResult, TxnResult
from metastore.testing.histories.history import (
    Call,
    Change,
    Compare,
    Delete,
    Existed,
    Found,
    Get,
    Item,
    Put,
    Relation,
    Result,
    Step,
    StepResult,
    Target,
    Txn,
    text,
)
from metastore.transport.protocol.schema import CompareResult, CompareTarget, Op, Operation

_TARGETS = {
    int(CompareTarget.VALUE): Target.VALUE,
    int(CompareTarget.VERSION): Target.VERSION,
    int(CompareTarget.MOD): Target.MOD_REVISION,
    int(CompareTarget.CREATE): Target.CREATE_REVISION,
}


_RELATIONS = {
    int(CompareResult.EQUAL): Relation.EQUAL,
    int(CompareResult.NOT_EQUAL): Relation.NOT_EQUAL,
    int(CompareResult.LESS): Relation.LESS,
    int(CompareResult.GREATER): Relation.GREATER,
}


def call_of(operation: Operation) -> Call:
    """Converts an operation on one key, or a transaction over single keys."""
    if operation[0] != Op.TXN:
        return _step_of(operation)
    compares, success, failure = operation[1:]
    return Txn(
        tuple(map(_compare_of, compares)),
        tuple(map(_step_of, success)),
        tuple(map(_step_of, failure)),
    )


def _step_of(operation: Operation) -> Step:
    key = text(operation[1])
    if operation[0] == Op.PUT:
        return Put(key, text(operation[2]))
    return Delete(key) if operation[0] == Op.DELETE_RANGE else Get(key)


def _compare_of(wire: tuple[Any, ...]) -> Compare:
    relation, target, key, _, operand = wire
    operand_value = operand if isinstance(operand, int) else text(operand)
    return Compare(text(key), _TARGETS[target], _RELATIONS[relation], operand_value)


def result_of(result: BatchResult) -> Result:
    if isinstance(result, TxnResult):
        answers = tuple(map(_answer_of, result.results))
        return Result(answers, result.succeeded, result.revision)
    return Result((_answer_of(result),), revision=getattr(result, "revision", None))


def _answer_of(result: BatchResult) -> StepResult:
    if isinstance(result, RangeResult):
        return Found(item_of(result.items[0]) if result.items else None)
    return Existed(result.deleted > 0) if isinstance(result, DeleteResult) else None


def item_of(found: KeyValue) -> Item:
    return Item(text(found.value), found.mod_revision, found.create_revision, found.version)


def change_of(event: KeyValue) -> Change:
    """Converts an event of a watch. Version 0 means that the key was deleted."""
    return Change(
        key=text(event.key),
        value=text(event.value) if event.version else None,
        mod_revision=event.mod_revision,
        create_revision=event.create_revision if event.version else None,
        version=event.version,
    )

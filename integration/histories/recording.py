"""Converts operations, results and events of the client library to the types of a history."""

from integration.histories.history import (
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
from metastore.client.results import BatchResult, DeleteResult, KeyValue, RangeResult, TxnResult
from metastore.transport.protocol import operations
from metastore.transport.protocol.operations import CompareResult, CompareTarget, Operation

_TARGETS = {
    CompareTarget.VALUE: Target.VALUE,
    CompareTarget.VERSION: Target.VERSION,
    CompareTarget.MOD: Target.MOD_REVISION,
    CompareTarget.CREATE: Target.CREATE_REVISION,
}


_RELATIONS = {
    CompareResult.EQUAL: Relation.EQUAL,
    CompareResult.NOT_EQUAL: Relation.NOT_EQUAL,
    CompareResult.LESS: Relation.LESS,
    CompareResult.GREATER: Relation.GREATER,
}


def call_of(operation: Operation) -> Call:
    """Converts an operation on one key, or a transaction over single keys."""
    if not isinstance(operation, operations.Txn):
        return _step_of(operation)
    return Txn(
        tuple(map(_compare_of, operation.compares)),
        tuple(map(_step_of, operation.success)),
        tuple(map(_step_of, operation.failure)),
    )


def _step_of(operation: Operation) -> Step:
    match operation:
        case operations.Put():
            return Put(text(operation.key), text(operation.value))
        case operations.DeleteRange():
            return Delete(text(operation.key))
        case operations.Range():
            return Get(text(operation.key))
    raise ValueError(f"a history cannot record a {type(operation).__name__}")


def _compare_of(wire: operations.Compare) -> Compare:
    operand = wire.operand if isinstance(wire.operand, int) else text(wire.operand)
    return Compare(text(wire.key), _TARGETS[wire.target], _RELATIONS[wire.result], operand)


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

"""Records every operation of a load in the format of metastore.testing.histories: client, times and
outcome.

worker.py uses this module. Times are simulated seconds. The module only converts from the tuples of
the protocol to the types of the histories, and checks nothing.
"""

from dataclasses import dataclass
from typing import Any

from metastore.client.keys import prefix_range
from metastore.client.results import BatchResult, DeleteResult, KeyValue, RangeResult, TxnResult
from metastore.testing.histories.calls import (
    Answer,
    Call,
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
    Target,
    Txn,
    text,
)
from metastore.testing.histories.history import Change, Watch
from metastore.testing.histories.recorder import Recorder, Token
from metastore.testing.simulator.clients import agent
from metastore.testing.simulator.clients.operations import Drawn
from metastore.testing.simulator.clients.watcher import WatchRecord
from metastore.testing.simulator.simulation import Simulation
from metastore.transport.protocol.envelope import ReadLevel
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


@dataclass(slots=True)
class Record:
    """One operation. `client` is the name of a lane, whose operations run one after the other.
    `outcome` is "" until the operation has ended."""

    client: str
    drawn: Drawn
    token: Token
    ended_s: float = 0.0
    outcome: str = ""


class Records:
    """The operations in the order in which they began. `lease_reads_are_exact` means that all
    clocks are correct, so that lease reads are linearizable, too."""

    def __init__(self, simulation: Simulation, *, lease_reads_are_exact: bool) -> None:
        self.all: list[Record] = []
        self.recorder = Recorder(lambda: simulation.now)
        self._simulation = simulation
        self._exact = {ReadLevel.LINEARIZABLE}
        if lease_reads_are_exact:
            self._exact.add(ReadLevel.LEASE)

    def begin(self, client: str, drawn: Drawn) -> Record:
        call = call_of(drawn.operation)
        is_exact = drawn.level in self._exact
        token = self.recorder.begin(client, call, is_linearizable=is_exact)
        record = Record(client, drawn, token)
        self.all.append(record)
        return record

    def end(self, record: Record, answer: agent.Answer) -> None:
        record.ended_s, record.outcome = self._simulation.now, answer.outcome
        if answer.outcome == agent.UNKNOWN:
            self.recorder.unknown(record.token)
        elif answer.outcome == agent.OK and answer.result is not None:
            self.recorder.ok(record.token, result_of(answer.result))
        else:
            self.recorder.failed(record.token)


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


def _answer_of(result: BatchResult) -> Answer:
    if isinstance(result, RangeResult):
        return Found(item_of(result.items[0]) if result.items else None)
    return Existed(result.deleted > 0) if isinstance(result, DeleteResult) else None


def item_of(found: KeyValue) -> Item:
    return Item(text(found.value), found.mod_revision, found.create_revision, found.version)


def watch_of(watcher: str, record: WatchRecord, must_reach: int) -> Watch:
    """Converts the record of a watch. All changes up to the revision `must_reach` must be
    present."""
    start, end = prefix_range(record.prefix)
    return Watch(
        watcher=watcher,
        first_key=text(start),
        end_key=text(end),
        start_revision=record.first,
        batches=[(at, tuple(map(change_of, items))) for at, items in record.batches],
        progress_revision=record.last,
        compacted_revision=record.compacted,
        must_reach=must_reach,
    )


def change_of(event: KeyValue) -> Change:
    """Converts an event of a watch. Version 0 means that the key was deleted."""
    return Change(
        key=text(event.key),
        value=text(event.value) if event.version else None,
        mod_revision=event.mod_revision,
        create_revision=event.create_revision if event.version else None,
        version=event.version,
    )

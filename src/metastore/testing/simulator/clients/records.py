"""Records every operation of a load in the format of metastore.testing.histories: client, times and
outcome.

worker.py uses this module. Times are simulated seconds. The module only converts from the tuples of
the protocol to the types of the histories, and checks nothing.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from metastore import value, version
from metastore.client import ops
from metastore.client.arguments import prefix_range
from metastore.client.comparisons import Comparison, mod_revision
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
from metastore.testing.simulator.simulation import Simulation
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import CompareResult, CompareTarget, Op, Operation

PREFIX = b"key/"
COUNTERS_PREFIX = b"count/"  # only plain puts write these keys, so their version counts the puts
COUNTERS = 2
# The number of keys that a transaction may combine. Each such group has its own history.
GROUP = 3
WEIGHTS = (0, 1, 1, 2, 4)  # possible weights of one kind of operation for one client


@dataclass(frozen=True, slots=True)
class Drawn:
    """One operation. `kind` is a name for statistics. `operation` was created by
    metastore.client.ops."""

    kind: str
    operation: Operation
    level: ReadLevel = ReadLevel.LINEARIZABLE
    uses_session: bool = True


class Drawing:
    """Draws the operations of one client. `saw` passes the client's read results, for later
    comparisons."""

    def __init__(self, chance: random.Random, name: str, keys_count: int) -> None:
        self._chance = chance
        self._name = name.encode()
        self._keys = [b"%s%d" % (PREFIX, number) for number in range(keys_count)]
        self._written_count = 0
        self._last_read: dict[bytes, KeyValue] = {}
        self._uses_sessions = chance.random() < 0.8
        self._kinds: list[Callable[[], Drawn]] = [
            self._put,
            self._get,
            self._get_by_lease,
            self._get_locally,
            self._read_many,
            self._delete,
            self._compare_value,
            self._compare_revision,
            self._create,
            self._move,
            self._count,
            self._read_counter,
        ]
        self._weights = [chance.choice(WEIGHTS) for _ in self._kinds]
        self._weights[0] += 1  # at least some clients must write

    def next(self) -> Drawn:
        (draw,) = self._chance.choices(self._kinds, self._weights)
        return draw()

    def saw(self, item: KeyValue) -> None:
        self._last_read[item.key] = item

    def _key(self) -> bytes:
        return self._chance.choice(self._keys)

    def _new_value(self) -> bytes:
        self._written_count += 1
        return b"%s.%d" % (self._name, self._written_count)

    def _write(self, kind: str, operation: Operation) -> Drawn:
        return Drawn(kind, operation, uses_session=self._uses_sessions)

    def _put(self) -> Drawn:
        return self._write("put", ops.put(self._key(), self._new_value()))

    def _get(self) -> Drawn:
        return Drawn("get", ops.get(self._key()))

    def _get_by_lease(self) -> Drawn:
        return Drawn("get by lease", ops.get(self._key()), ReadLevel.LEASE)

    def _get_locally(self) -> Drawn:
        return Drawn("get locally", ops.get(self._key()), ReadLevel.LOCAL)

    def _read_many(self) -> Drawn:
        """Reads several keys at the same revision."""
        reads = [ops.get(key) for key in self._some_keys()]
        return self._write("read many", ops.txn([], reads))

    def _delete(self) -> Drawn:
        return self._write("delete", ops.delete(self._key()))

    def _compare_value(self) -> Drawn:
        key = self._key()
        item = self._last_read.get(key)
        return self._exchange("compare value", key, value(key) == (item.value if item else b"?"))

    def _compare_revision(self) -> Drawn:
        key = self._key()
        item = self._last_read.get(key)
        expected = mod_revision(key) == (item.mod_revision if item else 0)
        return self._exchange("compare revision", key, expected)

    def _create(self) -> Drawn:
        key = self._key()
        return self._exchange("create", key, version(key) == 0)

    def _exchange(self, kind: str, key: bytes, expected: Comparison) -> Drawn:
        success = [ops.put(key, self._new_value())]
        return self._write(kind, ops.txn(expected, success, [ops.get(key)]))

    def _move(self) -> Drawn:
        """Deletes one key and writes others in a single transaction."""
        keys = self._some_keys()
        item = self._last_read.get(keys[0])
        expected = mod_revision(keys[0]) == (item.mod_revision if item else 0)
        success = [ops.put(key, self._new_value()) for key in keys[1:]]
        success.append(ops.delete(keys[0]))
        return self._write("move", ops.txn(expected, success, [ops.get(key) for key in keys]))

    def _some_keys(self) -> list[bytes]:
        start = self._chance.randrange(0, len(self._keys), GROUP)
        group = self._keys[start : start + GROUP]
        return self._chance.sample(group, self._chance.randint(min(2, len(group)), len(group)))

    def _count(self) -> Drawn:
        return self._write("count", ops.put(self._counter(), b""))

    def _read_counter(self) -> Drawn:
        return Drawn("read counter", ops.get(self._counter()))

    def _counter(self) -> bytes:
        return b"%s%d" % (COUNTERS_PREFIX, self._chance.randrange(COUNTERS))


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


@dataclass(slots=True)
class WatchRecord:
    """One watch without a gap. `batches` contains all changes from revision `first` to `last`, both
    included, in order and with their arrival times. `first` is 0 until it is known. If `compacted`
    is set, the next revision was compacted, and the next record begins after the gap."""

    prefix: bytes
    first: int
    last: int = 0
    batches: list[tuple[float, tuple[KeyValue, ...]]] = field(default_factory=list)
    compacted: int | None = None

    @property
    def changes(self) -> list[KeyValue]:
        """All changes in order. Version 0 means that the key was deleted."""
        return [item for _, batch in self.batches for item in batch]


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

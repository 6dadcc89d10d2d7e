"""Workers whose operations are checked for linearizability: registers, a pair of keys, and
counters.
"""

from collections.abc import Sequence
from typing import Any

from fault_runs.clients.workers import Worker
from fault_runs.records import PAIR, REGISTERS, Operation, Seen, Version, prefix_of

from metastore import value, version
from metastore.client import ops
from metastore.client.results import BatchResult, KeyValue, RangeResult

TIMEOUT_S = 2.0
LEVELS = ("linearizable", "linearizable", "linearizable", "lease")


def seen(item: KeyValue | None) -> Seen:
    if item is None:
        return None
    return Version(item.value.decode(), item.mod_revision, item.version)


def note_reads(operation: Operation, keys: Sequence[str], results: Sequence[BatchResult]) -> None:
    """Adds the results to the operation. There must be one result of `ops.get` for each key."""
    for key, result in zip(keys, results, strict=True):
        if not isinstance(result, RangeResult):
            raise TypeError(f"a get of {key} was answered with {result!r}")
        operation.reads[key] = seen(result.items[0] if result.items else None)


class Registers(Worker):
    """Puts, reads, compares-and-sets and creates single keys. Also reads and replaces the pair of
    keys.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._count = 0
        self._known: dict[str, str | None] = {}  # values last seen in this round

    def step(self) -> None:
        own = prefix_of(self.number)
        self._known = {key: seen for key, seen in self._known.items() if key.startswith(own)}
        acts = (self._put, self._read, self._swap, self._create, self._read_pair, self._write_pair)
        act = self.chance.choices(acts, (3, 4, 3, 1, 2, 2))[0]
        act([own + name for name in (PAIR if act in acts[4:] else REGISTERS)])

    def _value(self) -> str:
        self._count += 1
        return f"{self.name}-{self._count}"

    def _begin(self, kind: str, **fields: Any) -> Operation:
        return Operation(client=self.name, kind=kind, invoked_s=0.0, **fields)

    def _put(self, keys: list[str]) -> None:
        key = self.chance.choice(keys)
        operation = self._begin("put", writes={key: self._value()})

        def call(noted: Operation) -> None:
            noted.revision = self.client.put(key, noted.writes[key], timeout_s=TIMEOUT_S).revision

        if self.perform(operation, call):
            self._known[key] = operation.writes[key]

    def _read(self, keys: list[str]) -> None:
        key, level = self.chance.choice(keys), self.chance.choice(LEVELS)
        operation = self._begin("read" if level == "linearizable" else "lease read")

        def call(noted: Operation) -> None:
            found = self.client.range(key, level=level, timeout_s=TIMEOUT_S)
            noted.revision = found.revision
            noted.reads[key] = seen(found.items[0] if found.items else None)

        if self.perform(operation, call):
            self._learn(operation)

    def _swap(self, keys: list[str]) -> None:
        key = self.chance.choice(keys)
        self._compare_and_write("swap", [key], self._known.get(key))

    def _create(self, keys: list[str]) -> None:
        self._compare_and_write("create", [self.chance.choice(keys)], None)

    def _read_pair(self, keys: list[str]) -> None:
        operation = self._begin("read pair")

        def call(noted: Operation) -> None:
            done = self.client.txn((), [ops.get(key) for key in keys], timeout_s=TIMEOUT_S)
            noted.revision = done.revision
            note_reads(noted, keys, done.results)

        if self.perform(operation, call):
            self._learn(operation)

    def _write_pair(self, keys: list[str]) -> None:
        self._compare_and_write("write pair", keys, self._known.get(keys[0]))

    def _compare_and_write(self, kind: str, keys: list[str], expected: str | None) -> None:
        """Writes all keys if the first one has the expected value. Otherwise reads them."""
        first, written = keys[0], self._value()
        operation = self._begin(
            kind, writes=dict.fromkeys(keys, written), expected={first: expected}
        )
        compare = version(first) == 0 if expected is None else value(first) == expected

        def call(noted: Operation) -> None:
            puts = [ops.put(key, written) for key in keys]
            gets = [ops.get(key) for key in keys]
            done = self.client.txn(compare, puts, gets, timeout_s=TIMEOUT_S)
            noted.revision, noted.holds = done.revision, done.succeeded
            if not done.succeeded:
                note_reads(noted, keys, done.results)

        if self.perform(operation, call):
            if operation.holds:
                self._known |= operation.writes
            self._learn(operation)

    def _learn(self, operation: Operation) -> None:
        for key, found in operation.reads.items():
            self._known[key] = found.value if found else None


class Counter(Worker):
    """Repeatedly puts one key that no other worker writes. The key's version is the number of
    applied writes. A write that the session repeats must be applied only once.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._count = 0

    def step(self) -> None:
        self._count += 1
        key = f"{prefix_of(self.number)}count-{self.name}"
        operation = Operation(
            client=self.name,
            kind="count",
            invoked_s=0.0,
            writes={key: f"{self.name}-{self._count}"},
        )

        def call(noted: Operation) -> None:
            noted.revision = self.client.put(key, noted.writes[key], timeout_s=TIMEOUT_S).revision

        self.perform(operation, call)

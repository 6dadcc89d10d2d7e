"""Draws the next operation of a simulated client. There are few keys, so that clients conflict.

worker.py runs the operations. No value is written twice, so a value that was read identifies its
writer.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass

from metastore import value, version
from metastore.client import ops
from metastore.client.comparisons import Comparison, mod_revision
from metastore.client.results import KeyValue
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Operation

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

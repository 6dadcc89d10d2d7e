"""A simulated client that performs random operations, a few at a time, and records them.

There are few keys, so that clients conflict. No value is written twice, so a value that was read
identifies its writer.
"""

import math
import random
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from integration.histories import history
from integration.histories.recording import call_of, result_of
from integration.simulator.clients.agent import OK, Agent, CallResult
from integration.simulator.clients.environment import Network
from integration.simulator.simulation import Simulation
from metastore import value, version
from metastore.client import ops
from metastore.client.comparisons import Comparison, mod_revision
from metastore.client.results import (
    KeyValue,
    RangeResult,
    TxnResult,
)
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.failures import Reason
from metastore.transport.protocol.operations import Operation

PREFIX = b"key/"
KEYS = [b"%s%d" % (PREFIX, number) for number in range(6)]
# Only plain puts write these keys, so their version counts the puts.
COUNTERS = [b"count/0", b"count/1"]
# The number of keys that a transaction may combine. Each such group has its own history.
GROUP = 3
WEIGHTS = (0, 1, 1, 2, 4)  # possible weights of one kind of operation for one client


@dataclass(frozen=True, slots=True)
class Drawn:
    """One operation. It was created by metastore.client.ops."""

    operation: Operation
    level: ReadLevel = ReadLevel.LINEARIZABLE
    uses_session: bool = True


class Drawing:
    """Draws the operations of one client. `saw` passes the client's read results, for later
    comparisons."""

    def __init__(self, rng: random.Random, name: str) -> None:
        self._rng = rng
        self._name = name.encode()
        self._written_count = 0
        self._last_read: dict[bytes, KeyValue] = {}
        self._uses_sessions = rng.random() < 0.8
        self._kinds: list[Callable[[], Drawn]] = [
            self._put,
            self._get,
            self._get,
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
        self._weights = [rng.choice(WEIGHTS) for _ in self._kinds]
        self._weights[0] += 1  # at least some clients must write

    def next(self) -> Drawn:
        (draw,) = self._rng.choices(self._kinds, self._weights)
        return draw()

    def saw(self, item: KeyValue) -> None:
        self._last_read[item.key] = item

    def _key(self) -> bytes:
        return self._rng.choice(KEYS)

    def _new_value(self) -> bytes:
        self._written_count += 1
        return b"%s.%d" % (self._name, self._written_count)

    def _write(self, operation: Operation) -> Drawn:
        return Drawn(operation, uses_session=self._uses_sessions)

    def _put(self) -> Drawn:
        return self._write(ops.put(self._key(), self._new_value()))

    def _get(self) -> Drawn:
        return Drawn(ops.get(self._key()))

    def _get_locally(self) -> Drawn:
        return Drawn(ops.get(self._key()), ReadLevel.LOCAL)

    def _read_many(self) -> Drawn:
        """Reads several keys at the same revision."""
        reads = [ops.get(key) for key in self._some_keys()]
        return self._write(ops.txn([], reads))

    def _delete(self) -> Drawn:
        return self._write(ops.delete(self._key()))

    def _compare_value(self) -> Drawn:
        key = self._key()
        item = self._last_read.get(key)
        return self._exchange(key, value(key) == (item.value if item else b"?"))

    def _compare_revision(self) -> Drawn:
        key = self._key()
        item = self._last_read.get(key)
        expected = mod_revision(key) == (item.mod_revision if item else 0)
        return self._exchange(key, expected)

    def _create(self) -> Drawn:
        key = self._key()
        return self._exchange(key, version(key) == 0)

    def _exchange(self, key: bytes, expected: Comparison) -> Drawn:
        success = [ops.put(key, self._new_value())]
        return self._write(ops.txn(expected, success, [ops.get(key)]))

    def _move(self) -> Drawn:
        """Deletes one key and writes others in a single transaction."""
        keys = self._some_keys()
        item = self._last_read.get(keys[0])
        expected = mod_revision(keys[0]) == (item.mod_revision if item else 0)
        success = [ops.put(key, self._new_value()) for key in keys[1:]]
        success.append(ops.delete(keys[0]))
        return self._write(ops.txn(expected, success, [ops.get(key) for key in keys]))

    def _some_keys(self) -> list[bytes]:
        start = self._rng.randrange(0, len(KEYS), GROUP)
        group = KEYS[start : start + GROUP]
        return self._rng.sample(group, self._rng.randint(min(2, len(group)), len(group)))

    def _count(self) -> Drawn:
        return self._write(ops.put(self._rng.choice(COUNTERS), b""))

    def _read_counter(self) -> Drawn:
        return Drawn(ops.get(self._rng.choice(COUNTERS)))


TIMEOUTS_S = (0.3, 1.0, 1.0, 3.0)  # possible timeouts in seconds of one operation
# Possible numbers of concurrent operations of one client; they share one session.
LANES = (1, 1, 2, 3)
# The probability of a client restart before each operation; a restart interrupts running
# operations.
RESTARTS = 0.01
PAUSE_S = 0.05  # between two operations, on average


class Records:
    """The operations in the order in which they began."""

    def __init__(self, simulation: Simulation) -> None:
        self.operations: list[history.Operation] = []
        self._simulation = simulation
        self._last_s = -math.inf

    def begin(self, client: str, drawn: Drawn) -> int:
        """Records an operation with an unknown outcome, and returns its number for `end`."""
        call, is_exact = call_of(drawn.operation), drawn.level is ReadLevel.LINEARIZABLE
        self.operations.append(
            history.Operation(
                client=client, call=call, invoked=self._moment(), is_linearizable=is_exact
            )
        )
        return len(self.operations) - 1

    def end(self, number: int, answer: CallResult) -> None:
        self.operations[number] = replace(
            self.operations[number],
            returned=self._moment(),
            outcome=history.Completion(answer.outcome),
            result=result_of(answer.result)
            if answer.outcome == OK and answer.result is not None
            else None,
        )

    def _moment(self) -> float:
        """Returns a time that is later than all earlier ones, so that operations at the same
        simulated moment keep their order."""
        self._last_s = max(self._simulation.now, math.nextafter(self._last_s, math.inf))
        return self._last_s


class Worker(Agent):
    """Begins random operations after `start`, and no new ones after `stop`."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        name: str,
        *,
        records: Records,
        refusals: Collection[Reason],
    ) -> None:
        super().__init__(simulation, network, endpoints, name, refusals)
        self._drawing = Drawing(self.rng, name)
        self._records = records
        self._is_stopping = False

    def start(self) -> None:
        for number in range(self.rng.choice(LANES)):
            self._pause(f"{self.name}/{number}")

    def stop(self) -> None:
        self._is_stopping = True

    def _pause(self, lane: str) -> None:
        pause_s = self.rng.expovariate(1.0 / PAUSE_S)
        self.simulation.after(pause_s, lambda: self._next(lane), "client's next operation")

    def _next(self, lane: str) -> None:
        if self._is_stopping:
            return
        if self.rng.random() < RESTARTS:
            self.restart()
        timeout_s = self.rng.choice(TIMEOUTS_S)
        self.do(lane, self._drawing.next(), timeout_s, lambda answer: self._pause(lane))

    def do(
        self, lane: str, drawn: Drawn, timeout_s: float, then: Callable[[CallResult], None]
    ) -> None:
        """Runs one operation and then calls `then`. `lane` is the name under which the operation is
        recorded. The operations of one lane run one after the other."""
        number = self._records.begin(lane, drawn)

        def end(answer: CallResult) -> None:
            self._records.end(number, answer)
            result = answer.result
            for part in result.results if isinstance(result, TxnResult) else [result]:
                for item in part.items if isinstance(part, RangeResult) else ():
                    self._drawing.saw(item)
            then(answer)

        self.perform(
            drawn.operation,
            end,
            timeout_s=timeout_s,
            level=drawn.level,
            uses_session=drawn.uses_session,
        )

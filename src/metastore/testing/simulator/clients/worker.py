"""One of the simulated clients: random operations on the keys, a few at a time.

Uses agent.py, operations.py and observations.py. Each result is compared with the results of all
clients, and is recorded for metastore.testing.histories.
"""

from collections.abc import Callable, Iterator, Sequence

from metastore.client.results import (
    BatchResult,
    DeleteResult,
    KeyValue,
    PutResult,
    RangeResult,
    TxnResult,
)
from metastore.testing.simulator.clients.agent import FAILED, OK, Agent, Answer
from metastore.testing.simulator.clients.environment import Network
from metastore.testing.simulator.clients.observations import Sightings
from metastore.testing.simulator.clients.records import COUNTERS_PREFIX, Drawing, Drawn, Records
from metastore.testing.simulator.simulation import Simulation
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Op, Operation

TIMEOUTS_S = (0.3, 1.0, 1.0, 3.0)  # possible timeouts in seconds of one operation
# Possible numbers of concurrent operations of one client; they share one session.
LANES = (1, 1, 2, 3)
# The probability of a client restart before each operation; a restart interrupts running
# operations.
RESTARTS = 0.01


class Worker(Agent):
    """Begins random operations after `start`, and no new ones after `stop`."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        name: str,
        *,
        sightings: Sightings,
        records: Records,
        keys_count: int,
        pause_s: float,
    ) -> None:
        super().__init__(simulation, network, endpoints, name)
        self._drawing = Drawing(self.chance, name, keys_count)
        self._sightings = sightings
        self._records = records
        self._pause_s = pause_s
        self._is_stopping = False

    def start(self) -> None:
        for number in range(self.chance.choice(LANES)):
            self._pause(f"{self.name}/{number}")

    def stop(self) -> None:
        self._is_stopping = True

    def _pause(self, lane: str) -> None:
        pause_s = self.chance.expovariate(1.0 / self._pause_s)
        self.simulation.after(pause_s, lambda: self._next(lane), "client's next operation")

    def _next(self, lane: str) -> None:
        if self._is_stopping:
            return
        if self.chance.random() < RESTARTS:
            self.restart()
        timeout_s = self.chance.choice(TIMEOUTS_S)
        self.do(lane, self._drawing.next(), timeout_s, lambda answer: self._pause(lane))

    def do(self, lane: str, drawn: Drawn, timeout_s: float, then: Callable[[Answer], None]) -> None:
        """Runs one operation and then calls `then`. `lane` is the name under which the operation is
        recorded. The operations of one lane run one after the other."""
        for key, value in puts_of(drawn.operation):
            self._sightings.will_write(key, value)
        tally = self._sightings.tally(counter_of(drawn.operation))
        done_before = tally.done
        if drawn.kind == "count":
            tally.started += 1
        record = self._records.begin(lane, drawn)

        def end(answer: Answer) -> None:
            self._records.end(record, answer)
            if drawn.kind == "count":
                tally.done += answer.outcome == OK
                tally.refused += answer.outcome == FAILED
            if answer.result is not None and answer.outcome == OK:
                self._look(drawn, answer.result, done_before)
            then(answer)

        self.perform(
            drawn.operation,
            end,
            timeout_s=timeout_s,
            level=drawn.level,
            uses_session=drawn.uses_session,
        )

    def _look(self, drawn: Drawn, result: BatchResult, done_before: int) -> None:
        for item, revision in items_of(result):
            self._sightings.see(item, self.name, revision)
            self._drawing.saw(item)
        for key, value, revision in written_by(drawn.operation, result):
            self._sightings.acknowledge(key, value, revision, self.name)
        is_exact = drawn.kind == "read counter" and drawn.level is ReadLevel.LINEARIZABLE
        if is_exact and isinstance(result, RangeResult):
            version = result.items[0].version if result.items else 0
            counter = counter_of(drawn.operation)
            self._sightings.check_counter(counter, version, done_before, self.name)


def counter_of(operation: Operation) -> bytes:
    """Returns the key of the counter that the operation reads or writes, or b"" if there is
    none."""
    is_counter = operation[0] in (Op.PUT, Op.RANGE) and operation[1].startswith(COUNTERS_PREFIX)
    return bytes(operation[1]) if is_counter else b""


def puts_of(operation: Operation) -> Iterator[tuple[bytes, bytes]]:
    """Yields (key, value) for everything that the operation may write."""
    if operation[0] == Op.PUT:
        yield operation[1], operation[2]
    elif operation[0] == Op.TXN:
        for branch in (operation[2], operation[3]):
            for inner in branch:
                yield from puts_of(inner)


def items_of(result: BatchResult) -> Iterator[tuple[KeyValue, int]]:
    """Yields every key that was read, with the revision of the store at the read."""
    if isinstance(result, RangeResult):
        for item in result.items:
            yield item, result.revision
    elif isinstance(result, TxnResult):
        for inner in result.results:
            yield from items_of(inner)


def written_by(
    operation: Operation, result: BatchResult
) -> Iterator[tuple[bytes, bytes | None, int]]:
    """Yields (key, value, revision) for everything that was written. The value is None for a
    deleted key."""
    if isinstance(result, PutResult):
        yield operation[1], operation[2], result.revision
    elif isinstance(result, TxnResult):
        branch = operation[2] if result.succeeded else operation[3]
        for inner, inner_result in zip(branch, result.results, strict=True):
            yield from written_by(inner, inner_result)
    elif isinstance(result, DeleteResult) and result.deleted:
        yield operation[1], None, result.revision

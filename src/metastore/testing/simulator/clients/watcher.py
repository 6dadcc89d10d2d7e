"""A simulated client that watches all keys of a load and often changes the node.

Uses agent.py. Each received event is compared with what all clients have seen. The events are kept,
so that missing events are found at the end of the run. Raises Violation in the event in which an
error is found.
"""

from collections.abc import Sequence

from metastore.client.arguments import prefix_range
from metastore.client.connections.watch_state import EventBatch, WatchState
from metastore.client.errors import Compacted
from metastore.client.results import KeyValue
from metastore.testing.simulator.clients.agent import Agent
from metastore.testing.simulator.clients.environment import Network
from metastore.testing.simulator.clients.observations import Sightings
from metastore.testing.simulator.clients.records import PREFIX, WatchRecord
from metastore.testing.simulator.simulation import Simulation, Violation
from metastore.transport.protocol.envelope import WatchFlag

STAY_S_MAX = 4.0  # seconds with one connection, until the watcher continues as a new client
PROGRESS_S = 0.5  # seconds between two progress requests


class Watcher(Agent):
    """Watches until `finish`, even after the load has stopped, because the watcher must see the
    last changes, too."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        name: str,
        *,
        sightings: Sightings,
    ) -> None:
        super().__init__(simulation, network, endpoints, name)
        self.records = [WatchRecord(PREFIX, self.chance.choice((0, 1)))]
        self._sightings = sightings
        self._stream: WatchState | None = None
        self._is_closed = False

    @property
    def last(self) -> int:
        """The watcher has seen all changes up to this revision, except compacted ones."""
        return self.records[-1].last

    def start(self) -> None:
        self._open()
        self._plan_change()
        self._ask_progress()

    def finish(self) -> None:
        self._is_closed = True
        self._stream = None
        self.close()

    def _open(self) -> None:
        record = self.records[-1]
        start, end = prefix_range(record.prefix)
        next_revision = record.last + 1 if record.last else record.first
        flags = WatchFlag.PROGRESS | WatchFlag.CURRENT
        self._stream = stream = WatchState(start, end, next_revision, flags)
        self.turning.on_turn = self._take
        self.turning.streams.add(stream)
        self.driver.open_stream(stream)
        self.simulation.after(0.0, self.turning.turn, "watch begins")

    def _plan_change(self) -> None:
        stay_s = self.chance.uniform(0.2, STAY_S_MAX)
        self.simulation.after(stay_s, self._change, "watcher changes the node")

    def _change(self) -> None:
        if self._is_closed:
            return
        if self._stream is not None and self.records[-1].first:
            self._stream = None  # changes that this watch has not delivered yet are sent again
            self.restart()
            self._open()
        self._plan_change()

    def _ask_progress(self) -> None:
        if self._is_closed:
            return
        if self._stream is not None:
            self.driver.ask_progress(self._stream)
        self.simulation.after(PROGRESS_S, self._ask_progress, "watcher asks how far it is")

    def _take(self) -> None:
        stream = self._stream
        if stream is None or self._is_closed:
            return
        ((_, batches, error),) = self.driver.lend([stream])
        record = self.records[-1]
        if not record.first and stream.is_created:
            record.first = stream.accepted_revision + 1
        for batch in batches:
            self._take_in(batch)
        if with_events := sum(bool(batch.events) for batch in batches):
            self.driver.give_back([(stream, with_events)])
        if error is not None:
            self._on_error(stream, error)

    def _take_in(self, batch: EventBatch) -> None:
        record = self.records[-1]
        expected = record.last + 1 if record.last else record.first
        by_revision: dict[int, list[KeyValue]] = {}
        for event in batch.events:
            item = KeyValue(*event[0])
            if item.mod_revision < expected or not item.key.startswith(record.prefix):
                raise Violation(f"{self.name} is told of {item}, from {expected} on")
            expected = item.mod_revision
            self._sightings.see(item, self.name, batch.revision)
            by_revision.setdefault(expected, []).append(item)
        for items in by_revision.values():
            record.batches.append((self.simulation.now, tuple(items)))
        if batch.revision < record.last:
            raise Violation(f"{self.name} was at {record.last} and is told of {batch.revision}")
        record.last = batch.revision

    def _on_error(self, stream: WatchState, error: Exception) -> None:
        """Handles the end of the watch. If the next revision was compacted, opens a new watch after
        the gap. Raises Violation for any other error."""
        if not isinstance(error, Compacted):
            raise Violation(f"{self.name} lost its watch: {error}") from error
        self.turning.streams.discard(stream)
        self._stream = None
        self.records[-1].compacted = error.revision
        self.records.append(WatchRecord(PREFIX, max(error.revision, self.last + 1)))
        self._open()

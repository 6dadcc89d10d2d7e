"""A simulated client that watches all keys of a load and often changes the node."""

from collections.abc import Sequence

from integration.histories.history import Watch, text
from integration.histories.recording import change_of
from integration.simulator.clients.agent import Agent
from integration.simulator.clients.environment import Network
from integration.simulator.clients.worker import PREFIX
from integration.simulator.simulation import Simulation, Violation
from metastore.client.arguments import prefix_range
from metastore.client.connections.watch_state import EventBatch, WatchState
from metastore.client.errors import Compacted
from metastore.client.results import KeyValue
from metastore.transport.protocol.envelope import WatchFlag

STAY_S_MAX = 4.0  # seconds with one connection, until the watcher continues as a new client
PROGRESS_S = 0.5  # seconds between two progress requests


class Watcher(Agent):
    """Continues after the load has stopped, because it must see the last changes, too."""

    def __init__(
        self, simulation: Simulation, network: Network, endpoints: Sequence[str], name: str
    ) -> None:
        super().__init__(simulation, network, endpoints, name)
        self.records = [self._record_from(self.rng.choice((0, 1)))]
        self._watch: WatchState | None = None

    @property
    def last(self) -> int:
        """The watcher has seen all changes up to this revision, except compacted ones."""
        return self.records[-1].progress_revision

    def start(self) -> None:
        self._open()
        self._plan_change()
        self._ask_progress()

    def _record_from(self, revision: int) -> Watch:
        """Returns the record of one watch without a gap. The revision is 0 until it is known."""
        first, end = map(text, prefix_range(PREFIX))
        return Watch(watcher=self.name, first_key=first, end_key=end, start_revision=revision)

    def _open(self) -> None:
        record = self.records[-1]
        start, end = prefix_range(PREFIX)
        next_revision = (
            record.progress_revision + 1 if record.progress_revision else record.start_revision
        )
        flags = WatchFlag.PROGRESS | WatchFlag.CURRENT
        self._watch = watch = WatchState(start, end, next_revision, flags)
        self.turning.on_turn = self._take
        self.turning.watches.add(watch)
        self.driver.open_watch(watch)
        self.simulation.after(0.0, self.turning.turn, "watch begins")

    def _plan_change(self) -> None:
        stay_s = self.rng.uniform(0.2, STAY_S_MAX)
        self.simulation.after(stay_s, self._change, "watcher changes the node")

    def _change(self) -> None:
        if self._watch is not None and self.records[-1].start_revision:
            self._watch = None  # changes that this watch has not delivered yet are sent again
            self.restart()
            self._open()
        self._plan_change()

    def _ask_progress(self) -> None:
        if self._watch is not None:
            self.driver.ask_progress(self._watch)
        self.simulation.after(PROGRESS_S, self._ask_progress, "watcher asks how far it is")

    def _take(self) -> None:
        watch = self._watch
        if watch is None:
            return
        ((_, batches, error),) = self.driver.drain([watch])
        record = self.records[-1]
        if not record.start_revision and watch.is_created:
            record.start_revision = watch.accepted_revision + 1
        for batch in batches:
            self._take_in(batch)
        if with_events := sum(bool(batch.events) for batch in batches):
            self.driver.acknowledge([(watch, with_events)])
        if error is not None:
            self._on_error(watch, error)

    def _take_in(self, batch: EventBatch) -> None:
        record = self.records[-1]
        expected = (
            record.progress_revision + 1 if record.progress_revision else record.start_revision
        )
        by_revision: dict[int, list[KeyValue]] = {}
        for event in batch.events:
            item = KeyValue(*event[0])
            if not expected <= item.mod_revision <= batch.revision:
                raise Violation(f"{self.name} received {item} for {expected}..{batch.revision}")
            expected = item.mod_revision
            by_revision.setdefault(expected, []).append(item)
        for items in by_revision.values():
            record.batches.append((self.simulation.now, tuple(map(change_of, items))))
        if batch.revision < record.progress_revision:
            raise Violation(f"{self.name} went back to revision {batch.revision}")
        record.progress_revision = batch.revision

    def _on_error(self, watch: WatchState, error: Exception) -> None:
        """Handles the end of the watch. If the next revision was compacted, opens a new watch after
        the gap. Raises Violation for any other error."""
        if not isinstance(error, Compacted):
            raise Violation(f"{self.name} lost its watch: {error}") from error
        self.turning.watches.discard(watch)
        self._watch = None
        self.records[-1].compacted_revision = error.revision
        self.records.append(self._record_from(max(error.revision, self.last + 1)))
        self._open()

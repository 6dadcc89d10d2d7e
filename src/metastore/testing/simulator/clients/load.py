"""The clients of a run: workers, lease holders and watchers. All run at once, and none of them
blocks.

This is the top layer of clients/. After `stop`, the clients begin no new operations. When
`unfinished` returns 0, `check` verifies that the clients saw everything that they had to see.
Violation is raised by `check`, and by the event in which a client sees something wrong.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from metastore.client import ops
from metastore.client.results import RangeResult
from metastore.testing.histories import Finding, History, check
from metastore.testing.simulator.clients.agent import Answer
from metastore.testing.simulator.clients.environment import Network
from metastore.testing.simulator.clients.lease_holder import LeaseHolder
from metastore.testing.simulator.clients.observations import Sightings
from metastore.testing.simulator.clients.records import (
    COUNTERS,
    COUNTERS_PREFIX,
    PREFIX,
    Drawn,
    Records,
    WatchRecord,
    watch_of,
)
from metastore.testing.simulator.clients.watcher import Watcher
from metastore.testing.simulator.clients.worker import Worker
from metastore.testing.simulator.simulation import Simulation, Violation

FINAL_TIMEOUT_S = 5.0
FINAL_PAUSE_S = 0.5


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """`clients` is the number of workers. `pause_s` is the average pause between two operations of
    a worker in seconds. `trusts_clocks` means that all clocks of the nodes are correct and never
    jump. Then a lease must exist as long as its client considers it valid."""

    clients: int = 4
    watchers: int = 2
    lease_holders: int = 1
    keys: int = 6
    pause_s: float = 0.05
    trusts_clocks: bool = False


class Load:
    """All clients of a run. `endpoints` are the addresses of the cluster at its start. Clients
    discover further nodes."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        options: LoadOptions | None = None,
    ) -> None:
        self.options = options = options if options is not None else LoadOptions()
        self.sightings = Sightings()
        self.records = Records(simulation, lease_reads_are_exact=options.trusts_clocks)
        self._simulation = simulation
        self._lease_counts: Counter[str] = Counter()
        common = (simulation, network, endpoints)
        self._workers = [self._worker(common, f"w{n}") for n in range(options.clients)]
        self._reader = self._worker(common, "last")
        self._holders = [
            LeaseHolder(
                *common,
                f"l{number}",
                counts=self._lease_counts,
                trusts_clocks=options.trusts_clocks,
            )
            for number in range(options.lease_holders)
        ]
        self._watchers = [
            Watcher(*common, f"v{number}", sightings=self.sightings)
            for number in range(options.watchers)
        ]
        self._is_stopped = False
        # Findings that `check` could not decide within its limit of steps.
        self.undecided: list[Finding] = []
        # The revision of the store after all clients had stopped; 0 until it is read.
        self._final_revision = 0

    def _worker(self, common: tuple[Simulation, Network, Sequence[str]], name: str) -> Worker:
        return Worker(
            *common,
            name,
            sightings=self.sightings,
            records=self.records,
            keys_count=self.options.keys,
            pause_s=self.options.pause_s,
        )

    def start(self) -> None:
        for worker in self._workers:
            worker.start()
        for holder in self._holders:
            holder.start()
        for watcher in self._watchers:
            watcher.start()

    def stop(self) -> None:
        """Begins no new operations, except one last read of every key. The last reads show the
        final state."""
        if self._is_stopped:
            return
        self._is_stopped = True
        for worker in self._workers:
            worker.stop()
        for holder in self._holders:
            holder.stop()
        self._read_when_quiet()

    def unfinished(self) -> int:
        """Returns how much is left: operations without a result and the last reads. Also counts
        watchers without the final revision, and leases that have not ended."""
        waiting = sum(agent.under_way for agent in (*self._workers, *self._holders))
        if not self._is_stopped:
            return waiting
        waiting += sum(not holder.has_finished for holder in self._holders)
        if not self._final_revision:
            return waiting + 1
        return waiting + sum(watcher.last < self._final_revision for watcher in self._watchers)

    def counts(self) -> dict[str, int]:
        """Returns the number of operations by outcome, including unfinished ones."""
        outcomes = Counter(record.outcome or "unfinished" for record in self.records.all)
        return dict(outcomes + self._lease_counts)

    @property
    def history(self) -> History:
        """The operations and watch events of all clients until now, for
        metastore.testing.histories."""
        history = self.records.recorder.history(f"seed {self._simulation.seed}")
        for watcher in self._watchers:
            for record in watcher.records:
                if record.first:
                    must_reach = self._final_revision if record is watcher.records[-1] else 0
                    history.add(watch_of(watcher.name, record, must_reach))
        return history

    def watch_records(self) -> list[WatchRecord]:
        """Returns the records of all watchers. Each watcher has one record, and another one after
        each gap that a compaction caused."""
        return [record for watcher in self._watchers for record in watcher.records]

    def check(self) -> None:
        """Checks the results of the run at its end. Every watch must have received every known
        change in its range exactly once. A correct store must be able to produce the history.
        Raises Violation otherwise. Findings that could not be decided are in `undecided`."""
        if number := self.unfinished():
            raise Violation(f"{number} operations of clients, last reads or watches never ended")
        for watcher in self._watchers:
            for record in watcher.records:
                self._check_watch(watcher.name, record)
        verdict = check(self.history)
        self.undecided = list(verdict.undecided)
        if verdict.violations:
            raise Violation(f"what clients saw is wrong: {verdict}")

    def _check_watch(self, name: str, record: WatchRecord) -> None:
        received = Counter((item.mod_revision, item.key) for item in record.changes)
        twice = [place for place, count in received.items() if count > 1]
        expected = self.sightings.known_between(record.prefix, record.first, record.last)
        missing = sorted(expected - received.keys())
        span = f"{name}, which watched from {record.first} to {record.last},"
        if missing:
            raise Violation(f"{span} was not shown {missing[:5]} and {len(missing)} in all")
        if twice:
            raise Violation(f"{span} was shown {twice[:5]} more than once")

    # The last reads

    def _read_when_quiet(self) -> None:
        if any(worker.under_way for worker in self._workers):
            self._simulation.after(FINAL_PAUSE_S, self._read_when_quiet, "waits for the last reads")
            return
        keys = [b"%s%d" % (PREFIX, number) for number in range(self.options.keys)]
        keys += [b"%s%d" % (COUNTERS_PREFIX, number) for number in range(COUNTERS)]
        self._read_next(keys)

    def _read_next(self, keys: list[bytes]) -> None:
        kind = "get" if keys[0].startswith(PREFIX) else "read counter"
        drawn = Drawn(kind, ops.get(keys[0]))
        self._reader.do("last", drawn, FINAL_TIMEOUT_S, lambda answer: self._on_read(keys, answer))

    def _on_read(self, keys: list[bytes], answer: Answer) -> None:
        if not isinstance(answer.result, RangeResult):
            retry = partial(self._read_next, keys)
            self._simulation.after(FINAL_PAUSE_S, retry, "last read again")
        elif keys[1:]:
            self._read_next(keys[1:])
        else:
            self._final_revision = answer.result.revision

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

from integration.histories.checking import check
from integration.histories.history import History
from integration.simulator.clients.agent import CallResult
from integration.simulator.clients.environment import Network
from integration.simulator.clients.lease_holder import LeaseHolder
from integration.simulator.clients.watcher import Watcher
from integration.simulator.clients.worker import COUNTERS, KEYS, Drawn, Records, Worker
from integration.simulator.simulation import Simulation, Violation
from metastore.client import ops
from metastore.client.results import RangeResult
from metastore.transport.protocol.failures import Reason

FINAL_TIMEOUT_S = 5.0
FINAL_PAUSE_S = 0.5
FINDINGS_SHOWN = 20


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """`clients` is the number of workers. `trusts_clocks` means that no clock of a node drifts or
    jumps. Then a lease must exist as long as its client considers it valid."""

    clients: int = 4
    watchers: int = 2
    lease_holders: int = 1
    ttls_s: range = range(1, 5)
    trusts_clocks: bool = False
    has_quota: bool = False  # whether the load can fill the store


class Load:
    """All clients of a run. `endpoints` are the addresses of the cluster at its start. Clients
    discover further nodes."""

    def __init__(
        self,
        simulation: Simulation,
        network: Network,
        endpoints: Sequence[str],
        options: LoadOptions,
    ) -> None:
        self.records = Records(simulation)
        self._simulation = simulation
        self._lease_counts: Counter[str] = Counter()
        common = (simulation, network, endpoints)
        refusals = [Reason.NO_SPACE] if options.has_quota else []
        self._workers = [
            Worker(*common, f"w{n}", records=self.records, refusals=refusals)
            for n in range(options.clients)
        ]
        self._reader = Worker(*common, "last", records=self.records, refusals=())
        self._holders = [
            LeaseHolder(
                *common,
                f"l{number}",
                counts=self._lease_counts,
                ttls_s=options.ttls_s,
                trusts_clocks=options.trusts_clocks,
                refusals=refusals,
            )
            for number in range(options.lease_holders)
        ]
        self._watchers = [Watcher(*common, f"v{number}") for number in range(options.watchers)]
        self._is_stopped = False
        # The revision of the store after all clients had stopped; 0 until it is read.
        self._final_revision = 0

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
        """Returns the number of operations by outcome."""
        outcomes = Counter(one.outcome.value for one in self.records.operations)
        return dict(outcomes + self._lease_counts)

    def check(self) -> None:
        """Checks the results of the run at its end. Every watch must have received every known
        change in its range exactly once. A correct store must be able to produce the history.
        Raises Violation otherwise. A search that stays undecided is no violation."""
        if number := self.unfinished():
            raise Violation(f"{number} operations of clients, last reads or watches never ended")
        watches = []
        for watcher in self._watchers:
            watcher.records[-1].must_reach = self._final_revision
            watches += [record for record in watcher.records if record.start_revision]
        findings = check(History(self.records.operations, watches))
        if violations := [str(one) for one in findings if not one.is_undecided]:
            raise Violation("\n".join(["what clients saw is wrong:", *violations[:FINDINGS_SHOWN]]))

    # The last reads

    def _read_when_quiet(self) -> None:
        if any(worker.under_way for worker in self._workers):
            self._simulation.after(FINAL_PAUSE_S, self._read_when_quiet, "waits for the last reads")
            return
        self._read_next([*KEYS, *COUNTERS])

    def _read_next(self, keys: list[bytes]) -> None:
        drawn = Drawn(ops.get(keys[0]))
        self._reader.do("last", drawn, FINAL_TIMEOUT_S, lambda answer: self._on_read(keys, answer))

    def _on_read(self, keys: list[bytes], answer: CallResult) -> None:
        if not isinstance(answer.result, RangeResult):
            retry = partial(self._read_next, keys)
            self._simulation.after(FINAL_PAUSE_S, retry, "last read again")
        elif keys[1:]:
            self._read_next(keys[1:])
        else:
            self._final_revision = answer.result.revision

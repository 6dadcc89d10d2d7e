"""One run of a seed: faults and load, then recovery without faults, then checks.

This is the top layer of the simulator. The same seed, options and left-out faults give the same
run, step for step.
"""

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from unittest.mock import patch

from integration.simulator.checkers import Violation
from integration.simulator.clients.load import Load, LoadOptions
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.deployment import Deployment
from integration.simulator.disasters import Disasters
from integration.simulator.folder import Folder
from integration.simulator.gray.options import GrayOptions
from integration.simulator.lifecycle.fleet import Fleet
from integration.simulator.lifecycle.options import LifecycleOptions
from integration.simulator.machine.node import SimulatedNode
from integration.simulator.nemesis import Nemesis
from integration.simulator.options import Options, draw
from integration.simulator.recipes.programs import Programs
from integration.simulator.recovery import Recovery
from integration.simulator.simulation import Simulation
from integration.support.store_contents import records_of
from metastore.client.leases import gate
from metastore.client.queues import retries
from metastore.engines.contract import StorageDamaged
from metastore.engines.records import KeyValue
from metastore.node.raft.model import RaftRole

type AnyOptions = Options | LifecycleOptions | GrayOptions


def check_replicas(cluster: SimulatedNodes) -> None:
    """Compares all keys of all running nodes, with their values, revisions and leases."""
    first: tuple[int, list[KeyValue]] | None = None
    for node in cluster.running():
        try:
            held = records_of(node.real.store)
        except StorageDamaged:
            if node.node_id not in cluster.checkers.rotten:
                raise
            continue  # the damaged block was never read before this check
        if first is None:
            first = (node.node_id, held)
        elif held != first[1]:
            differing = set(held) ^ set(first[1])
            raise Violation(
                f"nodes {first[0]} and {node.node_id} hold different keys: {sorted(differing)[:6]}"
            )


START_S_MAX = 60.0  # simulated seconds until a new cluster without faults must have a leader
FINISH_S_MAX = 60.0  # simulated seconds for clients to receive their last replies


@dataclass(slots=True)
class RunResult:
    """The result of a run. `violation` is "" if no rule was broken."""

    seed: int | str
    options: AnyOptions
    violation: str = ""
    steps: int = 0
    simulated_s: float = 0.0
    took_s: float = 0.0
    elections: int = 0
    entries: int = 0  # committed
    starts: int = 0  # of nodes
    snapshots_sent: int = 0
    faults: list[tuple[int, float, str]] = field(default_factory=list)
    # By outcome: the number of operations of clients.
    operations: dict[str, int] = field(default_factory=dict)

    @property
    def summary(self) -> str:
        done = ", ".join(f"{count} {name}" for name, count in sorted(self.operations.items()))
        return (
            f"seed {self.seed}: {self.steps} steps, {self.simulated_s:.1f} s, {self.elections} "
            f"elections, {self.entries} entries, {self.starts} starts, {len(self.faults)} faults; "
            f"operations: {done or 'none'}"
        )


class Run:
    """One run; `play` it once. `trace` is called after every step and for every fault."""

    def __init__(
        self,
        seed: int | str,
        *,
        options: Options | None = None,
        skip: Collection[int] = (),
        trace: Callable[[SimulatedNodes, str], None] | None = None,
    ) -> None:
        """`skip` contains the numbers of the faults to leave out."""
        self.options = options if options is not None else draw(seed)
        self.simulation = Simulation(seed)
        self.cluster = SimulatedNodes(
            self.simulation,
            size=self.options.size,
            engine=self.options.engine,
            network=replace(self.options.network),  # a copy, because it changes after the faults
            processor=replace(self.options.processor),
            options=self.options.settings,
            mixed_settings=self.options.mixed_settings,
        )
        self._trace = trace
        self.nemesis = Nemesis(self.simulation, self.cluster, self.options, skip, self._trace_line)
        trusts_clocks = self.options.has_correct_clocks
        self.cluster.checkers.trusts_clocks = trusts_clocks
        self.load = Load(
            self.simulation,
            self.cluster.networks.clients,
            self.cluster.endpoints,
            LoadOptions(
                clients=self.options.clients,
                watchers=self.options.watchers,
                lease_holders=self.options.lease_holders,
                ttls_s=self.options.ttls_s,
                trusts_clocks=trusts_clocks,
                has_quota=self.options.may_have_quota,
            ),
        )
        self.programs = Programs(
            self.cluster,
            self.options.recipes,
            self.options.recipe_ttl_s,
            self.options.queue_limit,
            callers=self.options.callers,
            trusts_clocks=trusts_clocks,
        )
        self.recovery = Recovery(self.simulation, self.cluster)
        self.phase = "start"

    def play(self) -> RunResult:
        """Plays the run and returns its outcome. Errors of the cluster are not raised, but reported
        in the outcome."""
        with (
            # The size of the gate is a constant, which no option of a client changes.
            patch.object(gate, "WAITERS_MAX", self.options.gate_places),
            # A real traceback would make the run depend on the path and the layout of the code.
            patch.object(retries, "traceback_of", lambda _: "a traceback"),
        ):
            return self._play_and_close()

    def _play_and_close(self) -> RunResult:
        started_at = time.perf_counter()
        violation = ""
        try:
            self._play()
        except (Violation, Exception) as error:  # caught so that the outcome contains the seed
            text = str(error) if isinstance(error, Violation) else f"raised {error!r}"
            violation = f"{self.phase}, {self.simulation.now:.4f} s: {text}"
        outcome = self._outcome(violation)
        self.programs.close()
        outcome.took_s = time.perf_counter() - started_at
        return outcome

    def _play(self) -> None:
        simulation, cluster = self.simulation, self.cluster
        cluster.start()
        if not simulation.run_until(lambda: cluster.leader_or_none() is not None, START_S_MAX):
            raise Violation("no leader was elected although there was no fault")
        self.phase = "faults"
        self.load.start()
        self.programs.start()
        self.nemesis.start()
        end_s = simulation.now + self.options.fault_s
        while simulation.now < end_s and simulation.step():
            if self._trace is not None:
                self._trace(cluster, "")
        self.phase = "recovery"
        self.nemesis.stop()
        self._calm()
        self.recovery.demand_progress_of_a_majority()
        self.recovery.demand_that_all_come_back()
        self.load.stop()
        if self.options.recipes:
            self._end_programs()
        self.phase = "end"
        if not self.recovery.helping(lambda: not self.load.unfinished(), FINISH_S_MAX):
            raise Violation(f"{self.load.unfinished()} operations of clients never ended")
        cluster.settle()
        check_replicas(cluster)
        self.load.check()
        if size := self.options.deployment_size:
            self.phase = "deployment"
            engine = self.options.engine
            deployment = Deployment(Simulation(simulation.seed), size, engine, self._trace_line)
            deployment.play()
            self.phase = "restores"
            Disasters(deployment).play()
        if self.options.has_folder:
            self.phase = "folder"
            Folder(Simulation(simulation.seed), self.options.engine).play()

    def _end_programs(self) -> None:
        self.phase = "minority cut off"
        self.recovery.cut_off_a_minority()
        self.programs.demand_progress(self.recovery.helping)
        self.phase = "end of the recipes"
        self.cluster.links.heal()
        self.programs.finish(self.recovery.helping)
        self.recovery.demand_that_all_come_back()

    def _calm(self) -> None:
        """Removes message losses, long delays and all planned disk faults."""
        for node in self.cluster.nodes.values():
            node.disk.calm()
        network = self.cluster.network
        network.loss = network.duplication = network.straggling = network.snapshot_loss = 0.0
        network.delay_s_max = min(network.delay_s_max, 0.01)
        network.snapshot_bytes_per_s = max(network.snapshot_bytes_per_s, 1e6)

    def _trace_line(self, line: str) -> None:
        if self._trace is not None:
            self._trace(self.cluster, line)

    def _outcome(self, violation: str) -> RunResult:
        cluster, simulation = self.cluster, self.simulation
        return RunResult(
            simulation.seed,
            self.options,
            violation,
            simulation.steps,
            simulation.now,
            elections=cluster.checkers.elections,
            entries=cluster.checkers.last_committed,
            starts=sum(node.starts for node in cluster.nodes.values()),
            snapshots_sent=sum(cluster.networks.snapshots.sent.values()),
            faults=self.nemesis.faults,
            operations=self.load.counts() | self.programs.counts(),
        )


_LETTERS = {
    RaftRole.LEADER: "L",
    RaftRole.FOLLOWER: "f",
    RaftRole.CANDIDATE: "c",
    RaftRole.PRE_CANDIDATE: "p",
}


def describe_node(node: SimulatedNode) -> str:
    if node.loop is None:
        reason = type(node.ended_by).__name__ if node.ended_by is not None else ""
        return f"{node.node_id} down {reason}".ljust(34)
    core = node.real.core
    letter = "z" if node.is_asleep else _LETTERS[core.role]
    voters = "".join(map(str, sorted(core.raft.configuration.all_voters)))
    index = f"{core.commit_index}/{core.last_index}"
    applied = node.real.store.last_applied
    return f"{node.node_id} {letter} {core.term:4} {index:>9} {applied:4} v{voters:7}".ljust(34)


class Trace:
    """Writes a line for each step that changed something, and for each fault.

    The columns of a node are: its id, role (z if paused), term, commit index/last index, applied
    index, and the voters according to its own log. `line` describes a fault and is "" for a step.
    """

    def __init__(self, write: Callable[[str], None]) -> None:
        self._write = write
        self._last_state = ""

    def __call__(self, cluster: SimulatedNodes | Fleet, line: str) -> None:
        now = f"{cluster.simulation.now:10.4f}"
        if line:
            self._write(f"{now}  ---- {line}")
            return
        state = " | ".join(describe_node(node) for _, node in sorted(cluster.nodes.items()))
        if state != self._last_state:
            self._last_state = state
            self._write(f"{now}  {state} | {cluster.simulation.last}")

"""One gray run. The same seed, options and left-out faults give the same run."""

import math
import time
from collections.abc import Collection, Sequence

from integration.histories.availability import NOTICE_S, Promise, Sample, Write, violations
from integration.simulator.cluster import SimulatedNodes
from integration.simulator.folder import Folder
from integration.simulator.gray.clients import TTL_S, Clients, connect
from integration.simulator.gray.damage import Damage
from integration.simulator.gray.faults import Incident
from integration.simulator.gray.options import Gray, GrayOptions
from integration.simulator.nemesis import Harm, ask_leader
from integration.simulator.run import RunResult, Trace
from integration.simulator.simulation import Simulation, Violation
from integration.support.store_contents import records_of
from metastore.health.verdict import evaluate
from metastore.node.membership.standstills import MEMORY_TIMEOUTS, PROBATION_TIMEOUTS
from metastore.transport.protocol.detailed_status import StatusError, StatusOrError
from metastore.transport.protocol.member_ops import MemberUpdate, member_change

SAMPLE_S = 1.0
SETTLED_S = 15.0  # a fault lasts this much longer than the cluster may take to adapt
RECOVERY_TIMEOUTS = 2 * PROBATION_TIMEOUTS  # after a probation, the preferred node leads again
HARMLESS_TIMEOUTS = 4  # a leader that remembers a commit this slow still gives way in time
ORDINARY = None  # in place of a gray kind: a crash, a pause or a partition


class GrayRun:
    """One run; `play` it once. `skip` contains the numbers of the faults to leave out."""

    def __init__(
        self,
        seed: int | str,
        *,
        options: GrayOptions,
        skip: Collection[int] = (),
        trace: Trace | None = None,
    ) -> None:
        self.options = options
        self.simulation = simulation = Simulation(seed)
        if options.is_folder:
            folder = Folder(simulation, options.engine)
            self.cluster = folder.cluster
            backends = [process.backend for process in folder.processes[:2]]
        else:
            settings = {"election_timeout_ms": options.election_timeout_ms}
            self.cluster = SimulatedNodes(
                simulation, size=options.size, engine=options.engine, options=settings
            )
            backends = [connect(self.cluster, name) for name in ("writer", "rival")]
        self.clients = Clients(simulation, backends)
        self._rng = simulation.rng("incidents")
        self._skip = skip
        self._trace = trace
        self._number = 0  # of the latest fault
        self._faults: list[tuple[int, float, str]] = []
        self._preferred_id = 0
        self._timeout_s = options.election_timeout_ms / 1000

    def play(self) -> RunResult:
        """Plays the run. Errors of the cluster are not raised, but reported in the result."""
        started_at = time.perf_counter()
        simulation, cluster = self.simulation, self.cluster
        violation = ""
        try:
            self._begin()
            for left in reversed(range(self.options.incidents)):
                self._play_incident(has_next=left > 0)
        except (Violation, Exception) as error:  # caught so that the result contains the seed
            text = str(error) if isinstance(error, Violation) else f"raised {error!r}"
            violation = f"fault {self._number}, {simulation.now:.4f} s: {text}"
        self.clients.close()
        return RunResult(
            simulation.seed,
            self.options,
            violation,
            simulation.steps,
            simulation.now,
            took_s=time.perf_counter() - started_at,
            elections=cluster.checkers.elections,
            entries=cluster.checkers.last_committed,
            starts=sum(node.starts for node in cluster.nodes.values()),
            snapshots_sent=sum(cluster.networks.snapshots.sent.values()),
            faults=self._faults,
            operations={"writes": len(self.clients.writes), "lost locks": len(self.clients.losses)},
        )

    def _begin(self) -> None:
        cluster, options = self.cluster, self.options
        cluster.start()
        cluster.settle()
        cluster.network.delay_s_min += options.round_trip_s / 2
        cluster.network.delay_s_max += options.round_trip_s / 2
        self.clients.start(options.write_every_s)
        self._run_for(5.0)
        if options.has_priority:
            self._preferred_id = self._leader_id()
            change = member_change(
                [MemberUpdate(self._preferred_id, "", "", "", "", priority=10, peer_urls="")]
            )
            ask_leader(Harm(cluster, self._rng), change)

    def _play_incident(self, *, has_next: bool) -> None:
        incident = Incident(self.cluster, self.clients, self.options)
        first_write = len(self.clients.writes)
        self._run_for(self._rng.uniform(3.0, 7.0))
        for kinds in self._draw_stages():
            self._play_stage(incident, kinds)
        incident.repair()
        self._report("all faults end")
        self._demand_recovery()
        if has_next:
            self._wait_until_forgotten(incident, self.clients.writes[first_write:])

    def _wait_until_forgotten(self, incident: Incident, writes: Sequence[Write]) -> None:
        """Avoids two known limits. A leader is patient with its disk after slow commits, and does
        not give way to nodes whose links have just failed."""
        now = self.simulation.now
        longest_s = max(min(write.acknowledged_s, now) - write.sent_s for write in writes)
        fading = MEMORY_TIMEOUTS * math.log(longest_s / (HARMLESS_TIMEOUTS * self._timeout_s))
        probation = PROBATION_TIMEOUTS if incident.blocked else 0
        self._run_for(max(fading, probation) * self._timeout_s)

    def _draw_stages(self) -> list[list[Gray | None]]:
        """Draws up to three faults, which begin together or one after the other."""
        rng = self._rng
        kinds: list[Gray | None] = [*rng.choices(self.options.kinds, k=rng.choice((1, 1, 2)))]
        if Gray.BURSTS in kinds:
            return [[Gray.BURSTS]]
        if rng.random() < self.options.ordinary_share:
            kinds.insert(rng.choice((0, len(kinds), len(kinds))), ORDINARY)
        return [kinds] if rng.random() < 0.6 else [[kind] for kind in kinds]

    def _play_stage(self, incident: Incident, kinds: Sequence[Gray | None]) -> None:
        """Adds faults to the incident, and judges the cluster while they last."""
        damage, leader_id = Damage(self.cluster, incident), self._leader_id()
        samples = [self._sample(incident)]
        for kind in kinds:
            self._strike(incident, kind)
        while True:
            self._run_for(SAMPLE_S)
            samples.append(self._sample(incident))
            poor = damage.poor_leaders()
            may_fall = ORDINARY in kinds or leader_id in (0, *poor)
            may_fall |= self._preferred_id not in (0, leader_id)
            # Each poor leader may be tried once, and the preferred node may take over afterwards.
            failovers = len(poor | {leader_id}) + self.options.has_priority if may_fall else 0
            promise = Promise(self._timeout_s, damage.majority_sync_s(), failovers)
            adapts_s = NOTICE_S if promise.sync_s == math.inf else promise.resume_s
            if self.simulation.now >= samples[0].at_s + adapts_s + SETTLED_S:
                break
        if found := violations(promise, self.clients.writes, samples):
            raise Violation("; ".join(found))
        self._check_lock()

    def _strike(self, incident: Incident, kind: Gray | None) -> None:
        self._number += 1
        if self._number not in self._skip:
            rng = self.simulation.rng(f"fault {self._number}")
            text = incident.add_ordinary(rng) if kind is None else incident.add_gray(kind, rng)
            self._faults.append((self._number, self.simulation.now, text))
            self._report(f"fault {self._number}, {text}")

    def _sample(self, incident: Incident) -> Sample:
        statuses: dict[int, StatusOrError] = dict.fromkeys(
            self.cluster.nodes, StatusError("no_reply", "no reply")
        )
        running = self.cluster.running()
        for node in running:
            if not node.is_asleep:
                statuses[node.node_id] = node.real.status_board.status()
        return Sample(
            at_s=self.simulation.now,
            term=max((node.real.core.term for node in running), default=0),
            health=evaluate(statuses).health,
            useless=Damage(self.cluster, incident).useless(),
            hiccups=incident.hiccups,
        )

    def _check_lock(self) -> None:
        """A cluster's lock may be lost if its renewal has waited, but a folder's lock must stay."""
        for lost_s in self.clients.losses:
            has_waited = any(
                min(write.acknowledged_s, lost_s) - max(write.sent_s, lost_s - TTL_S) > TTL_S / 6
                for write in self.clients.writes
            )
            if self.options.is_folder or not has_waited:
                raise Violation(f"the holder has lost its lock at {lost_s:.1f} s")

    def _demand_recovery(self) -> None:
        """Waits until all writes so far are acknowledged, and every node has them."""
        cluster, writes = self.cluster, list(self.clients.writes)

        def has_recovered() -> bool:
            is_leader_final = self._preferred_id in (0, self._leader_id())
            are_written = all(write.acknowledged_s < math.inf for write in writes)
            return is_leader_final and are_written and len(cluster.running()) == len(cluster.nodes)

        deadline_s = self.simulation.now + RECOVERY_TIMEOUTS * self._timeout_s
        while not has_recovered():
            if self.simulation.now > deadline_s:
                raise Violation("the cluster has not recovered after the faults")
            self._run_for(SAMPLE_S)
        keys, index = self.clients.acknowledged_keys(), cluster.checkers.last_committed
        for node in cluster.running():
            while node.real.store.last_applied < index and self.simulation.now < deadline_s:
                self._run_for(SAMPLE_S)
            if missing := keys - {key for key, *_ in records_of(node.real.store)}:
                raise Violation(f"node {node.node_id} lacks the writes {sorted(missing)[:3]}")

    def _leader_id(self) -> int:
        leader = self.cluster.leader_or_none()
        return 0 if leader is None else leader.node_id

    def _run_for(self, seconds: float) -> None:
        def after_step() -> bool:
            self._report("")
            return False

        self.simulation.run_until(after_step, seconds)

    def _report(self, line: str) -> None:
        if self._trace is not None:
            self._trace(self.cluster, line)

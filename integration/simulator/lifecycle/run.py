"""One lifecycle run. The same seed, options and left-out steps give the same run."""

import random
import time
from collections.abc import Collection, Sequence

from integration.simulator.deployment import Deployment
from integration.simulator.disasters import back_up, restore_on
from integration.simulator.lifecycle.clients import Clients
from integration.simulator.lifecycle.fleet import MAIN_SIDE, Fleet, listed_at, machines_of
from integration.simulator.lifecycle.options import LifecycleOptions, Moment, Origin, draw_lifecycle
from integration.simulator.lifecycle.progress import (
    demand_progress,
    demand_that_all_serve,
    majority_or_none,
)
from integration.simulator.lifecycle.server import Server
from integration.simulator.lifecycle.steps import Step
from integration.simulator.lifecycle.triggers import Triggers
from integration.simulator.run import START_S_MAX, RunResult, Trace
from integration.simulator.simulation import Simulation, Violation

REPLIES_S = 0.2  # later replies are checked during the next steps


class LifecycleRun:
    """One run; `play` it once. `skip` contains the numbers of the steps to leave out."""

    def __init__(
        self,
        seed: int | str,
        *,
        options: LifecycleOptions | None = None,
        skip: Collection[int] = (),
        trace: Trace | None = None,
    ) -> None:
        self.options = options if options is not None else draw_lifecycle(seed)
        self.simulation = Simulation(seed)
        self.fleet = Fleet(self.simulation, self.options, self._report)
        self.clients = Clients(self.fleet)
        self._triggers = Triggers(self.fleet)
        self._skip = skip
        self._trace = trace
        self._number = 0  # of the current step
        self._actions: list[tuple[int, float, str]] = []
        if trace is not None:
            self.fleet.after_turns.append(lambda server: trace(self.fleet, ""))

    def play(self) -> RunResult:
        """Plays the run. Errors of the cluster are not raised, but reported in the result."""
        started_at = time.perf_counter()
        simulation, fleet = self.simulation, self.fleet
        violation = ""
        try:
            self._play()
        except (Violation, Exception) as error:  # caught so that the result contains the seed
            text = str(error) if isinstance(error, Violation) else f"raised {error!r}"
            violation = f"step {self._number}, {simulation.now:.4f} s: {text}"
        return RunResult(
            simulation.seed,
            self.options,
            violation,
            simulation.steps,
            simulation.now,
            took_s=time.perf_counter() - started_at,
            elections=fleet.checkers.elections,
            entries=fleet.checkers.last_committed,
            starts=sum(server.starts for server in fleet.nodes.values()),
            snapshots_sent=sum(fleet.networks.snapshots.sent.values()),
            faults=self._actions,
            operations=dict(self.clients.counts),
        )

    def _play(self) -> None:
        self._begin()
        is_working = self._check_step()
        for number in range(1, self.options.steps + 1):
            self._number = number
            if number in self._skip:
                continue
            if is_working:
                self._step().take()
            else:
                self._step().repair()
            is_working = self._check_step()
        self._number += 1
        self._triggers.disarm()
        for server in self.fleet.nodes.values():
            server.disk.calm()
        demand_that_all_serve(self.fleet, self.clients)

    def _step(self) -> Step:
        rng = self.simulation.rng(f"step {self._number}")
        return Step(self.fleet, self.clients, self._triggers, rng)

    def _begin(self) -> None:
        fleet, options, rng = self.fleet, self.options, self.simulation.rng("origin")
        members = [listed_at(n, machines_of(n)[0]) for n in range(1, options.size + 1)]
        servers = [fleet.create(member, members) for member in members]
        if options.origin is Origin.RESTORE:
            earlier = Deployment(Simulation(self.simulation.seed), 1)
            earlier.run_alone(1)
            backup = back_up(earlier.machines[1])
            for server in servers:
                restore_on(server, server.member_id, members, backup)
        self._start_until_bootstrap(servers, rng)
        if options.has_unheard_bootstrap and not any(one.known.index for one in servers[1:]):
            for server in servers:
                fleet.kill(server)
            fleet.checkers.abandon_bootstrap()
            servers[0] = fleet.create(members[0], members)
            self._start_until_bootstrap(servers, rng)
        step = self._step()
        if options.has_late_member:
            fleet.kill(late := rng.choice(servers[1:]))
            if rng.random() < 0.4:
                step.give_new_disk(late)
        step.maybe_arm(0.7, [Moment.ELECTED])
        self.simulation.run_for(1.0)

    def _start_until_bootstrap(self, servers: Sequence[Server], rng: random.Random) -> None:
        """A bootstrap needs a request of every member, including a late one."""
        for server in servers:
            self.simulation.run_for(rng.uniform(0.0, 0.1))
            self.fleet.start(server)
        if not self.simulation.run_until(lambda: bool(servers[0].known.index), START_S_MAX):
            raise Violation("no cluster was formed although there was no fault")

    def _check_step(self) -> bool:
        """Returns whether the cluster works, on the side on which new nodes start."""
        fleet = self.fleet
        has_progressed = demand_progress(fleet, self.clients)
        self.clients.visit(fleet.running())
        self.simulation.run_for(REPLIES_S)
        if self.simulation.rng(f"kernel {self._number}").random() < 0.7:
            fleet.write_back(fleet.running())
        majority = majority_or_none(fleet)
        return has_progressed and majority is not None and fleet.side_of(majority[0]) == MAIN_SIDE

    def _report(self, action: str) -> None:
        self._actions.append((self._number, self.simulation.now, action))
        if self._trace is not None:
            self._trace(self.fleet, f"step {self._number}: {action}")

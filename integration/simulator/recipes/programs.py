"""All processes of a run that use recipes, and the progress that they must make."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from integration.simulator.cluster import SimulatedNodes
from integration.simulator.recipes.final_checks import check_stored, wait_until_tidy
from integration.simulator.recipes.ledger import Ledger
from integration.simulator.recipes.properties import PropertyLedger
from integration.simulator.recipes.user import RecipeUser
from integration.simulator.recipes.workload import PROCESSES
from integration.simulator.simulation import Violation

# With a working majority in reach, each task must complete ROUNDS rounds. The first round may have
# had its event before.
ROUNDS = 2
ROUNDS_S_MAX = 20.0
# In addition, a watch can begin at each of two nodes that are cut off. Such a node ends it after
# three election timeouts (staleness.py), and later if its leader sends fewer heartbeats than it
# expects, because its ticks wait for them.
FORWARDING_TIMEOUTS_MAX = 10
# With a limit, a worker that is delayed while it holds a slot also delays the others.
SLOT_WAITS_S_MAX = 40.0
# Each further caller of a name adds its rounds in all processes, which run one after the other.
CALLER_S_MAX = 5.0
TIDY_S_MAX = 20.0

# Runs the simulation until the condition holds. Returns False after so many seconds.
type RunUntil = Callable[[Callable[[], bool], float], bool]


class Programs:
    """Does nothing without `recipes`, whose names are in options.py."""

    def __init__(
        self,
        cluster: SimulatedNodes,
        recipes: Sequence[str],
        ttl_s: int,
        queue_limit: int | None,
        *,
        callers: int,
        trusts_clocks: bool,
    ) -> None:
        self._ledger = Ledger(trusts_clocks=trusts_clocks)
        self._simulation = cluster.simulation
        self._cluster = cluster
        self._slot_waits_s = SLOT_WAITS_S_MAX if queue_limit and "queue" in recipes else 0.0
        self._crowd_s = CALLER_S_MAX * (callers - 1)
        self._last_tasks: list[asyncio.Task[None]] = []
        ledgers = self._ledger, PropertyLedger(self._ledger)
        self._users = [
            RecipeUser(cluster, n, recipes, ttl_s, queue_limit, callers, *ledgers)
            for n in range(PROCESSES)
            if recipes
        ]

    def start(self) -> None:
        for user in self._users:
            user.start()

    def counts(self) -> dict[str, int]:
        rounds = sum(user.workload.rounds.total() for user in self._users)
        return {"rounds of recipes": rounds} if rounds else {}

    def demand_progress(self, run_until: RunUntil) -> None:
        """Raises Violation unless every task proceeds. A majority of the nodes must work."""
        goals = []
        for user in self._users:
            user.faults.calm()  # a new process would replace a waiter that is stuck
            workload = user.workload
            workload.goals = {name: count + ROUNDS for name, count in workload.rounds.items()}
            goals += [(workload, name, goal) for name, goal in workload.goals.items()]

        def have_proceeded() -> bool:
            while goals and goals[-1][0].rounds[goals[-1][1]] >= goals[-1][2]:
                goals.pop()
            return not goals

        timeout_ms = max(node.settings.election_timeout_ms for node in self._cluster.nodes.values())
        forwarding_s = FORWARDING_TIMEOUTS_MAX * timeout_ms / 1000
        limit_s = ROUNDS_S_MAX + self._slot_waits_s + self._crowd_s + forwarding_s
        if not run_until(have_proceeded, limit_s):
            stuck = [f"{name} of {w.name}" for w, name, goal in goals if w.rounds[name] < goal]
            raise Violation(f"{stuck} did not proceed in {limit_s:.0f} s with a majority")

    def finish(self, run_until: RunUntil) -> None:
        """Stops the tasks, and checks what they have left in the store."""
        strays: set[bytes] = set()
        tasks = self._last_tasks = [user.run(wait_until_tidy(user, strays)) for user in self._users]
        if not run_until(lambda: all(map(asyncio.Task.done, tasks)), TIDY_S_MAX):
            raise Violation(f"stray keys stay under a shared lease, among {sorted(strays)}")
        check = self._users[0].run(check_stored(self._users[0].workload, self._ledger))
        tasks.append(check)
        if not run_until(check.done, TIDY_S_MAX):
            raise Violation("the last reads of the recipes never ended")
        check.result()

    def close(self) -> None:
        """Ends all tasks, which the garbage collector could not do cleanly."""
        for user in self._users:
            user.faults.calm()
        self._drain()  # a crash may have begun
        for task in self._last_tasks:
            task.cancel()
        for user in self._users:
            user.run(user.end())
        self._drain()

    def _drain(self) -> None:
        """Runs the events of this moment. After a violation, they can raise more errors."""
        while self._users:
            with suppress(Violation, Exception):
                return self._simulation.run_for(0.0)

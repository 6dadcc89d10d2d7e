"""The processes of a run that use recipes (user.py), and the checks that they proceed."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from metastore.testing.simulator.cluster import SimulatedCluster
from metastore.testing.simulator.recipes.ledger import Ledger
from metastore.testing.simulator.recipes.user import PROCESSES, RecipeUser
from metastore.testing.simulator.violation import Violation

# With a working majority in reach, each task must complete ROUNDS rounds in this time. The first
# round may have had its event before.
PROGRESS_S_MAX = 30.0
ROUNDS = 2
TIDY_S_MAX = 20.0

# Runs the simulation until the condition holds. Returns False after so many seconds.
RunUntil = Callable[[Callable[[], bool], float], bool]


class Programs:
    """Does nothing without `recipes`, whose names are in options.py."""

    def __init__(
        self, cluster: SimulatedCluster, recipes: Sequence[str], *, trusts_clocks: bool
    ) -> None:
        ledger = Ledger(trusts_clocks=trusts_clocks)
        self._simulation = cluster.simulation
        self._last_tasks: list[asyncio.Task[None]] = []
        self._users = [RecipeUser(cluster, n, recipes, ledger) for n in range(PROCESSES) if recipes]

    def start(self) -> None:
        for user in self._users:
            user.start()

    def counts(self) -> dict[str, int]:
        rounds = sum(user.rounds.total() for user in self._users)
        return {"rounds of recipes": rounds} if rounds else {}

    def demand_progress(self, run_until: RunUntil) -> None:
        """Raises Violation unless every task proceeds. A majority of the nodes must work."""
        goals = []
        for user in self._users:
            user.calm()  # a new process would replace a waiter that is stuck
            goals += [(user, name, count + ROUNDS) for name, count in user.rounds.items()]

        def have_proceeded() -> bool:
            while goals and goals[-1][0].rounds[goals[-1][1]] >= goals[-1][2]:
                goals.pop()
            return not goals

        if not run_until(have_proceeded, PROGRESS_S_MAX):
            stuck = [f"{name} of {u.name}" for u, name, goal in goals if u.rounds[name] < goal]
            raise Violation(f"{stuck} did not proceed in {PROGRESS_S_MAX:.0f} s with a majority")

    def finish(self, run_until: RunUntil) -> None:
        """Stops the tasks, and checks what they have left in the store."""
        strays: set[bytes] = set()
        tasks = self._last_tasks = [user.run(user.wait_until_tidy(strays)) for user in self._users]
        if not run_until(lambda: all(map(asyncio.Task.done, tasks)), TIDY_S_MAX):
            raise Violation(f"stray keys stay under a shared lease, among {sorted(strays)}")
        check = self._users[0].run(self._users[0].check_stored())
        tasks.append(check)
        if not run_until(check.done, TIDY_S_MAX):
            raise Violation("the last reads of the recipes never ended")
        check.result()

    def close(self) -> None:
        """Ends all tasks, which the garbage collector could not do cleanly."""
        for user in self._users:
            user.calm()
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

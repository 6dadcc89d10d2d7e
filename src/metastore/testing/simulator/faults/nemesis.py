"""The nemesis harms a simulated cluster: a random sequence of faults, and their repair.

The faults are drawn from the seed. options.py chooses the kinds of faults of a run, and run.py
decides when the faults end. node_faults.py contains the effect of each kind. Every fault has a
number. A run can leave out faults, so that shrinking.py can make a failing run smaller.
"""

import random
from collections.abc import Callable, Collection

from metastore.testing.simulator.cluster import SimulatedCluster
from metastore.testing.simulator.faults.node_faults import HARMS, Harm
from metastore.testing.simulator.options import Options
from metastore.testing.simulator.simulation import Simulation

MOST_LASTING_S = 4.0


class Nemesis:
    """Draws faults from `start` until `stop`. `stop` repairs all faults at once."""

    def __init__(
        self,
        simulation: Simulation,
        cluster: SimulatedCluster,
        options: Options,
        skip: Collection[int] = (),
        report: Callable[[str], None] = lambda line: None,
    ) -> None:
        """`skip` contains the numbers of faults to leave out. `report` is called with a line of
        text when a fault begins and when it ends."""
        self.faults: list[tuple[int, float, str]] = []  # (number, simulated time, description)
        self._simulation = simulation
        self._cluster = cluster
        self._options = options
        self._chance = simulation.chance("nemesis")
        self._skip = frozenset(skip)
        self._report = report
        self._drawn_count = 0
        self._mends: dict[int, Callable[[], None]] = {}
        self._is_on = False

    def start(self) -> None:
        self._is_on = bool(self._options.kinds)
        if self._is_on:
            self._later()

    def stop(self) -> None:
        self._is_on = False
        for number in list(self._mends):
            self._mend(number)

    def _later(self) -> None:
        pause_s = self._chance.expovariate(1.0 / self._options.pause_s)
        self._simulation.after(pause_s, self._act, "nemesis")

    def _act(self) -> None:
        if not self._is_on:
            return
        number = self._drawn_count
        self._drawn_count += 1
        kind = self._chance.choice(self._options.kinds)
        lasting_s = self._chance.random() * MOST_LASTING_S
        # Each fault has its own random numbers, so that leaving out a fault does not change the
        # next ones.
        harm = Harm(self._cluster, random.Random(self._chance.getrandbits(64)))
        if number not in self._skip:
            mend = HARMS[kind](harm)
            if harm.what:
                self.faults.append((number, self._simulation.now, f"{kind}: {harm.what}"))
                self._report(f"fault {number}, {kind}: {harm.what}")
            if mend is not None:
                self._mends[number] = mend
                self._simulation.after(lasting_s, lambda: self._mend(number), "nemesis mends")
        self._later()

    def _mend(self, number: int) -> None:
        mend = self._mends.pop(number, None)
        if mend is not None:
            mend()
            self._report(f"fault {number} is mended")

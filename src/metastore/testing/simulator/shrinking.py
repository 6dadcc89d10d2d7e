"""Makes a failing run smaller, as long as it still fails: fewer faults, less time, fewer clients.

Uses run.py. A small run shows a defect more clearly than a large one.
"""

from collections.abc import Callable, Collection
from dataclasses import replace

from metastore.testing.simulator.options import Options, draw
from metastore.testing.simulator.run import Outcome, Run

ATTEMPTS_MAX = 200


class Shrinking:
    """Searches for the smallest failing run of a seed. `report` is called with a line of text for
    each smaller run."""

    def __init__(self, seed: int | str, report: Callable[[str], None] = lambda line: None) -> None:
        self._seed = seed
        self._report = report
        self._attempts = 0

    def run(self, options: Options | None = None) -> tuple[Outcome, frozenset[int]]:
        """Returns the smallest failing outcome that was found, and the numbers of the faults left
        out. Raises ValueError if the seed does not fail."""
        outcome = self._play(frozenset(), options or draw(self._seed))
        if not outcome.violation:
            raise ValueError(f"seed {self._seed} does not fail")
        skip: frozenset[int] = frozenset()
        outcome, skip = self._without_faults(outcome, skip)
        outcome = self._shorter(outcome, skip)
        return outcome, skip

    def _play(self, skip: Collection[int], options: Options) -> Outcome:
        self._attempts += 1
        return Run(self._seed, options=options, skip=skip).play()

    def _without_faults(
        self, outcome: Outcome, skip: frozenset[int]
    ) -> tuple[Outcome, frozenset[int]]:
        """Leaves out half of the faults first, then smaller and smaller groups."""
        size = max(1, len(outcome.faults) // 2)
        while size:
            numbers = [number for number, _, _ in outcome.faults]
            for start in range(0, len(numbers), size):
                if self._attempts >= ATTEMPTS_MAX:
                    return outcome, skip
                fewer = skip | set(numbers[start : start + size])
                smaller = self._play(fewer, outcome.options)
                if smaller.violation:
                    self._report(f"{len(smaller.faults)} faults left: {smaller.violation}")
                    outcome, skip = smaller, frozenset(fewer)
            size //= 2
        return outcome, skip

    def _shorter(self, outcome: Outcome, skip: frozenset[int]) -> Outcome:
        options = outcome.options
        for changed in (
            replace(options, clients=1),
            replace(options, watchers=0),
            replace(options, fault_s=max((time_s for _, time_s, _ in outcome.faults), default=1.0)),
        ):
            smaller = self._play(skip, changed)
            if smaller.violation:
                self._report(f"smaller still: {changed.describe()}")
                outcome = smaller
        return outcome

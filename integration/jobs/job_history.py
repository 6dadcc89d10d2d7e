"""Checks the runs of one job, as its workers have recorded them, against the faults of a test.

The product is not asked whether a lease was lost. A repeated or overlapped run must follow from
something that the test has done to its worker. Times are seconds of the monotonic clock, which all
namespaces of a machine share.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations, pairwise
from typing import NamedTuple

TTL_S = 3
ATTEMPTS_MAX = 3
# A lease is renewed three times per time to live, so it outlasts the start of an outage by two
# thirds of this time. The difference allows for a late keep-alive.
LOSS_S_MIN = TTL_S / 2


class Run(NamedTuple):
    token: int
    worker: int  # the process id
    tick: float
    attempt: int
    began: float
    ended: float = math.inf


class Outage(NamedTuple):
    """A time in which a worker was paused, or possibly could not reach a quorum."""

    worker: int
    began: float
    ended: float
    is_pause: bool = False


@dataclass(frozen=True)
class History:
    runs: Sequence[Run]
    kills: Mapping[int, float]  # by worker, the time directly before the signal
    outages: Sequence[Outage]

    def repeats(self) -> list[tuple[Run, Run]]:
        return [(old, new) for old, new in pairwise(sorted(self.runs)) if old.tick == new.tick]

    def overlaps(self) -> list[tuple[Run, Run]]:
        """Returns the pairs in which the run with the lower token had not ended in time."""
        pairs = combinations(sorted(self.runs), 2)
        return [(old, new) for old, new in pairs if new.began < self._end_of(old)]

    def errors(self) -> Iterator[str]:
        for old, new in pairwise(sorted(self.runs)):
            if old.token == new.token:
                yield f"two runs have one token: {old}, {new}"
            if new.attempt > ATTEMPTS_MAX:
                yield f"a tick has too many attempts: {new}"
            if new.tick < old.tick:
                yield f"the ticks go back: {old}, {new}"
            if new.tick > old.tick and not self._is_settled(old, new.began):
                yield f"an interrupted run is not repeated: {old}, {new}"
        for old, new in self.repeats():
            if new.attempt <= old.attempt:
                yield f"a repeated run has no higher attempt: {old}, {new}"
            if not self._was_killed(old, new) and not self._outages_between(old, new):
                yield f"a run is repeated without a lost lease: {old}, {new}"
        for old, new in self.overlaps():
            outages = self._outages_between(old, new)
            if not outages:
                yield f"runs overlap without a lost lease: {old}, {new}"
            # Only a pause can come between the claim of a run and the first line of its function.
            if new.began < old.began and not any(outage.is_pause for outage in outages):
                yield f"the later run has the lower token: {new}, {old}"

    def _is_settled(self, last: Run, time: float) -> bool:
        """Returns whether the tick of this run needs no further attempt."""
        ends = (run.ended for run in self.runs if run.tick == last.tick)
        return last.attempt == ATTEMPTS_MAX or min(ends) <= time

    def _end_of(self, run: Run) -> float:
        return run.ended if run.ended < math.inf else self.kills.get(run.worker, math.inf)

    def _was_killed(self, old: Run, new: Run) -> bool:
        is_last = old == max(run for run in self.runs if run.worker == old.worker)
        return is_last and self.kills.get(old.worker, math.inf) < new.began

    def _outages_between(self, old: Run, new: Run) -> list[Outage]:
        """Returns the outages that can have ended the lease of `old` before `new` began."""
        return [
            outage
            for outage in self.outages
            if outage.worker == old.worker
            and old.began < outage.ended
            and outage.began + LOSS_S_MIN < min(new.began, outage.ended)
        ]

"""Plays many seeds on several processes, for scripts/simulate and the tests.

Uses run.py. The report of a failing seed contains the command that replays it.
"""

import logging
import multiprocessing
import os
import signal
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace

from integration.simulator.gray.options import GrayOptions, draw_gray
from integration.simulator.gray.run import GrayRun
from integration.simulator.lifecycle.options import LifecycleOptions, draw_lifecycle
from integration.simulator.lifecycle.run import LifecycleRun
from integration.simulator.options import Options, draw
from integration.simulator.run import AnyOptions, Run, RunResult, Trace

_FLAGS = {Options: "", LifecycleOptions: " --lifecycle", GrayOptions: " --gray"}


@dataclass(slots=True)
class Totals:
    """The sums over many runs."""

    seeds: int = 0
    steps: int = 0
    simulated_s: float = 0.0
    elections: int = 0
    entries: int = 0
    starts: int = 0
    snapshots_sent: int = 0
    faults: int = 0
    operations: dict[str, int] = field(default_factory=dict)
    failed: list[RunResult] = field(default_factory=list)

    def add(self, outcome: RunResult) -> None:
        self.seeds += 1
        self.steps += outcome.steps
        self.simulated_s += outcome.simulated_s
        self.elections += outcome.elections
        self.entries += outcome.entries
        self.starts += outcome.starts
        self.snapshots_sent += outcome.snapshots_sent
        self.faults += len(outcome.faults)
        for name, count in outcome.operations.items():
            self.operations[name] = self.operations.get(name, 0) + count
        if outcome.violation:
            self.failed.append(outcome)

    def describe(self) -> str:
        done = ", ".join(f"{count:,} {name}" for name, count in sorted(self.operations.items()))
        return (
            f"{self.seeds:,} seeds, {self.steps:,} steps, {self.simulated_s:,.0f} simulated "
            f"seconds, {self.elections:,} elections, {self.entries:,} entries, {self.starts:,} "
            f"starts, {self.snapshots_sent:,} snapshots sent, {self.faults:,} faults; operations: "
            f"{done or 'none'}; violations: {len(self.failed)}"
        )


def play(seed: int | str) -> RunResult:
    return Run(seed, options=draw(seed)).play()


def play_lifecycle(seed: int | str) -> RunResult:
    return LifecycleRun(seed, options=draw_lifecycle(seed)).play()


def play_gray(seed: int | str) -> RunResult:
    return GrayRun(seed, options=draw_gray(seed)).play()


def play_with(
    seed: int | str,
    options: AnyOptions,
    skip: Collection[int] = (),
    trace: Trace | None = None,
) -> RunResult:
    """Plays the kind of run that the options describe."""
    if isinstance(options, LifecycleOptions):
        return LifecycleRun(seed, options=options, skip=skip, trace=trace).play()
    if isinstance(options, GrayOptions):
        return GrayRun(seed, options=options, skip=skip, trace=trace).play()
    return Run(seed, options=options, skip=skip, trace=trace).play()


def play_all(
    seeds: Sequence[int], workers: int = 1, play: Callable[[int], RunResult] = play
) -> Iterator[RunResult]:
    """Yields the outcomes as they become available. With several workers, their order is arbitrary.
    Closing the generator ends the workers."""
    with multiprocessing.get_context("fork").Pool(max(1, workers), _begin_worker) as pool:
        yield from pool.imap_unordered(play, seeds, chunksize=4)


def _begin_worker() -> None:
    """Ignores SIGINT in a worker. The parent process handles the interrupt and ends the workers."""

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(1)
    for name in ("metastore.client", "metastore.jobs"):  # faults lose many locks and messages
        logging.getLogger(name).setLevel(logging.CRITICAL)


def failures(outcomes: Iterable[RunResult]) -> Iterator[str]:
    """Yields a paragraph of text for each failed run."""
    for outcome in outcomes:
        if outcome.violation:
            kind = _FLAGS[type(outcome.options)]
            lines = (
                f"seed {outcome.seed}: {outcome.violation}",
                outcome.options.describe(),
                *describe_faults(outcome),
                f"replay: scripts/simulate{kind} --seed {outcome.seed}",
            )
            yield "\n  ".join(lines)


def describe_faults(outcome: RunResult) -> Iterator[str]:
    """Yields a line for each fault, or for each action in the steps of a lifecycle run."""
    unit = "step" if isinstance(outcome.options, LifecycleOptions) else "fault"
    for number, time_s, description in outcome.faults:
        yield f"{time_s:10.4f}  {unit} {number}, {description}"


ATTEMPTS_MAX = 200


class Shrinking:
    """Searches for the smallest failing run of a seed. `report` is called with a line of text for
    each smaller run."""

    def __init__(self, seed: int | str, report: Callable[[str], None] = lambda line: None) -> None:
        self._seed = seed
        self._report = report
        self._attempts = 0

    def run(self, options: AnyOptions | None = None) -> tuple[RunResult, frozenset[int]]:
        """Returns the smallest failing outcome that was found, and the numbers of the faults left
        out. Raises ValueError if the seed does not fail."""
        outcome = self._play(frozenset(), options or draw(self._seed))
        if not outcome.violation:
            raise ValueError(f"seed {self._seed} does not fail")
        skip: frozenset[int] = frozenset()
        outcome, skip = self._without_faults(outcome, skip)
        outcome = self._shorter(outcome, skip)
        return outcome, skip

    def _play(self, skip: Collection[int], options: AnyOptions) -> RunResult:
        self._attempts += 1
        return play_with(self._seed, options, skip)

    def _without_faults(
        self, outcome: RunResult, skip: frozenset[int]
    ) -> tuple[RunResult, frozenset[int]]:
        """Leaves out half of the faults first, then smaller and smaller groups."""
        size = max(1, len({number for number, _, _ in outcome.faults}) // 2)
        while size:
            numbers = sorted({number for number, _, _ in outcome.faults})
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

    def _shorter(self, outcome: RunResult, skip: frozenset[int]) -> RunResult:
        options = outcome.options
        if not isinstance(options, Options):
            return outcome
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

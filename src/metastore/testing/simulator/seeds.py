"""Plays many seeds on several processes, for scripts/simulate and the tests.

Uses run.py. The report of a failing seed contains the command that replays it.
"""

import gc
import logging
import multiprocessing
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from metastore.testing.simulator.options import draw
from metastore.testing.simulator.run import Outcome, Run

COMMAND = "scripts/simulate --seed {seed}"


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
    failed: list[Outcome] = field(default_factory=list)

    def add(self, outcome: Outcome) -> None:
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


def play(seed: int | str) -> Outcome:
    return Run(seed, options=draw(seed)).play()


def _play_and_collect(play: Callable[[int], Outcome], seed: int) -> Outcome:
    """Plays one seed and then collects garbage. The objects of a run become garbage only when the
    run ends. Collecting earlier would cost a tenth of the time."""
    outcome = play(seed)
    gc.collect()
    return outcome


def play_all(
    seeds: Sequence[int], workers: int = 1, play: Callable[[int], Outcome] = play
) -> Iterator[Outcome]:
    """Yields the outcomes as they become available. With several workers, their order is arbitrary.
    Closing the generator ends the workers."""
    if workers <= 1:
        yield from map(play, seeds)
        return
    with multiprocessing.get_context("fork").Pool(workers, _begin_worker) as pool:
        yield from pool.imap_unordered(partial(_play_and_collect, play), seeds, chunksize=4)


def _begin_worker() -> None:
    """Ignores SIGINT in a worker. The parent process handles the interrupt and ends the workers."""
    import signal

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(1)
    logging.getLogger("metastore.client").setLevel(logging.ERROR)  # faults cause many warnings
    gc.disable()


def failures(outcomes: Iterable[Outcome]) -> Iterator[str]:
    """Yields a paragraph of text for each failed run."""
    for outcome in outcomes:
        if outcome.violation:
            command = COMMAND.format(seed=outcome.seed)
            options = outcome.options.describe()
            yield f"seed {outcome.seed}: {outcome.violation}\n  {options}\n  replay: {command}"

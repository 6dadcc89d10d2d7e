"""Helpers for the tests of `every` and `once`."""

import threading
import time
from collections.abc import Callable
from itertools import pairwise
from typing import Any

from metastore import Client, JobInfo, Tick
from metastore.activity.jobs import Record
from metastore.client.runs.dispatcher import dispatchers
from metastore.testing.clock import is_idle, refresh
from metastore.testing.waiting import eventually

WAIT_S = 30


class Runs:
    """The function of a job, which records its ticks. While `gate` is closed, a run waits."""

    def __init__(self, *, is_open: bool = True) -> None:
        self.ticks: list[Tick] = []
        self.gate = threading.Event()
        if is_open:
            self.gate.set()

    def __call__(self, tick: Tick) -> None:
        self.ticks.append(tick)
        assert self.gate.wait(WAIT_S)

    def wait_for(self, count: int) -> Tick:
        """Returns the tick of this run, counted from 1."""
        eventually(f"run {count} begins", lambda: len(self.ticks) >= count)
        return self.ticks[count - 1]


def wait_for_stop(argument: Any) -> bool:
    """Waits for `stop` without counting as a look at it, so that the run can still succeed."""
    return threading.Event.wait(argument.stop, WAIT_S)


def gaps_s(ticks: list[Tick]) -> list[float]:
    return [(later.time - earlier.time).total_seconds() for earlier, later in pairwise(ticks)]


def shift_clock(client: Client, seconds: float) -> None:
    """Makes the system clock wrong for this client alone."""
    client._renewer.environment.wall_time = lambda: time.time() + seconds


class Clock:
    """A system clock for some clients, which stands still unless the test moves it."""

    def __init__(self, *clients: Client) -> None:
        self.time = 1_800_000_060.0  # a minute after a full hour
        for client in clients:
            client._renewer.environment.wall_time = lambda: self.time

    def move(self, seconds: float) -> None:
        """Returns when the jobs have done what is due then."""
        self.time += seconds
        for one in dispatchers():
            refresh(one)
        eventually("the jobs are idle", lambda: all(map(is_idle, dispatchers())))


def stored(client: Client, name: str = "job") -> Record:
    return Record.decode(
        eventually("it is stored", lambda: client.get(f"_jobs/every/{name}")).value
    )


def job_of(client: Client, name: str = "") -> JobInfo:
    """Returns the job with this name, or the only one."""

    def find() -> list[JobInfo]:
        return [job for job in client.activity().jobs if name in ("", job.name)]

    (job,) = eventually("the job is stored", find)
    return job


def wait_for_waiters(client: Client, count: int = 1) -> None:
    eventually("the others wait", lambda: len(job_of(client).waiters) == count)


def revoke_leader(client: Client) -> None:
    """Ends the lease of the leader, whose process notices this only at its next keep-alive."""
    client.admin.revoke(job_of(client).leader.lease)


def wait_for_findings(client: Client, *texts: str) -> None:
    """Waits until there is exactly one finding for each of these parts of a text."""

    def has_them() -> bool:
        found = [one.text for one in client.activity().findings]
        return len(found) == len(texts) and all(map(str.__contains__, found, texts, strict=True))

    eventually(f"the findings are {texts}", has_them, WAIT_S)


def in_thread(runs: Runs) -> Callable[[Tick], object]:
    return runs


def blocking_its_loop(runs: Runs) -> Callable[[Tick], object]:
    async def work(tick: Tick) -> None:
        runs(tick)

    return work

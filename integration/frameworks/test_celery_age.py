"""A Celery application grows old on a folder whose node has a memory limit.

The test runs in rounds, which each leave the store empty and end with a measured restart. In the
middle round, the workers are down until the backlog has filled the store. Real tasks write only a
part of the log entries, because a million entries would take at least 220,000 tasks. The others are
puts that overwrite two keys, which load the log and the history as the events of idle workers do.

`pytest -s` shows the figures of each round.
"""

import itertools
import runpy
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest
from kombu.exceptions import OperationalError

from integration.support.celery_workers import Workers, running_workers
from integration.support.memory_limits import MemoryLimit, limited_nodes
from integration.support.opened_folders import node_of
from metastore import NodeStatus, RequestRefused, ops
from metastore.integrations.urls import shared_store
from metastore.testing.waiting import eventually

pytestmark = [pytest.mark.linux, pytest.mark.long]

MIB = 1 << 20
WAIT_S = 120  # for any progress
WRITERS = 2  # enough to keep the node busy; the puts of more writers would share entries
BATCH = 500

TASKS = """
from pathlib import Path

from celery import Celery

import metastore.integrations.celery

url = f"metastore://{Path(__file__).parent}/data"
app = Celery("shop", broker=url, backend=url)
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)


@app.task(name="echo")
def echo(number, padding):
    return number
"""


class Scale(NamedTuple):
    limit_bytes: int
    entries: int
    rounds: int  # before the outage, and again after it
    tasks: int  # in each of these rounds
    padding_bytes: int  # of the tasks that fill the store; larger ones fill it sooner
    put_bytes: int  # enough that the history reaches its limit in the first round, and is no trend


class Round(NamedTuple):
    running_mib: float  # before the last kill of the round
    restart_cpu_s: float  # until the first answered call
    restarted_mib: float

    def __str__(self) -> str:
        return "{:.0f} MiB, restarted in {:.2f} CPU seconds with {:.0f} MiB".format(*self)


class Application:
    """The sender, the workers and the node. The sender remembers each task that was accepted."""

    def __init__(self, workers: Workers, limit: MemoryLimit) -> None:
        self._workers, self._limit, self._folder = workers, limit, workers.root / "data"
        self._app = runpy.run_path(str(workers.root / "tasks.py"))["app"]
        self._store = shared_store(self._app.conf.broker_url, "", "").with_timeout(WAIT_S).client
        self._node = node_of(self._folder)
        self._numbers = itertools.count()
        self._accepted: list[int] = []

    @property
    def status(self) -> NodeStatus:
        (status,) = self._store.admin.status().values()
        assert not status.error
        return status

    @property
    def backlog(self) -> int:
        return self._store.queue("celery").count()

    def start_workers(self) -> None:
        options = ("-c", "2", "--without-mingle", "--loglevel", "warning")
        self._worker = self._workers.start(*options)

    def kill_workers(self) -> None:
        self._workers.kill(self._worker)

    def restart_node(self) -> Round:
        """Kills the node, and waits until the application has restarted it."""
        assert node_of(self._folder) == self._node, "the node exited before it was killed"
        assert self._limit.applies_to(self._node)
        running_mib = self._node.memory_info().rss / MIB
        self._node.kill()
        eventually("another node runs", lambda: node_of(self._folder) != self._node)
        self._store.get("anything")
        self._node = node_of(self._folder)
        used = self._node.cpu_times()
        return Round(running_mib, used.user + used.system, self._node.memory_info().rss / MIB)

    def send(self, padding_bytes: int = 0) -> None:
        number = next(self._numbers)
        with suppress(OperationalError):  # during a restart, so the task was not accepted
            self._app.send_task("echo", (number, "x" * padding_bytes), task_id=str(number))
            self._accepted.append(number)

    def send_through_restart(self, count: int) -> None:
        def send_all() -> None:
            while len(self._accepted) < count:
                self.send()

        with ThreadPoolExecutor() as threads:
            sending = threads.submit(send_all)
            try:
                self._wait_until_zero("unsent tasks", lambda: count // 2 - len(self._accepted))
                self.restart_node()
                self._wait_until_zero("unsent tasks", lambda: count - len(self._accepted))
            finally:
                count = 0  # ends the thread after a failure, too
                sending.result()

    def fill(self, scale: Scale) -> None:
        with suppress(RequestRefused):
            for _ in range(scale.limit_bytes // (1000 + scale.padding_bytes)):
                self.send(scale.padding_bytes)
                assert self._node.is_running(), "the node has ended before the store was full"
        eventually("the store is full", lambda: "NOSPACE" in self.status.alarms)

    def drain(self, until: int = 0) -> None:
        self._wait_until_zero("queued tasks", lambda: self.backlog - until)

    def collect_results(self) -> None:
        """Checks that each accepted task has its result, and deletes the results."""
        backend, accepted = self._app.backend, self._accepted
        keys = [backend.get_key_for_task(str(number)) for number in accepted]
        found = [value and backend.decode(value)["result"] for value in backend.mget(keys)]
        lost = [number for number, one in zip(accepted, found, strict=True) if one != number]
        assert not lost, f"{len(lost)} of {len(accepted)} accepted tasks have no result"
        for start in range(0, len(keys), BATCH):
            self._store.batch([ops.delete(key) for key in keys[start : start + BATCH]])
        accepted.clear()

    def write_entries(self, until: int, put_bytes: int) -> None:
        def write(writer: int, count: int) -> None:
            for _ in range(count):
                self._store.put(f"events/{writer}", "x" * put_bytes)

        with ThreadPoolExecutor(WRITERS) as threads:
            while (missing := until - self.status.applied) > 0:
                count = min(BATCH, -(-missing // WRITERS))
                list(threads.map(write, range(WRITERS), [count] * WRITERS))

    def _wait_until_zero(self, what: str, remaining: Callable[[], int]) -> None:
        """Waits for as long as the number keeps falling."""
        while (before := remaining()) > 0:
            goal = max(0, before - BATCH)
            eventually(f"fewer {what} than {before}", lambda: remaining() <= goal, WAIT_S)  # noqa: B023


def report(line: str) -> None:
    sys.stdout.write(f"{line}\n")


def outage_of_workers(application: Application, scale: Scale) -> None:
    application.kill_workers()
    application.fill(scale)
    backlog, status = application.backlog, application.status
    report(f"full: {backlog:,} tasks, quota {status.quota_bytes / MIB:.0f} MiB")
    assert status.used_bytes > scale.limit_bytes / 10, "the store is full too early"
    for _ in range(2):
        report(f"full: {application.restart_node()}")
        assert application.backlog == backlog
    application.start_workers()
    application.drain(until=backlog * 3 // 4)
    report(f"draining: {application.restart_node()}")
    application.drain()
    application.collect_results()
    report(f"drained: {application.restart_node()}")


def assert_no_trend(early: list[Round], late: list[Round]) -> None:
    """The figures rise and fall with the cycle of snapshots, so a typical late round is compared
    with the worst early one. The allowance is what that cycle adds to an empty store: half a second
    of replay, and about 16 MiB each for the history and the log."""
    for name, allowance in (("running_mib", 32), ("restart_cpu_s", 0.5), ("restarted_mib", 32)):
        worst_early = max(getattr(one, name) for one in early)
        assert statistics.median(getattr(one, name) for one in late) < worst_early + allowance, name


@pytest.mark.parametrize(
    "scale",
    [
        pytest.param(Scale(256 * MIB, 3000, 2, 40, 200_000, 60_000), id="small"),
        pytest.param(
            Scale(512 * MIB, 1_000_000, 6, 2000, 500, 500),
            id="million",
            marks=[pytest.mark.alone, pytest.mark.timeout(7200)],
        ),
    ],
)
def test_an_old_folder_loses_no_task_and_restarts_like_a_young_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scale: Scale
) -> None:
    (tmp_path / "tasks.py").write_text(TASKS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)  # compiling would dominate a start
    began_at = time.monotonic()

    def run_rounds(until_entry: int) -> list[Round]:
        rounds, first = [], application.status.applied
        for number in range(1, scale.rounds + 1):
            application.send_through_restart(scale.tasks)
            application.drain()
            application.collect_results()
            last = first + (until_entry - first) * number // scale.rounds
            application.write_entries(last, scale.put_bytes)
            rounds.append(application.restart_node())
            took_s = time.monotonic() - began_at
            report(f"{took_s:.0f} s, {application.status.applied:,} entries: {rounds[-1]}")
        return rounds

    with limited_nodes(tmp_path, scale.limit_bytes) as limit, running_workers(tmp_path) as workers:
        application = Application(workers, limit)
        new = application.restart_node()
        report(f"\n{limit}, new store: {new}")
        application.start_workers()
        early = run_rounds(until_entry=scale.entries // 3)
        outage_of_workers(application, scale)
        # However many entries the outage took, the late rounds are as long as the early ones.
        late = run_rounds(max(scale.entries, application.status.applied + scale.entries // 3))

    assert_no_trend(early, late)
    # A store that is slow from its first round on would show no trend.
    assert statistics.median(one.restart_cpu_s for one in late) < 3 * new.restart_cpu_s
    # A kill just before a snapshot can need more. The usual median of two rounds is their mean.
    assert statistics.median_low(one.restarted_mib for one in late) < 120

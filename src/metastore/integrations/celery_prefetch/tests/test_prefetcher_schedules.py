"""Real prefetchers and a simulated node, under seeded schedules of faults and shutdowns.

Greenlets replace the threads, so that a seed repeats its run. They switch at every wait, and before
and after every request.
"""

import math
import random
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]
from msgspec.structs import astuple

from integration.simulator.simulated import SimulatedCluster
from metastore import OutcomeUnknown, Unavailable, ops
from metastore.activity.queues import ConsumerRecord
from metastore.client.connections.driver import Predicate
from metastore.client.connections.watch_state import QueueWait
from metastore.client.core.core_client import BlockingBackend
from metastore.client.queues.claimed import ClaimedMessage
from metastore.client.queues.taking import Receiver
from metastore.client.watch import Feed
from metastore.integrations.celery_prefetch import prefetch_loop, prefetcher
from metastore.integrations.celery_prefetch.prefetch_loop import PrefetchLoop
from metastore.integrations.celery_prefetch.prefetch_machine import Disposition, State
from metastore.integrations.celery_prefetch.prefetcher import Prefetcher
from metastore.transport.protocol.operations import Settle

MESSAGES, STEPS, TTL_S = 30, 600, 4
OUTCOMES: list[Disposition] = ["done", "release", "requeue", "reject"]


def switch() -> None:
    getcurrent().parent.switch()


class Condition(nullcontext[None]):
    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(None)
        self._cluster, self._notifications = cluster, 0

    def notify_all(self) -> None:
        self._notifications += 1

    def wait_for(self, is_met: Callable[[], bool], timeout_s: float | None = None) -> None:
        """Checks only after a notification, so that a missing one stalls the schedule."""
        deadline = self._cluster.now + (timeout_s or math.inf)
        while not is_met() and self._cluster.now < deadline:
            seen = self._notifications
            while seen == self._notifications and self._cluster.now < deadline:
                switch()


class Lock:
    _is_locked = False

    def __enter__(self) -> None:
        while self._is_locked:
            switch()
        self._is_locked = True

    def __exit__(self, *_: object) -> None:
        self._is_locked = False


class SwitchingBackend(BlockingBackend):
    async def open_wait(self, wait: QueueWait) -> Feed:
        feed = await super().open_wait(wait)
        wait_for_feed = feed.wait

        async def switch_and_wait(deadline: float, is_woken: Predicate = bool) -> bool:
            switch()
            return await wait_for_feed(min(deadline, self.now() + 0.005), is_woken)

        feed.wait = switch_and_wait
        return feed


class Worker:
    """Uses a prefetcher as Celery does, and checks its deliveries and requests."""

    def __init__(self, schedule: Schedule) -> None:
        self.schedule, self.rng = schedule, schedule.rng
        self.prefetch_count, self.held_count = self.rng.randint(1, 5), 0
        self.is_closing = False
        client: Any = schedule.cluster.client(timeout_s=1)
        client._perform = partial(self.perform, client._perform)
        queue = client.queue("q", ttl_s=TTL_S, max_attempts=None, retry_delay_s=0)
        receiver = Receiver(SwitchingBackend(client), queue._rules)
        self.prefetcher = Prefetcher(receiver.backend.now, self.on_taken)
        PrefetchLoop(
            self.prefetcher,
            receiver,
            ConsumerRecord(function="work", late_after_s=600),
            on_return=lambda: None,
            on_error=lambda error: pytest.fail(repr(error)),
        ).start()
        self.client, self.thread = client, schedule.threads[-1]
        if self.rng.random() < 0.5:
            self.prefetcher.isolate_poison()
        self.prefetcher.configure([receiver], self.prefetch_count)

    def perform(self, perform: Callable[..., Any], operations: Any, *arguments: Any) -> Any:
        for one in operations:
            if isinstance(one, Settle):
                self.schedule.on_settle(one)
        switch()
        if self.schedule.strikes("lost replies", 0.05):
            raise Unavailable("the request was lost")
        results = perform(operations, *arguments)
        switch()
        if self.schedule.strikes("lost replies", 0.1):
            raise OutcomeUnknown("the reply was lost")
        return results

    def on_taken(self, messages: list[ClaimedMessage]) -> None:
        self.held_count += len(messages)
        assert self.held_count <= self.prefetch_count
        for message in messages:
            self.schedule.spawn(partial(self.work, message))

    def work(self, message: ClaimedMessage) -> None:
        if self.is_closing:  # a channel that closes delivers nothing
            return
        self.prefetcher.hold(message)
        self.pause()
        is_early = self.rng.random() < 0.5
        self.held_count -= is_early
        with self.prefetcher.running(message, acknowledges=is_early) as may_run:
            self.pause()
        outcome: Disposition = "done" if is_early else self.rng.choice(["done", "done", *OUTCOMES])
        self.held_count -= not is_early
        if may_run and outcome == "done":
            self.schedule.finished[message.id] += 1
            if self.is_closing and not is_early:  # too late for its acknowledgement
                self.schedule.may_repeat.add(message.id)
        if may_run:
            self.prefetcher.end(message, outcome)
            self.pause()
            self.prefetcher.end(message, self.rng.choice(OUTCOMES))  # must have no effect

    def pause(self) -> None:
        while self.rng.random() < 0.6:
            switch()

    def shut_down(self) -> None:
        if self.rng.random() < 0.5:
            self.prefetcher.stop()
            self.pause()
        self.is_closing = True
        self.prefetcher.close()
        while not self.thread.dead:
            switch()
        self.client.close()


class Schedule:
    def __init__(self, cluster: SimulatedCluster, seed: int, faults: Sequence[str]) -> None:
        self.cluster, self.rng, self.faults = cluster, random.Random(seed), faults
        self.admin, self.main = cluster.client(), getcurrent()
        self.threads: list[Any] = []
        self.workers: list[Worker] = []
        self.finished = Counter[str]()
        self.may_repeat: set[str] = set()
        self.settled_claims: set[tuple[object, ...]] = set()
        self.outage_ends_at = math.inf

    def spawn(self, target: Callable[[], None]) -> None:
        self.threads.append(greenlet(target, self.main))

    def strikes(self, fault: str, probability: float) -> bool:
        return fault in self.faults and self.rng.random() < probability

    def on_settle(self, settle_op: Settle) -> None:
        claim = astuple(settle_op)[:4]
        assert claim not in self.settled_claims, "a claim is settled twice"
        self.settled_claims.add(claim)

    def step(self) -> None:
        if self.cluster.now >= self.outage_ends_at:
            self.cluster.start(1)
            self.outage_ends_at = math.inf
        elif self.outage_ends_at == math.inf and self.strikes("outages", 0.008):
            self.cluster.kill(1)
            self.outage_ends_at = self.cluster.now + self.rng.uniform(0, 2 * TTL_S)
        elif self.outage_ends_at == math.inf and self.strikes("lost leases", 0.01):
            leases = sorted(self.admin.admin.leases()) or [1]
            self.admin.batch([ops.lease_revoke(self.rng.choice(leases))], return_errors=True)
        if self.strikes("shutdowns", 0.01):
            self.spawn(self.workers.pop(0).shut_down)
            self.workers.append(Worker(self))
        self.rng.choice(self.threads).switch()
        self.threads = [thread for thread in self.threads if not thread.dead]
        self.cluster.run_for(0.02)

    def run_until(self, what: str, is_met: Callable[[], bool]) -> None:
        deadline = self.cluster.now + 120
        while not is_met():
            assert self.cluster.now < deadline, f"timed out waiting until {what}"
            for _ in range(20):
                if self.threads:
                    self.step()

    def play(self) -> None:
        queue = self.admin.queue("q")
        ids = {queue.put(str(number)) for number in range(MESSAGES)}
        self.workers = [Worker(self), Worker(self)]
        for _ in range(STEPS):
            self.step()
        self.faults = ()
        self.run_until("the store is back", lambda: self.outage_ends_at == math.inf)
        self.run_until("the queue is empty", lambda: not queue.count())
        for worker in self.workers:
            self.spawn(worker.shut_down)
        self.run_until("all threads have ended", lambda: not self.threads)
        assert self.finished.keys() == ids, "a message is lost"


ALL_FAULTS = ("outages", "lost leases", "lost replies", "shutdowns")
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("faults", [*zip(ALL_FAULTS), ALL_FAULTS], ids=[*ALL_FAULTS, "all"])
def test_no_message_is_lost_or_settled_twice_and_the_prefetch_count_holds(
    monkeypatch: pytest.MonkeyPatch, faults: Sequence[str], seed: int
) -> None:
    with SimulatedCluster(1, seed=seed) as cluster:
        schedule = Schedule(cluster, seed, faults)
        threading = SimpleNamespace(
            Condition=partial(Condition, cluster),
            Lock=Lock,
            Thread=lambda target, **_: SimpleNamespace(start=partial(schedule.spawn, target)),
        )
        monkeypatch.setattr(prefetcher, "threading", threading)
        monkeypatch.setattr(prefetch_loop, "threading", threading)
        schedule.play()
    if faults == ("shutdowns",):  # the other faults can make a finished message run again
        assert {one for one, count in schedule.finished.items() if count > 1} <= schedule.may_repeat
        assert not any(worker.prefetcher.having(*State) for worker in schedule.workers)

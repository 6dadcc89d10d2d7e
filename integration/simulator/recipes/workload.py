"""One round of each recipe, as a process runs it. The ledger checks what the recipes return.

No wait has a time limit, so a waiter that misses its event stays where it is.
"""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any

from integration.simulator.options import CROWDED_RECIPES
from integration.simulator.recipes import properties
from integration.simulator.recipes.backend import SimulatedBackend
from integration.simulator.recipes.faults import ProcessFaults
from integration.simulator.recipes.ledger import Attempt, Commands, Ledger, Sending
from integration.simulator.simulation import Violation
from metastore.activity.queues import queue_prefix
from metastore.client import ops
from metastore.client.errors import (
    TimedOut,
)
from metastore.client.machines.replicated import AsyncReplicatedMachine
from metastore.client.queues.async_queue import AsyncQueue
from metastore.client.recipes.barrier import AsyncBarrier
from metastore.client.recipes.counter import AsyncCounter
from metastore.client.recipes.leader import AsyncCampaign, AsyncLeadership
from metastore.client.recipes.lock import AsyncLock, AsyncSemaphore
from metastore.client.recipes.rate_limit import AsyncRateLimit
from metastore.client.recipes.registry import AsyncRegistration, AsyncRegistry
from metastore.client.results import PutResult, decode_only
from metastore.transport.protocol.queue_keys import PAUSED

PROCESSES = 3
ATTEMPTS_MAX = 3
SAVE_COMMANDS = 4  # so that a short run saves states
LOCK_TIMEOUTS_S = (0, 0, 0.005, 0.05, None, None)
PERMIT_INTERVAL_S = 0.5
CANCELLED_SHARE = 0.3  # of the messages
NAMED_SHARE = 0.4  # of the messages
GROUPS = (None, None, "a", "a", "b")
PAUSING_SHARE = 0.3  # of the rounds of an operator
LONG_WORK_SHARE = 0.3  # of the holders of a lock or a leadership
LONG_WORK_TTLS = 1.3


def priority_of(message: str) -> int:
    return int(message) % 3 - 1


def _crowd_of(recipes: Sequence[str], callers: int) -> dict[str, str]:
    """Returns the recipe of each task that shares it with other tasks of its process."""
    if callers == 1:
        return {}
    crowded = [recipe for recipe in recipes if recipe in CROWDED_RECIPES]
    return {f"{recipe} {n}": recipe for recipe in crowded for n in range(callers)}


class Workload:
    """Outlives the crashes of its process. Each new process calls `open`."""

    def __init__(
        self,
        name: str,
        number: int,
        recipes: Sequence[str],
        ttl_s: int,
        queue_limit: int | None,
        callers: int,
        ledger: Ledger,
        property_ledger: properties.PropertyLedger,
        faults: ProcessFaults,
        rng: Random,
    ) -> None:
        self.name = name
        self.ttl_s = ttl_s
        self._queue_limit = queue_limit
        self._ledger = ledger
        self.property_ledger = property_ledger
        self._faults = faults
        self._rng = rng
        self._ids = count(number, PROCESSES)  # unique in the run
        self.crowd = _crowd_of(recipes, callers)
        # A task that is not in a crowd has the name of its recipe.
        tasks = [recipe for recipe in recipes if recipe not in self.crowd.values()]
        tasks.extend(self.crowd)
        self.rounds = Counter(dict.fromkeys(tasks, 0))  # the completed rounds of each task
        self.goals: dict[str, int] = {}  # the rounds that are demanded at the end

    def open(self, backend: SimulatedBackend) -> None:
        self.backend = backend
        delay_s = self._rng.choice((0, 2))
        self._messages = AsyncQueue(
            backend,
            "queue",
            ttl_s=self.ttl_s,
            max_attempts=ATTEMPTS_MAX,
            retry_delay_s=delay_s,
            limit=self._queue_limit,
        )
        self._extended = AsyncQueue(
            backend, properties.QUEUE, ttl_s=self.ttl_s, retry_delay_s=delay_s / 4
        )
        self._meeting = AsyncBarrier(backend, "barrier", PROCESSES, self.ttl_s)
        self._workers = AsyncRegistry(backend, "registry")
        self._mirror = self._workers.mirror()
        self._copy = AsyncReplicatedMachine(backend, "machine", Commands())
        self._copy._follower.save_commands = SAVE_COMMANDS
        self._registration: AsyncRegistration | None = None

    async def close_watches(self) -> None:
        await self._mirror.close()
        await self._copy.close()

    async def unregister(self) -> None:
        if self._registration is not None:
            await self._registration.close()

    def has_retired(self, name: str) -> bool:
        """Returns whether this task of a crowd has reached its goal. It must then stay away,
        because each arrival at the gate admits the callers that a departure has forgotten."""
        return name in self.crowd and self.rounds[name] >= self.goals.get(name, math.inf)

    async def play_round(self, name: str) -> None:
        by_name = {
            "lock": self._lock,
            "semaphore": self._semaphore,
            "rate limit": self._rate_limit,
            "lead": self._lead,
            "producer": self._producer,
            "queue": self._queue,
            "operator": self._operator,
            "properties": self._properties,
            "counter": self._counter,
            "barrier": self._barrier,
            "registry": self._registry,
            "replica": self._replica,
        }
        recipe = self.crowd.get(name, name)
        await by_name[recipe]()

    async def _pause(self, longest_s: float) -> None:
        await asyncio.sleep(self._rng.uniform(0.0, longest_s))

    async def _work(self, usual_s_max: float) -> None:
        """Passes the time of a holder. Some holders work for longer than their TTL, and are often
        cut off meanwhile, because only they can meet a successor after an early expiry."""
        if self._faults.is_calm or self._rng.random() >= LONG_WORK_SHARE:
            await self._pause(usual_s_max)
            return
        await self._pause(self.ttl_s / 2)  # so that some cuts follow a renewal
        self._faults.on_long_work()
        await asyncio.sleep(LONG_WORK_TTLS * self.ttl_s)

    # The rounds

    async def _lock(self) -> None:
        lock = partial(AsyncLock, self.backend, "lock", ttl_s=self.ttl_s)
        await self._hold("the lock", lock, 1)

    async def _semaphore(self) -> None:
        lock = partial(AsyncSemaphore, self.backend, "semaphore", 2, ttl_s=self.ttl_s)
        await self._hold("the semaphore", lock, 2)

    async def _hold(self, name: str, make: Callable[..., AsyncLock], limit: int) -> None:
        """Retries after a timeout, so that a round counts only if it has held the lock."""
        while True:
            with suppress(TimedOut):
                async with make(timeout_s=self._rng.choice(LOCK_TIMEOUTS_S)) as lock:
                    self._ledger.on_held(name, lock.fencing_token, lambda: lock.is_held, limit)
                    await self._work(0.5 * limit)
                return
            await self._pause(0.1)

    async def _rate_limit(self) -> None:
        limit = AsyncRateLimit(self.backend, "rate limit", 1, PERMIT_INTERVAL_S)
        limit._ttl_s = self.ttl_s
        # The second call has no timeout, because only a caller that stays in the queue has a turn.
        for timeout_s in (self._rng.choice(LOCK_TIMEOUTS_S), None):
            if await limit.acquire(timeout_s=timeout_s):
                sent_at, answered_at = self.backend.last_hits[self.backend.caller()]
                self._ledger.on_permit(sent_at, answered_at, PERMIT_INTERVAL_S)
                return
        raise Violation("`acquire` without a time limit has returned no permit")

    async def _lead(self) -> None:
        async def work(leadership: AsyncLeadership) -> None:
            def leads() -> bool:  # the campaign can win again with another token
                return one.is_leader and one.fencing_token == leadership.fencing_token

            self._ledger.on_held("the election", leadership.fencing_token, leads)
            await self._work(0.5)

        one = AsyncCampaign(self.backend, "election", work, ttl_s=self.ttl_s)
        await one.lead()

    async def _producer(self) -> None:
        await self._pause(1.0)  # so that workers often wait
        name = str(next(self._ids))
        group = self._rng.choice(GROUPS)
        delay_s = None if group else self._rng.choice((0, 0.05, 1.5))
        options: dict[str, Any] = {
            "delay_s": delay_s,
            "priority": priority_of(name),
            "group": group,
        }
        if self._rng.random() >= NAMED_SHARE:
            message_id = await self._messages.put(name, **options)
        elif (sent := await self._put_unique(name, options)).is_duplicate:
            return
        else:
            message_id = str(sent.message_id)
        self._ledger.added_messages.add(name)
        if self._rng.random() < CANCELLED_SHARE:
            await self._pause(self._rng.choice((0.0, 0.1, 1.0)))  # so that it races with claims
            self._ledger.cancellations[name] = "unknown"
            self._ledger.on_cancel(name, await self._messages.cancel(message_id))

    async def _put_unique(self, text: str, options: dict[str, Any]) -> Sending:
        """Sends an operation, because only its result has the revision and `is_duplicate`."""
        name, window_s = self._rng.choice("xxy"), self._rng.choice((0, 0, 1))
        put = ops.enqueue("queue", text, unique=name, unique_for_s=window_s, **options)
        loop = asyncio.get_running_loop()
        sent_at = loop.time()
        result = decode_only(await self.backend.perform([put]), PutResult)
        sending = Sending(
            message_id=int((result.key or b"")[-20:]),
            text=text,
            name=name,
            window_s=window_s,
            delay_s=options["delay_s"] or 0,
            is_duplicate=result.is_duplicate,
            revision=result.revision,
            sent_at=sent_at,
            answered_at=loop.time(),
        )
        self._ledger.sendings.append(sending)
        return sending

    async def _queue(self) -> None:
        if self._queue_limit and self.rounds["queue"] >= self.goals.get("queue", math.inf):
            # Slots are not shared fairly, so this worker could otherwise starve the others.
            await asyncio.get_running_loop().create_future()
        message = await self._messages.take()
        if message is None:
            raise Violation("`take` without a time limit has returned no message")
        attempt = Attempt(
            message.fencing_token, message.attempts, message_id=int(message.id), group=message.group
        )
        self._ledger.attempts[message.text].append(attempt)
        async with message:
            self._ledger.on_held(
                f"the message {message.text}", message.fencing_token, lambda: message.is_held
            )
            token = message.fencing_token
            if message.group is not None:
                self._ledger.on_held(f"the group {message.group}", token, lambda: message.is_held)
            if limit := self._queue_limit:
                self._ledger.on_held("the queue", token, lambda: message.is_held, limit)
            await self._pause(0.5)
            attempt.ending = self._rng.choice(("done", "done", "done", "fail", "release"))
            match attempt.ending:
                case "done":
                    await message.done()
                case "fail":
                    await message.fail()
                case "release":
                    await message.release()
            attempt.is_confirmed = True

    async def _operator(self) -> None:
        """Pauses the queue, and ends its backoffs. After the faults, it only resumes the queue, so
        that a worker that has missed the end of a pause stays stuck."""
        if not self._faults.is_calm and self._rng.random() < PAUSING_SHARE:
            await self._messages.pause()
            await self._pause(1.0)
        found = await self.backend.range(queue_prefix(b"", b"queue") + PAUSED, b"")
        if found.items:
            self._ledger.pauses.append(range(found[0].create_revision, found.revision + 1))
            await self._messages.resume()
            await self._messages.retry_all_now()

    async def _properties(self) -> None:
        text = str(next(self._ids))
        await properties.play_round(self._extended, self.property_ledger, text, self._rng)

    async def _counter(self) -> None:
        ledger = self._ledger
        ledger.adds_count += 1
        highest = max(ledger.numbers, default=0)
        ledger.on_number(await AsyncCounter(self.backend, "counter").add(), highest)

    async def _barrier(self) -> None:
        await self._meeting.wait()

    async def register(self) -> AsyncRegistration:
        if self._registration is None:
            self._registration = await self._workers.register(self.name, ttl_s=self.ttl_s)
        return self._registration

    async def _registry(self) -> None:
        """Waits until the mirror shows a new value of this worker."""
        registration, value = await self.register(), str(next(self._ids))
        await self._mirror.update()
        changes = self._mirror.changes()
        await registration.set_value(value)
        async for event in changes:
            if event.item.text == value:
                break
        await changes.aclose()

    async def _replica(self) -> None:
        ledger = self._ledger
        if self._rng.random() < 0.6:
            command = next(self._ids)
            ledger.places[command] = await self._copy.apply(command)
        acknowledged = dict(ledger.places)
        ledger.on_state(await self._copy.read(lambda one: list(one.applied)), acknowledged)

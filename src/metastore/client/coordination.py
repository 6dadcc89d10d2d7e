"""Calls with which programs coordinate their work: leases, watches, locks and elections.

Client inherits from Coordination, which extends key_calls.py.
"""

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta, tzinfo
from functools import partial
from typing import Any, TypeVar

from metastore.client import ops
from metastore.client.arguments import check_callback
from metastore.client.calls.key_calls import KeyCalls
from metastore.client.comparisons import Comparison
from metastore.client.connections.driver import Predicate
from metastore.client.coroutine_runner import run
from metastore.client.jobs.function import JobFunction
from metastore.client.jobs.once import ThreadedOnce
from metastore.client.jobs.periodic import Definition, PeriodicJob, ThreadedScheduler, start
from metastore.client.machines.replicated import GivenMachine, ReplicatedMachine
from metastore.client.recipes.barrier import Barrier
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.counter import Counter
from metastore.client.recipes.election import Election
from metastore.client.recipes.leader import Leader, Leadership, ThreadedCampaign
from metastore.client.recipes.lease import Lease
from metastore.client.recipes.lock import Lock, Semaphore
from metastore.client.recipes.mirror import Mirror
from metastore.client.recipes.registry import Registry
from metastore.client.recipes.steps import Steps
from metastore.client.recipes.work_queue import ATTEMPTS_MAX, RETRY_DELAY_S, Queue
from metastore.client.results import (
    BatchResult,
    RangeResult,
    TimeToLive,
    TxnResult,
    decode_only,
)
from metastore.client.watch import Event, EventKind, Feed, Watch, make_stream, open_watch
from metastore.transport.protocol.envelope import ReadLevel
from metastore.transport.protocol.schema import Operation

T = TypeVar("T")


class Coordination(KeyCalls):
    """Leases, watches, locks and elections. Names and keys are bytes, or text that the client
    encodes as UTF-8. All times are in seconds. Client lists the errors that every call can
    raise."""

    def lease(
        self,
        ttl_s: int,
        lease_id: int = 0,
        *,
        keep_alive: bool = True,
        on_lost: Callable[[], object] | None = None,
        timeout_s: float | None = None,
    ) -> Lease:
        """Creates a lease in the cluster. The client renews the lease until it is revoked, which
        `close` also does.

        ttl_s: the time to live in whole seconds, at least 1. The cluster can grant more.
        lease_id: the id of the new lease. 0 means that the cluster chooses the id.
        keep_alive: if False, the client does not renew the lease, which then expires after its time
            to live.
        on_lost: called once, by another thread, if the lease ends without `revoke`.

        Raises RequestRefused if a lease with this id already exists.
        """
        check_callback("on_lost", on_lost)
        return run(
            Lease._grant(self._lock_steps(), ttl_s, lease_id, keep_alive, on_lost, timeout_s)
        )

    def time_to_live(
        self, lease: ops.LeaseLike, *, keys: bool = False, timeout_s: float | None = None
    ) -> TimeToLive:
        """Returns the remaining and the granted time to live of a lease in seconds, as stored in
        the cluster. With `keys`, also returns the keys that are attached to the lease."""
        operation = ops.lease_time_to_live(lease, keys=keys)
        return decode_only(self._do([operation], timeout_s), TimeToLive)

    def watch(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        filters: EventKind | Sequence[EventKind] = (),
        progress: bool = False,
        timeout_s: float | None = None,
    ) -> Watch:
        """Returns a watch of the key, of [key, range_end), or with `prefix` of all keys that start
        with `key`.

        start_revision: the first revision that the watch delivers. With 0, the watch starts after
            the current revision of its node. If this client has already received a newer revision,
            the watch starts after that one.
        prev_kv: events contain the previous key and value.
        filters: the kinds of events to leave out, "put" or "delete".
        progress: `revisions` of the watch also yields progress notifications.

        Returns when a node has accepted the watch. Raises Unavailable if no node accepts the watch
        within `timeout_s` seconds.
        """
        stream = make_stream(
            key,
            range_end,
            prefix=prefix,
            start_revision=start_revision,
            prev_kv=prev_kv,
            filters=filters,
            progress=progress,
            namespace=self._namespace,
        )
        return open_watch(self._driver, stream, self._limit(timeout_s), self._namespace)

    def _lock_steps(self) -> Steps:
        """Returns the steps of locks and elections; see recipes/steps.py."""
        return BlockingSteps(self)

    def lock(
        self,
        name: str | bytes,
        *,
        ttl_s: int = TTL_S,
        lease: Lease | None = None,
        blocking: bool = True,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Returns a lock, which is not acquired yet. Lock describes what it cannot guarantee.

        ttl_s: if this process fails, another client gets the lock after this number of seconds.
        lease: a lease of the program to use in place of `ttl_s`. By default, all locks, jobs and
            registrations of this client with the same `ttl_s` share one lease.
        blocking: if False, nothing waits for another holder. If the lock is taken, `acquire`
            returns False, and `with` raises TimedOut without running its block.
        timeout_s: the seconds that `acquire` and a `with` block wait for the lock. None means no
            limit. After this time, a `with` block raises TimedOut.
        on_lost: called once, by another thread, if the lock is lost while it is held.
        """
        check_callback("on_lost", on_lost)
        return Lock(
            self,
            name,
            ttl_s=ttl_s,
            lease=lease,
            blocking=blocking,
            timeout_s=timeout_s,
            on_lost=on_lost,
        )

    def election(
        self,
        name: str | bytes,
        *,
        value: str | bytes = b"",
        ttl_s: int = TTL_S,
        lease: Lease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Election:
        """Returns an election, in which the program can be a candidate or only read who leads.
        Every client can read the `value` of the leader. The other arguments are those of `lock`."""
        check_callback("on_lost", on_lost)
        return Election(
            self,
            name,
            value=value,
            ttl_s=ttl_s,
            lease=lease,
            timeout_s=timeout_s,
            on_lost=on_lost,
        )

    def semaphore(
        self,
        name: str | bytes,
        limit: int,
        *,
        ttl_s: int = TTL_S,
        lease: Lease | None = None,
        blocking: bool = True,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Semaphore:
        """Returns a lock that up to `limit` clients hold at the same time. The options are those of
        `lock`."""
        check_callback("on_lost", on_lost)
        return Semaphore(
            self,
            name,
            limit,
            ttl_s=ttl_s,
            lease=lease,
            blocking=blocking,
            timeout_s=timeout_s,
            on_lost=on_lost,
        )

    def lead(
        self,
        name: str | bytes,
        work: Callable[[Leadership], T],
        *,
        value: str | bytes = b"",
        ttl_s: int = TTL_S,
        timeout_s: float | None = None,
    ) -> T:
        """Waits until this process leads, calls `work`, and returns its result. Of all processes
        that call `lead` with this name, only one runs its function at a time.

        `work` gets a Leadership, and must return soon after `leadership.lost` is set. `lead` then
        waits until this process leads again, and calls `work` again. The leadership ends when
        `work` returns or raises an exception. If another process leads for `timeout_s` seconds,
        `lead` raises TimedOut; None means no limit. The other arguments are those of `election`.

        `close` sets `lost`, too. `lead` then raises ClientClosed when `work` has returned.
        """
        options: dict[str, Any] = {"value": value, "ttl_s": ttl_s, "timeout_s": timeout_s}
        result: T = run(ThreadedCampaign(self, name, work, **options).lead())
        return result

    def lead_in_background(
        self,
        name: str | bytes,
        work: Callable[[Leadership], object],
        *,
        value: str | bytes = b"",
        ttl_s: int = TTL_S,
    ) -> Leader:
        """Runs `lead` in a new thread, and returns at once. The result has the method `stop`. If
        `work` raises an exception, the client logs it, and takes part in the election again."""
        return Leader(ThreadedCampaign(self, name, work, value=value, ttl_s=ttl_s))

    def every(
        self,
        schedule: float | timedelta | str,
        function: JobFunction,
        *,
        name: str | None = None,
        timezone: str | tzinfo = "UTC",
        at_most_once: bool = False,
        ttl_s: int = TTL_S,
    ) -> PeriodicJob:
        """Runs `function` at each tick of a schedule, in one of all processes that make this call.
        Returns at once, also without a cluster. The result has the method `stop`.

        schedule: a period in seconds or as a timedelta, whose multiples since 1970 are the ticks.
            Or a cron expression such as "30 9 * * MON-FRI". Ticks that were missed in an outage or
            during a long run cause one run.
        function: a plain function or a coroutine function, without a parameter or with one for the
            Tick. It runs in a thread of the job. An exception is logged and stored, and ends the
            tick.
        name: identifies the job in the cluster. Default: the name of the function.
        timezone: the zone of a cron expression and of `tick.time`, such as "Europe/Berlin".
        at_most_once: a run that was interrupted, for example by a crash, is not repeated.
        ttl_s: if this process fails, another one takes over after at most this number of seconds.

        Raises InvalidRequest if an argument is wrong, or if this client has another job with this
        name. All other errors go to the logger `metastore.jobs`.
        """
        definition = Definition(schedule, function, name, timezone, at_most_once, ttl_s)
        return start(PeriodicJob(ThreadedScheduler(self, definition)))

    def once(
        self,
        name: str,
        function: JobFunction,
        *,
        timeout_s: float | None = None,
        ttl_s: int = TTL_S,
    ) -> bool:
        """Returns when `function` has succeeded in any process, now or at any earlier time. One
        process calls its function, and the others wait. Returns True in the one that has done it.

        If the function raises an exception, so does this call, and the next process tries. So does
        the next process if this one fails. `every` describes `function` and `ttl_s`.

        timeout_s: the seconds to wait for other processes and for the cluster, after which the call
            raises TimedOut. None means no limit. The function itself has no limit.
        """
        return run(ThreadedOnce(self, name, function, ttl_s, timeout_s).ensure())

    def counter(self, key: str | bytes) -> Counter:
        """Returns a counter, which several clients can change at the same time."""
        return Counter(self, key)

    def queue(
        self,
        name: str | bytes,
        *,
        ttl_s: int = TTL_S,
        max_attempts: int | None = ATTEMPTS_MAX,
        retry_delay_s: int = RETRY_DELAY_S,
    ) -> Queue:
        """Returns a queue of jobs. The options apply to the jobs that this object takes.

        ttl_s: the seconds after which the job of a failed process returns to the queue.
        max_attempts: a job that has failed so often becomes a dead job. None means no limit.
        retry_delay_s: the seconds between the first failure and the next attempt, 0 or at least 2.
            The delay doubles with each failure, up to an hour.
        """
        return Queue(
            self, name, ttl_s=ttl_s, max_attempts=max_attempts, retry_delay_s=retry_delay_s
        )

    def registry(self, name: str | bytes) -> Registry:
        """Returns a registry, in which workers announce themselves."""
        return Registry(self, name)

    def barrier(self, name: str | bytes, parties: int, *, ttl_s: int = TTL_S) -> Barrier:
        """Returns a barrier, at which clients wait until `parties` of them have arrived."""
        return Barrier(self, name, parties, ttl_s)

    def state_machine(
        self, name: str | bytes, machine: GivenMachine
    ) -> ReplicatedMachine[GivenMachine]:
        """Returns the replicated state machine `name`. `machine` is its copy in this process, and
        must be new; StateMachine describes its methods."""
        return ReplicatedMachine(self, name, machine)

    def mirror(self, prefix: str | bytes) -> Mirror:
        """Returns a dict of the keys below `prefix`, without it, which follows the cluster."""
        return Mirror(self, prefix)


class BlockingSteps:
    """The steps of the recipes and of `admin` for the threaded client. Each step blocks the thread
    and never suspends the coroutine (see recipes/coroutine_runner.py)."""

    def __init__(self, client: Coordination) -> None:
        self._client = client._origin or client
        self.namespace = client._namespace
        self.keeper = client._keeper
        self.discovery = client._discovery

    async def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation],
        failure: Sequence[Operation] = (),
    ) -> TxnResult:
        return self._client.txn(compares, success, failure)

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        return self._client.range(key, range_end, **options)

    def now(self) -> float:
        return self._client._driver.now()

    async def sleep(self, seconds: float) -> None:
        driver = self._client._driver
        driver.wait(lambda: False, driver.now() + seconds)

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        return Feed(self._client.watch(key, range_end, start_revision=start_revision))

    async def receive(self) -> None:
        self._client._driver.pump()

    async def perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None = None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        return self._client._do(operations, timeout_s, level)

    async def greet_nodes(self, is_done: Predicate, limit_s: float) -> bool:
        return self._client._driver.wait(is_done, self.now() + limit_s, asks=True)

    async def ask_statuses(
        self, addresses: Sequence[str], limit_s: float
    ) -> dict[str, dict[str, Any]]:
        client = self._client
        return client._environment.ask_statuses(addresses, limit_s, client._security)

    def caller(self) -> object:
        return threading.current_thread()

    def callback(self, function: Callable[[], object]) -> Callable[[], None]:
        return partial(_call_in_thread, function, self.keeper.environment.has_threads)

    def watch(self, key: bytes, range_end: bytes, start_revision: int) -> "BlockingWatch":
        return BlockingWatch(self._client.watch(key, range_end, start_revision=start_revision))


class BlockingWatch:
    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    async def get(self, timeout_s: float | None = None) -> Event | None:
        return self._watch.get(timeout_s)

    async def __aenter__(self) -> "BlockingWatch":
        return self

    async def __aexit__(self, *_: object) -> None:
        self._watch.close()


def _call_in_thread(function: Callable[[], object], has_threads: bool) -> None:
    """A function of the program can take long, and must not delay the renewal of leases."""
    if has_threads:
        with suppress(RuntimeError):  # at the end of the program, no thread can start
            threading.Thread(target=function, name="metastore-lost", daemon=True).start()
            return
    function()

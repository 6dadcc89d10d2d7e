"""The asyncio client: one object for any number of coroutines of one event loop.

Programs start with this module. All coroutines share the connections and the session. If a
coroutine is cancelled, its request is not sent any more. If the request was sent before, the client
ignores the reply, and the cluster may have applied the request.
"""

import asyncio
import os
import secrets
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import zmq

from metastore.client import ops
from metastore.client.aio.bridge import Bridge
from metastore.client.aio.election import Election
from metastore.client.aio.key_calls import KeyCalls
from metastore.client.aio.leader import Work, lead
from metastore.client.aio.lease import Granting, Lease
from metastore.client.aio.lock import Lock, Semaphore
from metastore.client.aio.member_calls import MemberCalls
from metastore.client.aio.watch import Watch
from metastore.client.arguments import check_default_timeout, check_timeout
from metastore.client.client import TIMEOUT_S, make_call
from metastore.client.comparisons import Comparison
from metastore.client.connections.discovery import Discovery
from metastore.client.connections.driver import Driver
from metastore.client.connections.pending_request import PendingRequest, to_level
from metastore.client.connections.system_environment import SystemEnvironment
from metastore.client.errors import Unavailable
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.barrier import BARRIER_TTL_S, AsyncBarrier
from metastore.client.recipes.counter import AsyncCounter
from metastore.client.recipes.election import ELECTION_TTL_S
from metastore.client.recipes.lease import LeaseState
from metastore.client.recipes.lock import LOCK_TTL_S
from metastore.client.recipes.mirror import AsyncMirror
from metastore.client.recipes.registry import AsyncRegistry
from metastore.client.recipes.steps import Steps, grant_limit
from metastore.client.recipes.work_queue import JOB_TTL_S, AsyncQueue
from metastore.client.replicas.replica import AsyncReplica, GivenMachine
from metastore.client.results import (
    BatchResult,
    Done,
    LeaseGrant,
    LeaseList,
    RangeResult,
    TimeToLive,
    TxnResult,
    decode_call,
    decode_only,
)
from metastore.client.target import find_target
from metastore.client.watches.watch import Feed, make_stream
from metastore.transport import clock
from metastore.transport.protocol.envelope import MemberAddresses, ReadLevel
from metastore.transport.protocol.schema import Operation

LEASE_ID_MAX = (1 << 63) - 1
T = TypeVar("T")
RELEASE_S = 1.0  # seconds that `close` waits for cancelled releases


class Client(ProcessBound, KeyCalls, MemberCalls):
    """The client of one cluster. The arguments are those of the threaded client.

    The client belongs to the first event loop that uses it. Another loop can use the client after
    the first one was closed. The client sends nothing before the first call.

    Raises InvalidRequest if an address or a key is malformed. Raises ClientMisused if another event
    loop uses the client.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout_s: float = TIMEOUT_S,
        is_pinned: bool = False,
        use_sessions: bool = True,
        key_file: str | os.PathLike[str] | None = None,
        server_keys: str | Sequence[str] = (),
        context: "zmq.Context[zmq.Socket[bytes]] | None" = None,
    ) -> None:
        check_default_timeout(timeout_s)
        self._timeout_s = timeout_s
        self._use_sessions = use_sessions
        self._environment = SystemEnvironment(context)
        target = find_target(endpoints, key_file, server_keys)
        self._security = target.security
        self._discovery = Discovery(target.endpoints, is_pinned)
        self._bridge = Bridge(Driver(self._environment, self._discovery, self._security))
        self._kept_leases: set[Lease] = set()  # leases that are kept alive
        self._unfinished: set[asyncio.Task[PendingRequest]] = set()  # see _perform_fully

    async def known_nodes(self, *, timeout_s: float | None = None) -> tuple[MemberAddresses, ...]:
        """Returns the addresses of the members; see the threaded client. Needs no leader, and the
        result may be outdated. Raises Unavailable if no node answers."""
        discovery = self._discovery
        limit_s = self._limit(timeout_s)
        if not await self._bridge.wait(lambda: bool(discovery.members), limit_s, asks=True):
            raise Unavailable(f"no node answered; {discovery.reason}")
        return tuple(discovery.members[node_id] for node_id in sorted(discovery.members))

    @property
    def cluster_id(self) -> int:
        """The id of the cluster, or 0 if no node has been reached yet."""
        return self._discovery.cluster_id

    async def status(self, *, timeout_s: float | None = None) -> dict[int, dict[str, Any]]:
        """Returns the reply of each member's status socket, by node id. For a node that does not
        answer, the value is {"error": {"code", "message"}}."""
        nodes = await self.known_nodes(timeout_s=timeout_s)
        addresses = [node.status for node in nodes]
        answers = await asyncio.to_thread(
            self._environment.ask_statuses, addresses, self._limit(timeout_s), self._security
        )
        return {node.node_id: answers[node.status] for node in nodes}

    def lease(
        self,
        ttl_s: int,
        lease_id: int = 0,
        *,
        keep_alive: bool = True,
        on_lost: Callable[[], object] | None = None,
        timeout_s: float | None = None,
    ) -> Granting:
        """Creates a lease: `await` the result, or use it with `async with`.

        ttl_s: the time to live in seconds.
        lease_id: the id of the lease. 0 means any id.
        keep_alive: renews the lease in a task, until it is revoked or the client is closed.
        on_lost: called once, by the event loop, if the lease ends without `revoke`. Can be a
            coroutine function.

        Raises InvalidRequest if an argument is wrong.
        """
        ops.lease_grant(ttl_s, lease_id)  # raises here instead of at the `await`

        async def grant() -> Lease:
            lease = await self._grant(ttl_s, lease_id, keep_alive, timeout_s)
            if on_lost is not None:
                lease.call_when_lost(lease, on_lost)
            return lease

        return Granting(grant)

    async def leases(
        self, *, level: str = "linearizable", timeout_s: float | None = None
    ) -> tuple[int, ...]:
        """Returns the ids of all leases."""
        results = await self._do([ops.leases()], timeout_s, to_level(level))
        return decode_only(results, LeaseList).leases

    async def revoke(self, lease: ops.LeaseLike, *, timeout_s: float | None = None) -> int:
        """Ends a lease at once, for example one from `leases`, and deletes its keys. Returns the
        revision of the store. Raises RequestRefused if the lease does not exist."""
        return decode_only(await self._do([ops.lease_revoke(lease)], timeout_s), Done).revision

    async def time_to_live(
        self, lease: ops.LeaseLike, *, keys: bool = False, timeout_s: float | None = None
    ) -> TimeToLive:
        """Returns the remaining time of the lease according to the cluster. With `keys`, also
        returns the keys that are attached to the lease."""
        operation = ops.lease_time_to_live(lease, keys=keys)
        return decode_only(await self._do([operation], timeout_s), TimeToLive)

    def watch(
        self,
        key: str | bytes,
        range_end: str | bytes = b"",
        *,
        prefix: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        filters: str | Sequence[str] = (),
        progress: bool = False,
        timeout_s: float | None = None,
    ) -> Watch:
        """Returns a watch; see the threaded client.

        The watch delivers the changes of all calls that the program makes after this one. These
        calls are sent when a node has accepted the watch. If no event loop is running, the watch
        begins at its first use.
        """
        stream = make_stream(
            key,
            range_end,
            prefix=prefix,
            start_revision=start_revision,
            prev_kv=prev_kv,
            filters=filters,
            progress=progress,
        )
        return Watch(self._bridge, stream, self._limit(timeout_s))

    def lock_steps(self) -> Steps:
        """Returns the steps of locks and elections; see recipes/steps.py."""
        return AsyncSteps(self)

    def lock(
        self,
        name: str | bytes,
        *,
        ttl_s: int = LOCK_TTL_S,
        lease: Lease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Returns a lock with this name, which is not acquired yet. Read
        metastore/client/recipes/lock.py for the limits of locks."""
        return Lock(self, name, ttl_s=ttl_s, lease=lease, timeout_s=timeout_s, on_lost=on_lost)

    def election(
        self,
        name: str | bytes,
        *,
        value: str | bytes = b"",
        ttl_s: int = ELECTION_TTL_S,
        lease: Lease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Election:
        """Returns an election with this name. The object can be a candidate, or only read who
        leads."""
        return Election(
            self,
            name,
            value=value,
            ttl_s=ttl_s,
            lease=lease,
            timeout_s=timeout_s,
            on_lost=on_lost,
        )

    def semaphore(self, name: str | bytes, limit: int, **options: Any) -> Semaphore:
        """Returns a lock that up to `limit` clients hold at the same time."""
        return Semaphore(self, name, limit, **options)

    async def lead(
        self,
        name: str | bytes,
        work: Work[T],
        *,
        value: str | bytes = b"",
        ttl_s: int = ELECTION_TTL_S,
        timeout_s: float | None = None,
    ) -> T:
        """Waits until this process leads, awaits `work(election)`, and returns its result. Of all
        processes that call `lead` with this name, only one runs its coroutine at a time. If the
        leadership is lost, the coroutine is cancelled, and started again when this process leads
        again."""
        return await lead(self, name, work, value=value, ttl_s=ttl_s, timeout_s=timeout_s)

    def counter(self, key: str | bytes) -> AsyncCounter:
        """Returns a counter, which several clients can change at the same time."""
        return AsyncCounter(self, key)

    def queue(self, name: str | bytes, *, ttl_s: int = JOB_TTL_S) -> AsyncQueue:
        """Returns a queue of jobs. `ttl_s` is the time in seconds after which the job of a failed
        worker returns to the queue."""
        return AsyncQueue(self, name, ttl_s)

    def registry(self, name: str | bytes) -> AsyncRegistry:
        """Returns a registry, in which workers announce themselves."""
        return AsyncRegistry(self, name)

    def barrier(
        self, name: str | bytes, parties: int, *, ttl_s: int = BARRIER_TTL_S
    ) -> AsyncBarrier:
        """Returns a barrier, at which clients wait until `parties` of them have arrived."""
        return AsyncBarrier(self, name, parties, ttl_s)

    def replica(self, name: str | bytes, machine: GivenMachine) -> AsyncReplica[GivenMachine]:
        """Returns a replica of the state machine `name`. `machine` is its copy in this process, and
        must be new; StateMachine describes its methods."""
        return AsyncReplica(self, name, machine)

    def mirror(self, prefix: str | bytes) -> AsyncMirror:
        """Returns a dict of all keys that start with `prefix`, which follows the cluster. Use it in
        an `async with` block."""
        return AsyncMirror(self, prefix)

    async def close(self) -> None:
        """Ends running calls with an error. The client cannot be used afterwards.

        Waits up to a second for locks and leases whose release was cancelled."""
        if self._unfinished:
            await asyncio.wait(self._unfinished, timeout=RELEASE_S)
        for lease in list(self._kept_leases):
            lease.stop_keep_alive()
        await self._bridge.close()

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _do(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> list[BatchResult]:
        return decode_call(await self._perform(operations, timeout_s, level))

    async def _perform(
        self,
        operations: Sequence[Operation],
        timeout_s: float | None,
        level: ReadLevel = ReadLevel.LINEARIZABLE,
    ) -> PendingRequest:
        return await self._bridge.perform(self._make_call(operations, timeout_s, level))

    async def _perform_fully(
        self, operations: Sequence[Operation], timeout_s: float | None
    ) -> PendingRequest:
        """Performs the operations even if the caller is cancelled."""
        task = asyncio.ensure_future(self._perform(operations, timeout_s))
        self._unfinished.add(task)
        task.add_done_callback(self._on_finished)
        return await asyncio.shield(task)

    def _on_finished(self, task: "asyncio.Task[PendingRequest]") -> None:
        self._unfinished.discard(task)
        if not task.cancelled():
            task.exception()  # marks the error as retrieved, otherwise asyncio would log it

    async def _grant(
        self, ttl_s: int, lease_id: int, keep_alive: bool, timeout_s: float | None
    ) -> Lease:
        # Measure the time before sending, because the first of several attempts may have succeeded.
        requested_at = clock.now()
        # Choose the id here. The client can then revoke the lease even if the reply was lost.
        chosen_id = lease_id or 1 + secrets.randbelow(LEASE_ID_MAX)
        try:
            results = await self._do([ops.lease_grant(ttl_s, chosen_id)], timeout_s)
        except asyncio.CancelledError:
            if not lease_id:
                revoke = [ops.lease_revoke(chosen_id)]
                self._bridge.send(self._make_call(revoke, None, ReadLevel.LINEARIZABLE))
            raise
        granted = decode_only(results, LeaseGrant)
        lease = Lease(
            self._perform,
            self._perform_fully,
            granted.lease,
            granted.ttl_s,
            requested_at,
            self._kept_leases,
        )
        if keep_alive:
            lease.keep_alive()
        return lease

    def _make_call(
        self, operations: Sequence[Operation], timeout_s: float | None, level: ReadLevel
    ) -> PendingRequest:
        deadline = clock.now() + self._limit(timeout_s)
        return make_call(operations, deadline, level, use_sessions=self._use_sessions)

    def _limit(self, timeout_s: float | None) -> float:
        if timeout_s is None:
            return self._timeout_s
        check_timeout(timeout_s)
        return timeout_s


class AsyncSteps:
    """The steps of locks and elections. Each step suspends the coroutine while it waits."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def txn(
        self,
        compares: Comparison | Sequence[Comparison],
        success: Sequence[Operation],
        failure: Sequence[Operation] = (),
    ) -> TxnResult:
        return await self._client.txn(compares, success, failure)

    async def range(self, key: bytes, range_end: bytes, **options: Any) -> RangeResult:
        return await self._client.range(key, range_end, **options)

    def now(self) -> float:
        return clock.now()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def feed(self, key: bytes, range_end: bytes, start_revision: int) -> Feed:
        return Feed(await self.watch(key, range_end, start_revision).__aenter__())

    async def receive(self) -> None:
        await asyncio.sleep(0)  # the thread of the client receives them

    async def lease(self, ttl_s: int, timeout_s: float | None) -> LeaseState:
        limit_s = grant_limit(self._client._timeout_s, timeout_s)
        return await self._client.lease(ttl_s, timeout_s=limit_s)

    async def revoke(self, lease: LeaseState, deletion: Operation) -> bool:
        return isinstance(lease, Lease) and await lease.revoke_with(deletion)

    def watch(self, key: bytes, range_end: bytes, start_revision: int) -> Watch:
        return self._client.watch(key, range_end, start_revision=start_revision)

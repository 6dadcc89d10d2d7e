"""Rate limits, which space out the calls of all processes (docs/internals/queues.md#rate-limits).

    _rate_limits/permits/<name>                 a counter of Hit, whose window is one interval
    _rate_limits/permits~                       the start of Hit's index of these counters
    _rate_limits/waiters/<name>/<participant>   a queue, as for a lock (lock_queue.py)

The hit that opens a window is a permit, so the counter alone enforces the rate. The queue makes
waiting fair and cheap, because only its first waiter sends hits.

The request that joins the queue also reads the counter. If the caller is first and a permit is due
at the same revision, nobody else can take that permit, so one more request sends the hit and leaves
the queue.
"""

from datetime import timedelta
from functools import partial

from metastore.activity.locks import PREFIX_OF_KIND, RATE_LIMITS
from metastore.client import ops
from metastore.client.arguments import (
    check_number,
    check_positive,
    to_name,
    to_seconds,
    to_timeout,
    to_wait_limit,
)
from metastore.client.leases.cancellation import check_wait
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.holder import KeyOwner
from metastore.client.recipes.wait import Wait
from metastore.client.recipes.waiter import LATE_ERRORS, Participant, Waiter, naming_permission
from metastore.client.requests.admission import exempt
from metastore.client.results import HitResult, decode_only, raise_if_refused
from metastore.client.watch import Event
from metastore.transport.protocol.rules import HIT_NAME_BYTES_MAX

ROLE = "ratelimit"
WAITERS = PREFIX_OF_KIND[ROLE]
PERMITS = RATE_LIMITS + b"permits"
# The slash after PERMITS is part of a counter's name, because Hit refuses a leading "~".
NAME_BYTES_MAX = HIT_NAME_BYTES_MAX - 1


class _PermitRequest(KeyOwner):
    """One call of `acquire`.

    It gets its permit as the first waiter, and then leaves the queue without holding its key.
    A folder's node evicts only waiters, so a frozen holder could block the others for an hour.
    """

    def __init__(self, client: HasBackend, name: bytes, interval_s: float, ttl_s: int) -> None:
        super().__init__(client._make_backend())
        namespace = self._backend.namespace
        self._participant = Participant(self._backend, ROLE, WAITERS, name, ttl_s=ttl_s)
        self._participant.needed_prefix = namespace.whole_key(RATE_LIMITS)
        prefix = namespace.whole_key(PERMITS)
        self._counter_key = prefix + b"/" + name
        # The consumers that empty a full store may need permits.
        self._hit = exempt(ops.hit(prefix, b"/" + name, window_s=interval_s))
        self._reading = ops.hit(prefix, b"/" + name, window_s=interval_s, amount=0)
        # A permit that was due is missed if the leader's clock goes back, or an evicted waiter
        # sends a late hit. The caller has then left the queue, and joins it again.
        self._has_missed_permit = False

    async def acquire(self, timeout_s: float | None) -> bool:
        """Returns whether the caller has got a permit."""
        deadline = self._backend.deadline(timeout_s)
        queue_up = partial(self._queue_up, deadline)

        async def attempt() -> bool:
            while not await self._use_key(self._participant.lease(), queue_up):
                if not self._has_missed_permit or self._backend.now() >= deadline:
                    return False
            return True

        return await Wait(self._participant, deadline).run(attempt)

    async def _queue_up(self, deadline: float, leased: LeasedKey) -> bool:
        """Joins the queue, asks for a permit at its front, and leaves."""
        waiter, self._has_missed_permit = Waiter(self._participant, leased), False
        if await waiter.is_turned_away(deadline):
            return False
        with waiter:
            view = await waiter.join(b"", deadline, also=[self._reading])
            counter = decode_only(waiter.other_results, HitResult)
            # `join` reads a long queue again, and an earlier waiter may take the permit meanwhile.
            is_due = counter.count == 0 and counter.revision == view.revision
            if is_due and waiter.is_holder_in(view):
                is_granted = await self._ask_and_leave(leased)
                self._has_missed_permit = not is_granted
            elif await waiter.wait(view, deadline):
                # This begins with a hit, because only a hit stores that the clock has gone back.
                is_granted = await self._wait_for_permit(waiter, deadline)
                await waiter.leave()
            else:
                is_granted = await self._ask_late(waiter)
            check_wait()
        return is_granted

    async def _ask_and_leave(self, leased: LeasedKey) -> bool:
        with naming_permission("write", self._participant.needed_prefix):
            hit, left = await self._backend.perform([self._hit, ops.delete(leased.key)])
            raise_if_refused(left)
            leased.forget()
            return _is_permit(decode_only([hit], HitResult))

    async def _wait_for_permit(self, waiter: Waiter, deadline: float) -> bool:
        keys = (self._counter_key, b"")
        while not _is_permit(hit := await self._ask()):
            due_at = self._backend.now() + hit.reset_in_s
            # Unlike a sleep, a watch also ends when the client closes or the lease is lost.
            is_reset = await waiter.watch(keys, hit.revision, _is_deletion, min(due_at, deadline))
            if due_at > deadline and not is_reset:
                return False
        return True

    async def _ask_late(self, waiter: Waiter) -> bool:
        """Leaves the queue after the deadline. A waiter that has just become the first still asks
        once, so that callers with short timeouts cannot keep each other from a due permit."""
        if await waiter.leave_unless_first():
            return False
        try:
            hit = await self._ask()
        except LATE_ERRORS:
            waiter.give_up()
            return False
        await waiter.leave()
        return _is_permit(hit)

    async def _ask(self) -> HitResult:
        with naming_permission("write", self._participant.needed_prefix):
            return decode_only(await self._backend.perform([self._hit]), HitResult)


def _is_permit(hit: HitResult) -> bool:
    return hit.count == 1


def _is_deletion(event: Event) -> bool:
    return event.kind == "delete"


class BaseRateLimit(ProcessBound):
    """The common base of the threaded and asyncio rate limits."""

    _ttl_s = TTL_S

    def __init__(
        self, client: HasBackend, name: str | bytes, limit: float, per_s: float | timedelta
    ) -> None:
        self._client = client
        self._name = to_name(name)
        check_number("the length of the name", len(self._name), maximum=NAME_BYTES_MAX, of="bytes")
        period_s = to_seconds(per_s)
        check_positive("limit", limit)
        check_positive("per_s", period_s)
        self._interval_s = period_s / limit
        check_positive("per_s / limit", self._interval_s)
        self._description = f"{name!r} limit={limit} per_s={period_s}"

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._description}>"

    async def _acquire(self, blocking: bool, timeout_s: float | timedelta | None) -> bool:
        request = _PermitRequest(self._client, self._name, self._interval_s, self._ttl_s)
        return await request.acquire(to_wait_limit(blocking, to_timeout(timeout_s)))


class RateLimit(BaseRateLimit):
    """A rate limit that all processes share, used as `with client.rate_limit(...): ...`.

    `with` waits for a permit, and the end of its block releases nothing. On the Raft leader's
    clock, permits are at least `per_s / limit` seconds apart. Waiters get them in the order of
    their arrival. Threads and forked processes can share a rate limit object.
    """

    def acquire(self, blocking: bool = True, timeout_s: float | timedelta | None = None) -> bool:
        """Waits for a permit. Returns True if it got one, and False if none was available in time.

        Args:
            blocking: If False, returns False unless a permit is due and no other caller is waiting.
            timeout_s: The maximum number of seconds to wait, or None to wait indefinitely. Cannot
                be combined with `blocking=False`.

        Raises:
            Unavailable: The cluster did not reply in time, or the client was closed meanwhile.
            OutcomeUnknown: A write got no reply in time, which may have wasted a permit.
            LeaseLost: The lease was lost during the wait. On a folder with one node, the caller
                joins the queue again instead.
            RequestRefused: About 250,000 other names of this namespace are in use.
            PermissionDenied: The token may not write `_rate_limits/`.
        """
        return run(self._acquire(blocking, timeout_s))

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_: object) -> None:
        """Does nothing, because a permit is never returned."""


class AsyncRateLimit(BaseRateLimit, AsyncOnly):
    """The asyncio version of RateLimit. A waiter that is cancelled leaves the queue."""

    async def acquire(
        self, blocking: bool = True, timeout_s: float | timedelta | None = None
    ) -> bool:
        """Waits for a permit. Returns True if it got one, and False if none was available in time.

        See `metastore.RateLimit.acquire` for details.
        """
        return await self._acquire(blocking, timeout_s)

    async def __aenter__(self) -> None:
        await self.acquire()

    async def __aexit__(self, *_: object) -> None:
        """Does nothing, because a permit is never returned."""

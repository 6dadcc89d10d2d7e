"""Barriers, which block clients until all of them have arrived.

Each client has a participant key in a queue (see lock_queue.py). The client that finds all
participants sets `_barriers/<name>/state` to "open", and `reset` sets it to "closed". Because the
two values alternate, any change to that key since a client arrived means that the barrier has been
open for it, however late the client checks.
"""

from contextlib import suppress
from datetime import timedelta
from functools import partial

from metastore.activity.locks import PREFIX_OF_KIND
from metastore.client import ops
from metastore.client.admission import exempt
from metastore.client.arguments import INT64_MAX, check_number, to_name, to_timeout, to_ttl
from metastore.client.cancellation import check_wait
from metastore.client.comparisons import mod_revision, value
from metastore.client.coroutine_runner import run
from metastore.client.errors import OperationalError
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.holder import Holder
from metastore.client.recipes.lock_queue import QueueView
from metastore.client.recipes.waiter import Participant, Waiter, naming_permission

OPEN, CLOSED = b"open", b"closed"
RESERVED = PREFIX_OF_KIND["barrier"]


class _Party(Holder):
    """One call of `wait`. It joins the queue without a gate, because all parties must be there."""

    _kind = "barrier participant"
    _protects_work = False

    def __init__(self, client: HasBackend, name: bytes, parties: int, ttl_s: int) -> None:
        super().__init__(client._make_backend())
        self._participant = Participant(
            self._backend, "barrier", RESERVED, name, ttl_s=ttl_s, holders_max=parties
        )
        self._state_key = self._participant.queue.prefix + b"state"
        self._parties = parties
        self.passed = 0  # the mod_revision of `_state_key` when this party passed; 0 until then

    async def wait(self, timeout_s: float | timedelta | None) -> bool:
        arrive = partial(self._arrive, self._backend.deadline(to_timeout(timeout_s)))
        try:
            async with self._backend.cancel_scope():
                return await self._take(self._participant.lease(), arrive)
        finally:
            leased, self._leased = self._leased, None
            if leased is not None:
                with suppress(OperationalError):
                    await self._end(leased, ops.delete(leased.key))

    async def _arrive(self, deadline: float, leased: LeasedKey) -> bool:
        waiter = Waiter(self._participant, leased)
        with waiter:
            view = await waiter.join(b"", deadline)
            has_passed = await self._wait_until_open(waiter, view, deadline)
            if not has_passed:
                await waiter.leave()
            check_wait()
        return has_passed

    async def _wait_until_open(self, waiter: Waiter, view: QueueView, deadline: float) -> bool:
        """The last party to join sees all others in its `view`, and opens the barrier."""
        leased = waiter.leased
        key = self._state_key
        while True:
            found = await self._backend.range(key, b"")
            changed = found.items[0].mod_revision if found.items else 0
            if changed > leased.revision or (changed and found.items[0].value == OPEN):
                self.passed = changed
                return True
            # Older keys belong to parties that have passed, and have not left yet.
            if sum(one.create_revision > changed for one in view.participants) >= self._parties:
                opening = exempt(ops.put(key, OPEN))
                await self._backend.txn(mod_revision(key) == changed, [opening])
            elif not await waiter.watch((key, b""), found.revision, lambda _: True, deadline):
                return False


class BaseBarrier(ProcessBound):
    """The common base of the threaded and asyncio barriers."""

    def __init__(
        self, client: HasBackend, name: str | bytes, parties: int, ttl_s: int | timedelta = TTL_S
    ) -> None:
        check_number("parties", parties, minimum=1)
        ttl_s = to_ttl(ttl_s)
        self._client = client
        self._name = to_name(name)
        self._parties = parties
        self._ttl_s = ttl_s
        self._passed = 0
        self._description = f"{name!r} parties={parties}"

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._description}>"

    async def _wait(self, timeout_s: float | timedelta | None) -> bool:
        if self._passed:
            await self._reset()
        party = _Party(self._client, self._name, self._parties, self._ttl_s)
        has_passed = await party.wait(timeout_s)
        if has_passed:
            self._passed = max(self._passed, party.passed)
        return has_passed

    async def _reset(self) -> None:
        backend = self._client._make_backend()
        prefix = backend.namespace.whole_key(RESERVED + self._name + b"/")
        key = prefix + b"state"
        # An object that has passed must not close a later round.
        revision_limit = self._passed + 1 if self._passed else INT64_MAX
        is_passed = [value(key) == OPEN, mod_revision(key) < revision_limit]
        with naming_permission("write", prefix):
            await backend.txn(is_passed, [exempt(ops.put(key, CLOSED))])


class Barrier(BaseBarrier):
    """Blocks clients until `parties` of them have arrived.

    For example, five workers can each call `client.barrier("start", 5).wait()` to start together.
    The barrier then stays open for latecomers until `reset` is called. For several rounds, each
    worker keeps its Barrier object and calls `wait` again.
    """

    def wait(self, timeout_s: float | timedelta | None = None) -> bool:
        """Waits until all parties have arrived.

        If this object has already passed the barrier, it waits for the next round.

        Args:
            timeout_s: How many seconds to wait, or None to wait indefinitely.

        Returns:
            False if the wait timed out. A client that times out at the last moment may still have
            been counted by the others.

        Raises:
            LeaseLost: This client could not reach the cluster for too long.
        """
        return run(self._wait(timeout_s))

    def reset(self) -> None:
        """Closes an open barrier, so that it can be used again.

        Clients that have already arrived still pass. If this object has passed the barrier, it
        closes only the round that it passed.
        """
        run(self._reset())


class AsyncBarrier(BaseBarrier):
    """The asyncio version of Barrier, whose methods are coroutines."""

    async def wait(self, timeout_s: float | timedelta | None = None) -> bool:
        """Waits until all parties have arrived.

        See `metastore.Barrier.wait` for details.
        """
        return await self._wait(timeout_s)

    async def reset(self) -> None:
        """Closes an open barrier, so that it can be used again.

        See `metastore.Barrier.reset` for details.
        """
        await self._reset()

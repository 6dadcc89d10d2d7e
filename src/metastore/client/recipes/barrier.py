"""Barriers, which block clients until enough of them have arrived.

Each caller has a participant key in a queue (see lock_queue.py), and passes once
`_barriers/<name>/state` holds that key's revision or a later one. A caller that finds enough others
waiting advances the state by whole groups of `parties`.

A caller that times out writes `_barriers/<name>/left`, and reads the state in the same transaction.
So it has either passed, or it keeps the others from counting it.
"""

from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import cast

from metastore.activity.locks import PREFIX_OF_KIND
from metastore.client import ops
from metastore.client.arguments import check_number, to_name, to_timeout, to_ttl
from metastore.client.comparisons import mod_revision
from metastore.client.errors import OperationalError
from metastore.client.leases.cancellation import check_wait
from metastore.client.leases.lease_state import LeasedKey
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import TTL_S
from metastore.client.recipes.holder import Holder
from metastore.client.recipes.lock_queue import QueueView
from metastore.client.recipes.waiter import LATE_ERRORS, Participant, Waiter
from metastore.client.requests.admission import exempt
from metastore.client.results import KeyValue, RangeResult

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
        self._left_key = self._participant.queue.prefix + b"left"
        self._parties = parties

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
            has_passed = await self._wait_for_group(waiter, view, deadline)
            has_passed = has_passed or await self._leave(waiter)
            check_wait()
        return has_passed

    async def _wait_for_group(self, waiter: Waiter, view: QueueView, deadline: float) -> bool:
        """The last party to join sees all others in its `view`, and lets them pass."""
        keys = self._state_key, b""
        while True:
            state = await self._backend.range(*keys)
            if waiter.leased.revision <= _last_passed(state):
                return True
            if self._whole_groups(view, state):
                view = await self._participant.queue.read()  # the view of `join` can be partial
                await self._let_pass(view, state)
            elif not await waiter.watch(keys, state.revision, lambda _: True, deadline):
                return False

    def _whole_groups(self, view: QueueView, state: RangeResult) -> list[KeyValue]:
        # Older keys belong to parties that have passed, and have not left yet.
        last_passed = _last_passed(state)
        waiting = [one for one in view.participants if one.create_revision > last_passed]
        return waiting[: len(waiting) - len(waiting) % self._parties]

    async def _let_pass(self, view: QueueView, state: RangeResult) -> None:
        if passing := self._whole_groups(view, state):
            is_current = [
                mod_revision(self._state_key) <= state.revision,
                mod_revision(self._left_key) <= view.revision,
            ]
            put = ops.put(self._state_key, str(passing[-1].create_revision))
            await self._backend.txn(is_current, [exempt(put)])

    async def _leave(self, waiter: Waiter) -> bool:
        """Returns whether this party has passed at the last moment."""
        leaving = [ops.delete(waiter.leased.key), exempt(ops.put(self._left_key, b""))]
        try:
            done = await self._backend.txn([], [*leaving, ops.get(self._state_key)])
        except LATE_ERRORS:
            waiter.give_up()
            return False
        has_passed = waiter.leased.revision <= _last_passed(cast(RangeResult, done.results[-1]))
        waiter.leased.forget()
        return has_passed


def _last_passed(state: RangeResult) -> int:
    """Returns the revision up to which the parties have passed."""
    if not state.items:
        return 0
    # No party can have passed before it arrived. This also holds for a key that was loaded from
    # another store, and for a stored "open" or "closed".
    value, written = state.items[0].value, state.items[0].mod_revision
    return min(int(value), written) if value.isdigit() else written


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
        self._description = f"{name!r} parties={parties}"

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._description}>"

    async def _wait(self, timeout_s: float | timedelta | None) -> bool:
        return await _Party(self._client, self._name, self._parties, self._ttl_s).wait(timeout_s)


class Barrier(BaseBarrier):
    """Blocks clients until `parties` of them have arrived.

    For example, five workers can each call `client.barrier("start", 5).wait()` to start together.
    The barrier lets exactly that many pass and closes again, so the same name serves any number of
    rounds.
    """

    def wait(self, timeout_s: float | timedelta | None = None) -> bool:
        """Waits until all parties have arrived.

        Args:
            timeout_s: How many seconds to wait, or None to wait indefinitely.

        Returns:
            False if the wait timed out. The caller then no longer counts as a party, unless it
            could not reach the cluster. The others keep waiting.

        Raises:
            LeaseLost: This client could not reach the cluster for too long.
        """
        return run(self._wait(timeout_s))


class AsyncBarrier(BaseBarrier):
    """The asyncio version of Barrier, whose methods are coroutines."""

    async def wait(self, timeout_s: float | timedelta | None = None) -> bool:
        """Waits until all parties have arrived.

        See `metastore.Barrier.wait` for details.
        """
        return await self._wait(timeout_s)

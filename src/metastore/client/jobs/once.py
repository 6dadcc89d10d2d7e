"""`once`: one process runs a function, and the others wait until it has succeeded."""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from metastore.client.arguments import to_name
from metastore.client.errors import LeaseLost, MetastoreError, TimedOut
from metastore.client.jobs.function import Function
from metastore.client.jobs.runner import LOG, ONCE, InLoop, InThread, Record, Run, Runner
from metastore.client.leases.lease_state import LeaseEntry
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import REQUEST_S_MIN
from metastore.client.recipes.leader import BaseLeadership


class Once(Runner):
    """One call of `once`."""

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        function: Callable[..., object],
        ttl_s: int,
        timeout_s: float | None,
    ) -> None:
        super().__init__(client, ONCE + to_name(name), Function(function), ttl_s, timeout_s)
        self._name = name
        self._deadline = math.inf if timeout_s is None else self._backend.now() + timeout_s
        self._has_warned = False
        self._success: Record | None = None  # after the function has returned

    async def ensure(self) -> bool:
        """Returns when the job is done: True if this call has done it."""
        while not await self._is_done():
            try:
                await self._win(self._deadline)
                if await self._work(self._begin_leading()):
                    return True
            finally:
                entry, self._entry = self._entry, None
                await self._resign(entry)
            if self._record.is_done:
                break
        return False

    async def _is_done(self) -> bool:
        async def load() -> None:
            left_s = max(REQUEST_S_MIN, self._deadline - self._backend.now())
            await self._load(min(left_s, self._keeper.timeout_s))

        await self._persist(load, self._check_deadline)
        return self._record.is_done

    async def _work(self, leadership: BaseLeadership[Any]) -> bool:
        """Returns whether this process has done the job. Raises the exception of the function."""
        entry = leadership._entry
        if await self._is_done():  # by the process for which this one has waited
            return False
        if self._success is not None:  # the process that has taken the job over has failed
            return await self._store_result(self._success, entry)
        if (run := await self._claim_or_none(entry)) is None:
            return False
        try:
            outcome, failure = await self._run(leadership, run)
        except BaseException:  # the task was cancelled
            await self._store_if_ended(entry)
            raise
        if failure is None:
            self._success = self._record
            return await self._store_result(self._success, entry)
        if outcome == "interrupted" and entry.is_lost:
            return False
        await self._store_if_ended(entry)
        raise failure

    async def _claim_or_none(self, entry: LeaseEntry) -> Run | None:
        before = self._record.current or self._record.last
        run = self._new_run(self._wall_ms(), before.attempt + 1 if before else 1)
        # A program can make any number of these records, so they must not fill the reserve.
        claim = partial(self._store, replace(self._record, current=run), entry, uses_reserve=False)
        with suppress(LeaseLost):
            if await self._persist(claim, self._check_deadline):
                return run
        return None

    async def _store_if_ended(self, entry: LeaseEntry) -> None:
        """Tries only once, because the caller waits for an exception."""
        if self._record.current is None:
            with suppress(MetastoreError):
                await self._store(self._record, entry, is_claim=False)

    def _busy_text(self) -> str:
        return f"{self._name!r} was not done within {self._timeout_s:g} s; another call runs it"

    def _check_may_retry(self, entry: LeaseEntry, error: Exception) -> None:
        if entry.is_lost and self._backend.now() >= self._deadline:
            error.add_note(f"the function of {self._name!r} has returned, but may be run again")
            raise error

    def _check_deadline(self, error: Exception) -> None:
        self._check_running()
        if self._backend.now() >= self._deadline:
            text = f"{self._name!r} was not done within {self._timeout_s:g} s: {error}"
            raise TimedOut(text) from error
        if not self._has_warned:
            self._has_warned = True
            LOG.warning("a job waits for the cluster name=%r: %s", self._name, error)


class ThreadedOnce(InThread, Once):
    pass


class AsyncOnce(InLoop, Once):
    pass

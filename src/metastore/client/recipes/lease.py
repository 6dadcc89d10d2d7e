"""Leases: the cluster deletes a lease's keys when the client stops renewing it.

leases/lease_state.py defines when a lease counts as lost, and leases/lease_task.py renews it.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Self

from metastore.client import ops
from metastore.client.arguments import to_timeout
from metastore.client.errors import (
    ClientClosed,
    LeaseLost,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from metastore.client.leases.lease_state import ENDED, LeasedKey, LeaseState
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import AsyncOnly, check_process
from metastore.client.recipes.backend import Backend
from metastore.client.recipes.holder import Holder
from metastore.client.results import KeepAlive, LeaseGrant, decode_only
from metastore.transport.protocol.results import Code


class BaseLease(Holder):
    """The common base of the threaded and asyncio leases."""

    def __init__(
        self, backend: Backend, state: LeaseState, on_lost: Callable[[], object] | None
    ) -> None:
        super().__init__(backend)
        self.id = state.id
        self.ttl_s = state.ttl_s  # the TTL that the cluster granted, in seconds
        self._state = state
        self._report = None if on_lost is None else backend.callback(on_lost)
        self._leased = self._own_leased = LeasedKey(self, state, backend.caller())
        self._leased.hold()
        state.leased_keys[self._leased] = None

    def __repr__(self) -> str:
        state = "alive" if self.is_alive else f"lost: {self._state.lost_reason}"
        return f"<{type(self).__name__} {self.id:x} ttl_s={self.ttl_s} {state}>"

    @classmethod
    async def _grant(
        cls,
        backend: Backend,
        ttl_s: int | timedelta,
        lease_id: int,
        keep_alive: bool,
        on_lost: Callable[[], object] | None,
        timeout_s: float | timedelta | None,
    ) -> Self:
        # Measured before sending, because the first of several attempts may have succeeded.
        sent_at = backend.now()
        results = await backend.perform([ops.lease_grant(ttl_s, lease_id)], to_timeout(timeout_s))
        granted = decode_only(results, LeaseGrant)
        state = LeaseState(granted.lease, granted.ttl_s, backend.renewer.now)
        state.confirm(granted.ttl_s, sent_at, granted.revision)
        lease = cls(backend, state, on_lost)
        state.is_renewed = keep_alive
        if keep_alive or on_lost is not None:
            lease._keep()
        return lease

    def _keep(self) -> None:
        if not self._own_leased.is_in_block:
            # Keep this object alive, because the application may hold on to only the lease ID.
            self._state.kept_object = self
        self._renewer.keep(self._state)

    @property
    def is_alive(self) -> bool:
        """True while the application can rely on the lease. False in a forked process."""
        return not self._state.lost_reason

    def check(self) -> None:
        """Checks that the application can still rely on the lease.

        Raises:
            LeaseLost: The lease has been lost. The error's `reason` says why.
        """
        if reason := self._state.lost_reason:
            raise LeaseLost(self.id, reason)

    def remaining(self) -> float:
        """Returns the seconds for which the application can rely on the lease without another
        keep-alive. Returns 0.0 if the lease is lost."""
        return max(0.0, self._state.ends_at - self._state.now()) if self.is_alive else 0.0

    def keep_alive(self) -> None:
        """Renews the lease in the background until it is revoked or lost."""
        self._state.is_renewed = self._state.is_due = True
        self._keep()
        self._state.wake()

    def stop_keep_alive(self) -> None:
        """Stops renewing the lease, which then expires."""
        self._state.is_renewed = False

    async def _keep_alive_once(self, timeout_s: float | timedelta | None) -> int:
        self.check()
        sent_at = self._state.now()
        results = await self._backend.perform(
            [ops.lease_keep_alive(self.id)], to_timeout(timeout_s)
        )
        renewed = decode_only(results, KeepAlive)
        if renewed.ttl_s <= 0:
            self._state.lose(ENDED)
        self._state.confirm(renewed.ttl_s, sent_at, renewed.revision)
        self.check()
        return renewed.ttl_s

    def _begin_block(self) -> None:
        """From now on, the renewer revokes the lease if the end of the block is interrupted."""
        self._own_leased.release_op = ops.lease_revoke(self.id)
        self._own_leased.is_in_block = True
        self._state.kept_object = None

    async def _revoke(self, timeout_s: float | timedelta | None) -> None:
        check_process(self._own_leased.process_id)
        timeout_s = to_timeout(timeout_s)
        self._leased = None
        revocation = ops.lease_revoke(self.id)
        try:
            self._state.lose("it was revoked")
            await self._end(self._own_leased, revocation, timeout_s)
        except RequestRefused as error:
            if error.code != Code.NOT_FOUND:
                raise
        except BaseException as error:
            # After a cancellation or Ctrl-C, revoke the lease in the background.
            if not isinstance(error, Exception):
                self._renewer.send_later(revocation)
            raise

    async def _end_block(self) -> None:
        if self._own(self._own_leased) is not None:
            # If the revocation fails, the lease expires by itself.
            with suppress(Unavailable, OutcomeUnknown, ClientClosed):
                await self._revoke(None)


class Lease(BaseLease):
    """A lease. Leaving a `with` block revokes it, which deletes its keys.

    A lease is thread-safe. Once lost, it stays lost.

    Attributes:
        id: The ID of the lease.
        ttl_s: The time to live that the cluster granted, in seconds.
    """

    def keep_alive_once(self, timeout_s: float | timedelta | None = None) -> int:
        """Renews the lease once, and returns the granted time to live in seconds.

        Args:
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            LeaseLost: The lease has expired or been revoked.
            Unavailable: No node replied in time.
        """
        return run(self._keep_alive_once(timeout_s))

    def revoke(self, timeout_s: float | timedelta | None = None) -> None:
        """Revokes the lease and deletes its keys. Succeeds even if it has already expired.

        The client treats the lease as lost from now on, even if this call raises Unavailable or
        OutcomeUnknown. In that case, the lease expires in the cluster later.

        Args:
            timeout_s: The timeout in seconds. Defaults to the client's timeout.

        Raises:
            ClientMisused: The process was forked after the lease was created.
        """
        run(self._revoke(timeout_s))

    def __enter__(self) -> Self:
        self._begin_block()
        return self

    def __exit__(self, *_: object) -> None:
        self._leased = None
        run(self._end_block())


class AsyncLease(BaseLease, AsyncOnly):
    """The asyncio version of Lease, whose methods are coroutines."""

    async def keep_alive_once(self, timeout_s: float | timedelta | None = None) -> int:
        """Renews the lease once, and returns the granted time to live in seconds.

        See `metastore.Lease.keep_alive_once` for details.
        """
        return await self._keep_alive_once(timeout_s)

    async def revoke(self, timeout_s: float | timedelta | None = None) -> None:
        """Revokes the lease and deletes its keys. Succeeds even if it has already expired.

        See `metastore.Lease.revoke` for details.
        """
        await self._revoke(timeout_s)

    async def __aenter__(self) -> Self:
        self._begin_block()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._leased = None
        await self._end_block()

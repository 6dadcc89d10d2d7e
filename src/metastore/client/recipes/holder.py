"""The base classes of objects that have a key under a lease, such as acquisitions and messages.

Python can raise KeyboardInterrupt at the start of any function, and asyncio can cancel any `await`.
An object therefore first gives up its LeasedKey with a plain assignment to `_leased`, and only then
tries to delete the key. If that attempt does not complete, the lease renewer deletes the key.

    _use_key   makes a LeasedKey for one call; leases/lease_state.py has the steps of such a key
    _take      also holds the key after the call, and pins its owner, so that neither is collected
    _detach    gives up a key that is held
    _end       deletes a key that was given up, or leaves that to the renewer
"""

import os
from collections.abc import Awaitable, Callable, Generator

from metastore.client import ops
from metastore.client.errors import ClientClosed, ClientMisused, LeaseLost, Unavailable
from metastore.client.leases.lease_state import LeasedKey, LeaseState, Validity
from metastore.client.process.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.backend import Backend
from metastore.client.results import BatchResult, raise_if_refused
from metastore.transport.protocol.operations import Operation


def deletion_of(leased: LeasedKey) -> Operation:
    return ops.txn(leased.ownership, [ops.delete(leased.key)])


class KeyOwner(ProcessBound):
    """An object with at most one LeasedKey at a time. Only a Holder keeps it after a call."""

    _leased: LeasedKey | None = None
    _kind = ""  # what logs and errors call this object, such as "registration"
    _protects_work = True  # True if an early release could make two processes do the same work

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._renewer = backend.renewer

    def _own(self, leased: LeasedKey | None) -> LeasedKey | None:
        """Returns the LeasedKey, unless this process has only inherited it through a fork."""
        return leased if leased is not None and leased.process_id == os.getpid() else None

    async def _use_key[T](self, lease: LeaseState, use: Callable[[LeasedKey], Awaitable[T]]) -> T:
        """Awaits `use` with a new LeasedKey. Gives the key up afterwards, unless `use` has held it
        and returned."""
        self._renewer.check_open()
        leased, is_kept = LeasedKey(self, lease, self._backend.caller()), False
        leased.protects_work = self._protects_work
        try:
            with self._renewer.lock:
                if self._own(self._leased) is not None:
                    raise ClientMisused(
                        f"this {self._kind} is already held or requested; use a separate object "
                        "for each thread or task"
                    )
                self._leased = leased
            result = await use(leased)
            is_kept = leased.is_held
        except ClientClosed, LeaseLost:
            if self._renewer.is_closing:  # the client was closed during this call
                raise Unavailable("the client was closed") from None
            raise
        finally:
            if not is_kept:
                if self._leased is leased:
                    self._leased = None
                leased.release_later()
                self._renewer.unpin(leased)
        return result

    async def _end(
        self, leased: LeasedKey, release_op: Operation, timeout_s: float | None = None
    ) -> BatchResult:
        """Releases a LeasedKey that the object has given up. If the request fails, the renewer
        repeats it."""
        leased.release_op = release_op
        try:
            if leased.lease.is_left_to_expire:
                self._renewer.check_open()
            (result,) = await self._backend.perform([release_op], timeout_s)
            raise_if_refused(result)
            leased.forget()
            return result
        finally:
            leased.release_later()
            self._renewer.unpin(leased)

    def _on_loss(self, leased: LeasedKey) -> None:
        """Called after the loss of a key that is held, by the renewer, which must not wait."""


class Holder(KeyOwner):
    """An object that holds its LeasedKey for the application, and reports its loss."""

    _not_held = ""  # the error message for using the object while it holds no key
    # Whether a folder's node keeps the lease alive while the key is held (leases/protection.py).
    _survives_stall = False

    def __init__(self, backend: Backend, on_lost: Callable[[], object] | None = None) -> None:
        super().__init__(backend)
        self._on_lost = on_lost
        self._report: Callable[[], None] | None = None

    @property
    def _held(self) -> LeasedKey:
        """The LeasedKey, even if it was lost. Raises ClientMisused if the object holds none."""
        leased = self._own(self._leased)
        if leased is None or not leased.is_held:
            raise ClientMisused(self._not_held)
        return leased

    @property
    def _shown_as(self) -> str:
        """Names the LeasedKey in the log when it is lost. Empty if the owner reports its losses."""
        return ""

    @property
    def _is_valid(self) -> bool:
        """Whether the lease is still held. This can block until the node has confirmed an overdue
        lease, so only the application's own calls use it."""
        leased = self._leased
        return leased is not None and leased.is_held and leased.is_valid()

    @property
    def _validity(self) -> Validity:
        """LOST if the object holds nothing. Never waits."""
        leased = self._leased
        return leased.validity if leased is not None and leased.is_held else Validity.LOST

    @property
    def _is_not_lost(self) -> bool:
        """Unlike `_is_valid`, also true while the lease is in doubt. Never waits."""
        return self._validity is not Validity.LOST

    @property
    def _state_text(self) -> str:
        """Describes the LeasedKey for `repr`."""
        leased = self._own(self._leased)
        if leased is None:
            return "not held"
        return leased.validity.value if leased.is_held or leased.is_lost else "waiting"

    def _detach(self) -> LeasedKey:
        """Gives up the LeasedKey and returns it. Of several threads, only one succeeds."""
        with self._renewer.lock:
            leased, self._leased = self._held, None
        return leased

    async def _take(
        self,
        lease: LeaseState,
        acquire: Callable[[LeasedKey], Awaitable[bool]],
        *,
        is_in_block: bool = False,
    ) -> bool:
        """Makes a LeasedKey, and holds it if `acquire` returns True."""

        async def acquire_and_hold(leased: LeasedKey) -> bool:
            leased.is_in_block = is_in_block
            leased.shown_as = self._shown_as
            if self._on_lost is not None:
                self._report = self._backend.callback(self._on_lost)
            if not await acquire(leased):
                return False
            if self._survives_stall:
                leased.protect()
            else:
                # The key is no longer waiting, so a folder's node must not evict it.
                leased.unprotect()
            await leased.outlast_doubt(self._backend.sleep)
            # The key stays held even if the application drops this object.
            self._renewer.pin(leased)
            # Before the checks, because the renewer does the same in the other order.
            leased.hold()
            self._renewer.check_open()
            leased.check()
            return True

        return await self._use_key(lease, acquire_and_hold)

    def _on_loss(self, leased: LeasedKey) -> None:
        self._renewer.unpin(leased)
        if self._report is not None:
            self._report()


class Opening[Opened](ProcessBound, AsyncOnly):
    """An object that the asyncio client will make, for `await` or `async with`."""

    def __init__(self, make: Callable[[], Awaitable[Opened]]) -> None:
        self._make = make

    def __repr__(self) -> str:
        return "<Opening: use `await` or `async with` to get the object>"

    def __await__(self) -> Generator[object, None, Opened]:
        return self._make().__await__()

    async def __aenter__(self) -> Opened:
        self._opened = await self._make()
        return await self._opened.__aenter__()  # type: ignore[attr-defined, no-any-return]

    async def __aexit__(self, *error: object) -> None:
        await self._opened.__aexit__(*error)  # type: ignore[attr-defined]

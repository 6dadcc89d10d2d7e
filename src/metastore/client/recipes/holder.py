"""The base of all objects that hold an entry under a lease: locks, messages, and more.

Python can raise KeyboardInterrupt at the start of any function, and asyncio can cancel any `await`.
So an object gives up its entry first, with a plain assignment to `_entry`, and only then tries to
delete the key. If this attempt does not reach its end, leases/keeper.py deletes the key.
"""

import os
from collections.abc import Awaitable, Callable, Generator
from typing import Generic, TypeVar

from msgspec import structs

from metastore.client import ops
from metastore.client.errors import ClientClosed, ClientMisused, LeaseLost, Unavailable
from metastore.client.leases.lease_state import LeaseEntry, LeaseState
from metastore.client.process_bound import AsyncOnly, ProcessBound
from metastore.client.recipes.backend import Backend
from metastore.client.results import BatchResult, raise_if_refused
from metastore.transport.protocol.operations import Enqueue, ExtendedPut, Flag, Operation, Put


def from_reserve(operation: Operation) -> Operation:
    """Returns the put so that a full store accepts it, too."""
    match operation:
        case ExtendedPut():
            return structs.replace(operation, flags=operation.flags | Flag.HEADROOM)
        case Enqueue():
            return structs.replace(operation, uses_reserve=True)
        case Put(key=key, value=value, lease=lease, flags=flags):
            return ExtendedPut(key, value, lease, flags | Flag.HEADROOM, ttl_s=0)
    raise TypeError(f"a {type(operation).__name__} is no put")


def deletion_of(entry: LeaseEntry) -> Operation:
    return ops.txn(entry.ownership, [ops.delete(entry.key)])


class Holder(ProcessBound):
    """An object with at most one entry at a time."""

    _entry: LeaseEntry | None = None
    _kind = ""  # for messages
    _not_held = ""  # the message for a use without an entry
    _protects_work = True  # whether an early release lets two processes do the same work
    _is_pinned = True  # whether the entry stays if the program drops the object

    def __init__(self, backend: Backend, on_lost: Callable[[], object] | None = None) -> None:
        self._backend = backend
        self._keeper = backend.keeper
        self._on_lost = on_lost
        self._report: Callable[[], None] | None = None

    def _own(self, entry: LeaseEntry | None) -> LeaseEntry | None:
        """Returns the entry, unless this process has only inherited it through a fork."""
        return entry if entry is not None and entry.process_id == os.getpid() else None

    @property
    def _held(self) -> LeaseEntry:
        """The entry, even if it was lost. Raises ClientMisused if the object holds none."""
        entry = self._own(self._entry)
        if entry is None or not entry.is_held:
            raise ClientMisused(self._not_held)
        return entry

    @property
    def _shown_as(self) -> str:
        """Names the entry in the log when it is lost. Empty if the owner reports its losses."""
        return ""

    @property
    def _is_valid(self) -> bool:
        entry = self._entry
        return entry is not None and entry.is_held and not entry.is_lost

    @property
    def _state_text(self) -> str:
        """Describes the entry for `repr`."""
        entry = self._own(self._entry)
        if entry is None:
            return "not held"
        return "lost" if entry.is_lost else "held" if entry.is_held else "waiting"

    def _detach(self) -> LeaseEntry:
        """Gives up the entry and returns it. Of several threads, only one succeeds."""
        with self._keeper.lock:
            entry, self._entry = self._held, None
        return entry

    async def _take(
        self,
        lease: LeaseState,
        acquire: Callable[[LeaseEntry], Awaitable[bool]],
        *,
        is_in_block: bool = False,
    ) -> bool:
        """Makes an entry, and holds it if `acquire` returns True."""
        self._keeper.check_open()
        entry, is_taken = LeaseEntry(self, lease, self._backend.caller()), False
        entry.is_in_block, entry.protects_work = is_in_block, self._protects_work
        entry.shown_as = self._shown_as
        try:
            with self._keeper.lock:
                if self._own(self._entry) is not None:
                    raise ClientMisused(
                        f"this {self._kind} is already held or requested; give each thread and "
                        "each task an object of its own"
                    )
                self._entry = entry
            if self._on_lost is not None:
                self._report = self._backend.callback(self._on_lost)
            if await acquire(entry):
                if self._is_pinned:
                    self._keeper.pin(entry)
                # Set before the checks, because the keeper does the same in the other order.
                entry.is_held = True
                self._keeper.check_open()
                entry.check()
                is_taken = True
        except (ClientClosed, LeaseLost):
            if self._keeper.is_closing:  # after this call had begun
                raise Unavailable("the client was closed") from None
            raise
        finally:
            if not is_taken:
                if self._entry is entry:
                    self._entry = None
                entry.abandon()
                self._keeper.unpin(entry)
        return is_taken

    async def _end(
        self, entry: LeaseEntry, ending: Operation, timeout_s: float | None = None
    ) -> BatchResult:
        """Releases an entry that the object has given up. If the request fails, the keeper repeats
        it."""
        entry.ending = ending
        try:
            (result,) = await self._backend.perform([ending], timeout_s)
            raise_if_refused(result)
            entry.forget()
            return result
        finally:
            entry.abandon()
            self._keeper.unpin(entry)

    def _on_loss(self, entry: LeaseEntry) -> None:
        """Called by the thread of the keeper, which must not wait."""
        self._keeper.unpin(entry)
        if self._report is not None:
            self._report()


Opened = TypeVar("Opened")


class Opening(ProcessBound, AsyncOnly, Generic[Opened]):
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

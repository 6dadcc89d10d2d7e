"""Registries: workers announce themselves, and every client can see which workers there are.

A worker has the key `<registry>/workers/<worker>`, attached to a lease. If the worker fails, its
key disappears with the lease. If a worker only loses its lease, for example because it was paused,
it announces itself again.
"""

import logging
from collections.abc import Generator, Mapping
from contextlib import suppress

from metastore.client import ops
from metastore.client.arguments import check_ttl, to_bytes, to_name
from metastore.client.comparisons import lease_of
from metastore.client.errors import (
    ClientClosed,
    ClientMisused,
    InvalidRequest,
    LeaseLost,
    MetastoreError,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from metastore.client.keys import prefix_range
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run
from metastore.client.recipes.lease import LeaseState
from metastore.client.recipes.mirror import AsyncMirror, Mirror
from metastore.client.recipes.steps import LockingClient, Steps
from metastore.client.results import KeyValue, RangeResult

REGISTRATION_TTL_S = 10
RETRY_S = 1.0  # until the next attempt to announce a worker again
LOG = logging.getLogger("metastore.client")


class AsyncRegistration(ProcessBound):
    """One worker in a registry, until `close` or the end of an `async with` block."""

    def __init__(self, steps: Steps, key: bytes, value: bytes, ttl_s: int) -> None:
        self._steps = steps
        self.key = key
        self._value = value
        self._ttl_s = ttl_s
        self._lease: LeaseState | None = None
        # Includes the leases of failed attempts, whose writes may have been applied.
        self._own_leases: set[int] = set()
        self._is_closed = False
        self._is_replaced = False  # by another worker of the same name

    async def open(self, *, may_replace: bool = True) -> bool:
        """Announces the worker. Without `may_replace`, returns False if another worker has the
        name."""
        lease = await self._steps.lease(self._ttl_s, None)
        self._own_leases.add(lease.id)
        is_announced = False
        try:
            if may_replace:
                await self._steps.txn([], [ops.put(self.key, self._value, lease=lease.id)])
                is_announced = True
            else:
                is_announced = await self._take_back(lease.id)
        finally:
            if not is_announced:
                await self._end(lease)
        if is_announced:
            self._lease = lease
            lease.call_when_lost(self, self._on_lost)
            if self._is_closed:  # by another thread
                await self.close()
        return is_announced

    async def _take_back(self, lease_id: int) -> bool:
        """Writes the key with this lease. Returns False if another worker has the name."""
        holder = 0
        while not holder or holder in self._own_leases:
            value = self._value
            found = await self._put_if(holder, lease_id)
            if found is None and value == self._value:  # otherwise `set_value` has run meanwhile
                return True
            holder = lease_id if found is None else found
        return False

    async def _put_if(self, holder: int, lease_id: int) -> int | None:
        """Writes the key with `lease_id` and returns None if the key has the lease `holder`.
        Otherwise, returns the lease that the key has. A missing key has the lease 0."""
        put = ops.put(self.key, self._value, lease=lease_id)
        done = await self._steps.txn(lease_of(self.key) == holder, [put], [ops.get(self.key)])
        (found,) = done.results
        if not isinstance(found, RangeResult):
            return None
        return found.items[0].lease if found.items else 0

    async def set_value(self, value: str | bytes) -> None:
        """Changes the value that others see. If the lease is lost at this moment, the worker is
        announced again with the new value. Raises LeaseLost if another worker has taken the name
        meanwhile."""
        if self._is_closed:
            raise ClientMisused("this registration was closed; register the worker again")
        self._value = to_bytes(value, "value")
        if self._is_replaced or not await self._write_value():
            raise LeaseLost(0, f"another worker has registered {self.key!r}")

    async def _write_value(self) -> bool:
        """Returns False if another worker has the name."""
        if (lease := self._lease) is None:
            return True
        holder: int | None = lease.id
        while holder is not None and holder in self._own_leases:
            holder = await self._put_if(holder, holder)
        if holder == 0:  # the key is missing; perhaps another worker has used the name for a while
            with suppress(RequestRefused):  # the lease has ended, so `announce_again` follows
                return await self._take_back(lease.id)
        return not holder

    async def close(self) -> None:
        """Removes the worker from the registry."""
        self._is_closed = True
        lease, self._lease = self._lease, None
        if lease is not None:
            lease.forget_callback(self)
            await self._end(lease)

    async def _end(self, lease: LeaseState) -> None:
        deletion = ops.txn(lease_of(self.key) == lease.id, [ops.delete(self.key)])
        with suppress(LeaseLost, Unavailable, OutcomeUnknown, ClientClosed):
            await self._steps.revoke(lease, deletion)

    def _on_lost(self) -> object:
        """Called by the event loop, which also runs the returned coroutine."""
        return self.announce_again()

    async def announce_again(self) -> None:
        """Announces the worker with a new lease, as soon as the cluster can be reached."""
        with suppress(ClientClosed):
            while not self._is_closed:
                try:
                    is_announced = await self.open(may_replace=False)
                except ClientClosed:
                    raise
                except MetastoreError:
                    await self._steps.sleep(RETRY_S)
                    continue
                self._is_replaced = not is_announced
                text = "announced again" if is_announced else "replaced by another of its name"
                LOG.warning("a worker lost its lease and was %s key=%r", text, self.key)
                return

    async def __aenter__(self) -> "AsyncRegistration":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class _Registration(AsyncRegistration):
    """Calls `announce_again` in the thread of the lease, which has no event loop."""

    def _on_lost(self) -> object:
        return run(self.announce_again())


class Registering:
    """The result of `register` in asyncio, for `await` or `async with`."""

    def __init__(self, registration: AsyncRegistration) -> None:
        self._registration = registration

    async def _open(self) -> AsyncRegistration:
        await self._registration.open()
        return self._registration

    def __await__(self) -> Generator[object, None, AsyncRegistration]:
        return self._open().__await__()

    async def __aenter__(self) -> AsyncRegistration:
        return await self._open()

    async def __aexit__(self, *_: object) -> None:
        await self._registration.close()


class AsyncRegistry(ProcessBound):
    """The registry of the asyncio client, which has the methods of Registry as coroutines."""

    _kind: type[AsyncRegistration] = AsyncRegistration

    def __init__(self, client: LockingClient, name: str | bytes) -> None:
        self._client = client
        self._steps = client.lock_steps()
        self._prefix = to_name(name) + b"/workers/"

    def register(
        self, worker: str, value: str | bytes = b"", *, ttl_s: int = REGISTRATION_TTL_S
    ) -> Registering:
        check_ttl(ttl_s)
        if not isinstance(worker, str) or "/" in worker:
            raise InvalidRequest(f"worker must be text without a slash, not {worker!r:.60}")
        key = self._prefix + to_name(worker, "worker")
        return Registering(self._kind(self._steps, key, to_bytes(value, "value"), ttl_s))

    async def workers(self) -> Mapping[str, KeyValue]:
        found = await self._steps.range(*prefix_range(self._prefix))
        names = [item.key.removeprefix(self._prefix) for item in found.items]
        # A key with another slash belongs to a registry whose name begins like this one.
        return {
            name.decode(errors="replace"): item
            for name, item in zip(names, found.items, strict=True)
            if b"/" not in name
        }

    def mirror(self) -> AsyncMirror:
        return AsyncMirror(self._client, self._prefix)


class _Registry(AsyncRegistry):
    _kind = _Registration


class Registration(ProcessBound):
    """One worker in a registry, until `close` or the end of a `with` block. If the lease is lost, a
    thread announces the worker again as soon as the cluster can be reached."""

    def __init__(self, registration: AsyncRegistration) -> None:
        self._registration = registration
        self.key = registration.key

    def set_value(self, value: str | bytes) -> None:
        """Changes the value that others see. Raises LeaseLost if another worker has taken the
        name.
        """
        run(self._registration.set_value(value))

    def close(self) -> None:
        """Removes the worker from the registry."""
        run(self._registration.close())

    def __enter__(self) -> "Registration":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Registry(ProcessBound):
    """The workers that have announced themselves under one name.

    with client.registry("workers").register("host-a", "10.0.0.1:80"):
        ...  # in the meantime, others see this worker:
    client.registry("workers").workers()["host-a"].text
    """

    def __init__(self, client: LockingClient, name: str | bytes) -> None:
        self._client = client
        self._registry = _Registry(client, name)

    def register(
        self, worker: str, value: str | bytes = b"", *, ttl_s: int = REGISTRATION_TTL_S
    ) -> Registration:
        """Announces a worker, whose name must not contain a slash. A worker of the same name is
        replaced.

        ttl_s: the time in seconds after which a failed worker disappears. Default: 10.
        """
        return Registration(run(self._registry.register(worker, value, ttl_s=ttl_s).__aenter__()))

    def workers(self) -> Mapping[str, KeyValue]:
        """Returns the current workers by name."""
        return run(self._registry.workers())

    def mirror(self) -> Mirror:
        """Returns a dict of the workers that follows the registry, with their keys. See Mirror."""
        return Mirror(self._client, self._registry._prefix)

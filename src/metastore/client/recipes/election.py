"""Elections: one of the candidates leads, and every client can read which one leads.

An election has the same limit as a lock. A leader that was paused can continue its work after
another client was elected. Send the `fencing_token` to the protected resource; see lock.py.
"""

import math
from collections.abc import AsyncGenerator, Iterator
from typing import Self, Unpack

from metastore.activity.locks import PREFIX_OF_KIND
from metastore.client import ops
from metastore.client.arguments import check_flag, check_timeout, to_bytes
from metastore.client.coroutine_runner import run, run_each
from metastore.client.process_bound import AsyncOnly
from metastore.client.recipes.backend import HasBackend
from metastore.client.recipes.contender import Contender, LockOptions, naming_permission
from metastore.client.recipes.lock_queue import observe
from metastore.client.results import KeyValue


class BaseElection(Contender):
    """The part that the elections of the threaded and the asyncio client share."""

    _kind = _role = "election"
    _not_held = "this candidate is not the leader; call campaign() first"

    def __init__(
        self,
        client: HasBackend,
        name: str | bytes,
        *,
        value: str | bytes = b"",
        etcd_compatible: bool = False,
        **options: Unpack[LockOptions],
    ) -> None:
        check_flag("etcd_compatible", etcd_compatible)
        reserved = b"" if etcd_compatible else PREFIX_OF_KIND["election"]
        super().__init__(client, name, reserved, **options)
        self._value = to_bytes(value, "value")

    @property
    def is_leader(self) -> bool:
        """True from the election to `resign`, while the lease is valid by the clock of this
        machine. If the process was paused for too long, the value is False as soon as the process
        continues."""
        return self._is_valid

    async def _campaign(self, value: str | bytes | None, timeout_s: float | None) -> bool:
        own_value = self._value if value is None else to_bytes(value, "value")
        return await self._obtain(own_value, timeout_s)

    async def _proclaim(self, value: str | bytes) -> None:
        leased = self._held
        leased.check()
        put = ops.put(leased.key, value, lease=leased.lease)
        if not await self._backend.txn(leased.ownership, [put]):
            leased.lose()
            leased.check()

    async def _leader(self) -> KeyValue | None:
        with naming_permission("read", self._needed_prefix):
            return self._backend.namespace.short_item((await self._queue.first())[1])

    async def _observe(self, timeout_s: float | None) -> AsyncGenerator[KeyValue, None]:
        check_timeout(timeout_s)
        limit_s = math.inf if timeout_s is None else timeout_s
        with naming_permission("read", self._needed_prefix):
            async for _, leader in observe(self._queue, limit_s):
                yield self._backend.namespace.short_item(leader)


class Election(BaseElection):
    """An election with a name. An object is either one candidate or only reads who leads. A `with`
    block starts when this client is elected, and resigns at its end."""

    def campaign(self, value: str | bytes | None = None, timeout_s: float | None = None) -> bool:
        """Waits until this client is elected.

        Args:
            value: What every client can read while this client leads. Default: that of the
                election.
            timeout_s: The seconds to wait. Default: those of the election.

        Returns:
            False if this client was not elected in time.

        Raises:
            LeaseLost: The lease has ended during the wait.
            ClientMisused: This object is already in use.
        """
        return run(self._campaign(value, timeout_s))

    def proclaim(self, value: str | bytes) -> None:
        """Changes the value of this client while it leads.

        Raises:
            LeaseLost: This client no longer leads.
        """
        run(self._proclaim(value))

    def resign(self) -> None:
        """Ends the leadership of this client, so that the next candidate is elected.

        After Unavailable or OutcomeUnknown, the client repeats the request in the background.

        Raises:
            LeaseLost: The leadership was lost before.
        """
        run(self._release(self._detach()))

    def leader(self) -> KeyValue | None:
        """Returns the key and the value of the leader, or None if there is no leader."""
        return run(self._leader())

    def observe(self, timeout_s: float | None = None) -> Iterator[KeyValue]:
        """Yields the current leader, and then every new leader and every new value of the leader.

        If the program reads slowly, leaders that led only briefly can be missing.

        Args:
            timeout_s: The seconds without a change after which the iteration ends. None means no
                limit.
        """
        return run_each(self._observe(timeout_s))

    def __enter__(self) -> Self:
        run(self._begin_block(self._value))
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        leased, self._leased = self._leased, None
        run(self._end_block(leased, error))


class AsyncElection(BaseElection, AsyncOnly):
    """The election of the asyncio client, which has the methods of Election as coroutines."""

    async def campaign(
        self, value: str | bytes | None = None, timeout_s: float | None = None
    ) -> bool:
        """Waits until this client is elected.

        `metastore.Election.campaign` has the details.
        """
        return await self._campaign(value, timeout_s)

    async def proclaim(self, value: str | bytes) -> None:
        """Changes the value of this client while it leads.

        `metastore.Election.proclaim` has the details.
        """
        await self._proclaim(value)

    async def resign(self) -> None:
        """Ends the leadership of this client, so that the next candidate is elected.

        `metastore.Election.resign` has the details.
        """
        await self._release(self._detach())

    async def leader(self) -> KeyValue | None:
        """Returns the key and the value of the leader, or None if there is no leader."""
        return await self._leader()

    def observe(self, timeout_s: float | None = None) -> AsyncGenerator[KeyValue, None]:
        """Yields the current leader, and then every new leader and every new value of the leader.

        `metastore.Election.observe` has the details.
        """
        return self._observe(timeout_s)

    async def __aenter__(self) -> Self:
        await self._begin_block(self._value)
        return self

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        leased, self._leased = self._leased, None
        await self._end_block(leased, error)

"""Elections for asyncio. metastore/client/recipes/election.py describes what an election cannot
guarantee.
"""

from collections.abc import AsyncGenerator, Callable

from metastore.client.aio.lease import Lease
from metastore.client.arguments import check_timeout
from metastore.client.keys import to_bytes
from metastore.client.recipes.election import ELECTION_TTL_S, Standing
from metastore.client.recipes.queue_holder import Holder
from metastore.client.recipes.steps import LockingClient
from metastore.client.results import KeyValue


class Election(Standing):
    """An election with a name. An object is either one candidate or only reads who leads."""

    def __init__(
        self,
        client: LockingClient,
        name: str | bytes,
        *,
        value: str | bytes = b"",
        ttl_s: int = ELECTION_TTL_S,
        lease: Lease | None = None,
        timeout_s: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        """Does not take part in the election yet. The arguments are those of the threaded Election,
        but the event loop calls `on_lost`, which can be a coroutine function."""
        self._holder = Holder(client.lock_steps(), name, ttl_s, lease, on_lost)
        check_timeout(timeout_s)
        self._value = to_bytes(value, "value")
        self._timeout_s = timeout_s

    async def campaign(
        self, value: str | bytes | None = None, timeout_s: float | None = None
    ) -> bool:
        """Waits until this client is elected, for at most `timeout_s` seconds. Returns False if it
        was not elected in time.

        Every client can read `value` while this client leads. If `value` or `timeout_s` is None,
        the one of the Election applies. Raises LeaseLost if the lease ended during the wait.
        """
        own_value = self._value if value is None else to_bytes(value, "value")
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return await self._holder.obtain(own_value, limit_s)

    async def proclaim(self, value: str | bytes) -> None:
        """Changes the value of this client while it leads. Raises LeaseLost if this client no
        longer leads."""
        await self._proclaim(value)

    async def resign(self) -> None:
        """Ends the leadership of this client, so that the next candidate is elected.

        Raises LeaseLost if the leadership was lost before. If this call raises Unavailable or
        OutcomeUnknown, the next candidate is elected when the lease has ended.
        """
        await self._holder.let_go()

    async def leader(self) -> KeyValue | None:
        """Returns the key and the value of the leader, or None if there is no leader."""
        return await self._leader()

    def observe(self, timeout_s: float | None = None) -> AsyncGenerator[KeyValue, None]:
        """Yields the current leader, and then every new leader and every new value of the leader.
        Ends after `timeout_s` seconds without a change. None means no limit."""
        return self._observe(timeout_s)

    async def __aenter__(self) -> "Election":
        await self._holder.begin_block(self._value, self._timeout_s)
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        await self._holder.end_block(has_failed=error_type is not None)

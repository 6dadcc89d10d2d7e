"""Elections: one of the candidates leads, and every client can read which one leads.

An election has the same limit as a lock. A leader that was paused can continue its work after
another client was elected. Send the `fencing_token` to the protected resource; see lock.py.
"""

import math
from collections.abc import AsyncGenerator, Callable, Iterator

from metastore.client.arguments import check_callback, check_timeout
from metastore.client.keys import to_bytes
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.coroutine_runner import run, run_each
from metastore.client.recipes.lease import Lease
from metastore.client.recipes.lock_queue import observe
from metastore.client.recipes.queue_holder import Holder
from metastore.client.recipes.steps import LockingClient
from metastore.client.results import KeyValue

ELECTION_TTL_S = 10


class Standing(ProcessBound):
    """The properties that the elections of the threaded and the asyncio client share."""

    _holder: Holder

    @property
    def is_leader(self) -> bool:
        """True from the election to `resign`, while the lease is valid by the clock of this
        machine. If the process was paused for too long, the value is False as soon as the process
        continues."""
        return self._holder.is_held

    @property
    def fencing_token(self) -> int:
        """A number greater than the token of every earlier leader. Raises ClientMisused if this
        client is not elected."""
        return self._holder.place.revision

    @property
    def key(self) -> bytes:
        """The key of this client in the queue of the election. Raises ClientMisused if this client
        is not elected."""
        return self._holder.place.key

    def check(self) -> None:
        """Raises LeaseLost if another client may lead. Raises ClientMisused if this client was not
        elected."""
        self._holder.check()

    async def _proclaim(self, value: str | bytes) -> None:
        self._holder.check()
        await self._holder.place.set_value(to_bytes(value, "value"))

    async def _leader(self) -> KeyValue | None:
        return (await self._holder.queue.first())[1]

    async def _observe(self, timeout_s: float | None) -> AsyncGenerator[KeyValue, None]:
        limit_s = math.inf if timeout_s is None else timeout_s
        async for _, leader in observe(self._holder.queue, limit_s):
            yield leader


class Election(Standing):
    """An election with a name. An object is either one candidate or only reads who leads. Clients
    of etcd can be candidates of the same election."""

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
        """Does not take part in the election yet.

        value: the value of this candidate. Every client can read the value of the leader.
        ttl_s: if this process fails, another candidate is elected after this number of seconds.
            Default: 10.
        lease: the lease to use. By default, the election creates its own lease with `ttl_s`. Two
            elections of one name cannot use the same lease at the same time.
        timeout_s: the seconds that `campaign` and a `with` block wait for the election. None means
            no limit. After this time, a `with` block raises TimedOut.
        on_lost: called once, by another thread, if the leadership is lost before `resign`.

        A `with` block starts when this client is elected, and resigns at its end. Raises
        InvalidRequest if an argument is wrong.
        """
        check_callback("on_lost", on_lost)
        self._holder = Holder(client.lock_steps(), name, ttl_s, lease, on_lost)
        check_timeout(timeout_s)
        self._value = to_bytes(value, "value")
        self._timeout_s = timeout_s

    def campaign(self, value: str | bytes | None = None, timeout_s: float | None = None) -> bool:
        """Waits until this client is elected, for at most `timeout_s` seconds. Returns False if it
        was not elected in time.

        Every client can read `value` while this client leads. If `value` or `timeout_s` is None,
        the one of the Election applies. Raises LeaseLost if the lease ended during the wait. Raises
        ClientMisused if this object is already in use or another election of this name uses the
        lease.
        """
        own_value = self._value if value is None else to_bytes(value, "value")
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return run(self._holder.obtain(own_value, limit_s))

    def proclaim(self, value: str | bytes) -> None:
        """Changes the value of this client while it leads. Raises LeaseLost if this client no
        longer leads."""
        run(self._proclaim(value))

    def resign(self) -> None:
        """Ends the leadership of this client, so that the next candidate is elected.

        Raises LeaseLost if the leadership was lost before. If this call raises Unavailable or
        OutcomeUnknown, the next candidate is elected when the lease has ended.
        """
        run(self._holder.let_go())

    def leader(self) -> KeyValue | None:
        """Returns the key and the value of the leader, or None if there is no leader."""
        return run(self._leader())

    def observe(self, timeout_s: float | None = None) -> Iterator[KeyValue]:
        """Yields the current leader, and then every new leader and every new value of the leader.

        Ends after `timeout_s` seconds without a change. None means no limit. If the program reads
        slowly, leaders that led only briefly can be missing.
        """
        return run_each(self._observe(timeout_s))

    def __enter__(self) -> "Election":
        run(self._holder.begin_block(self._value, self._timeout_s))
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        run(self._holder.end_block(has_failed=error_type is not None))

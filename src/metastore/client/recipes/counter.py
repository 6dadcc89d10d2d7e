"""Atomic counters. Each change takes one request, however many clients share the counter."""

from metastore.client import ops
from metastore.client.errors import InvalidRequest
from metastore.client.process.coroutine_runner import run
from metastore.client.process.process_bound import ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.results import AddResult, decode_only


class BaseCounter(ProcessBound):
    """The common base of the threaded and asyncio counters."""

    def __init__(self, client: HasBackend, key: str | bytes) -> None:
        self._backend = client._make_backend()
        self._name = key
        self._key = self._backend.namespace.whole_key(key)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._name!r}>"

    async def _value(self) -> int:
        items = (await self._backend.range(self._key, b"")).items
        try:
            return int(items[0].value) if items else 0
        except ValueError:
            text = f"the value of {self._key!r} is not an integer: {items[0].value[:60]!r}"
            raise InvalidRequest(text) from None

    async def _add(self, amount: int) -> int:
        results = await self._backend.perform([ops.add(self._key, amount)])
        return decode_only(results, AddResult).number


class Counter(BaseCounter):
    """An atomic integer counter, stored as decimal text under a key.

    For example, `client.counter("orders/last").add()` returns the next order number.
    """

    def value(self) -> int:
        """Returns the current number, or 0 if the key does not exist."""
        return run(self._value())

    def add(self, amount: int = 1) -> int:
        """Atomically adds `amount`, which may be negative.

        Returns:
            The new value. No two calls return the same value unless the counter is also decreased.

        Raises:
            InvalidRequest: The stored value is not an integer, or the sum does not fit in 64 bits.
            OutcomeUnknown: The amount may or may not have been added.
        """
        return run(self._add(amount))


class AsyncCounter(BaseCounter):
    """The asyncio version of Counter, whose methods are coroutines."""

    async def value(self) -> int:
        """Returns the current number, or 0 if the key does not exist."""
        return await self._value()

    async def add(self, amount: int = 1) -> int:
        """Atomically adds `amount`, which may be negative.

        See `metastore.Counter.add` for details.
        """
        return await self._add(amount)

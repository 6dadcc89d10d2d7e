"""Counters: numbers that many clients change at the same time, with one request for each change."""

from metastore.client import ops
from metastore.client.coroutine_runner import run
from metastore.client.errors import InvalidRequest
from metastore.client.process_bound import ProcessBound
from metastore.client.recipes.backend import HasBackend
from metastore.client.results import AddResult, decode_only


class BaseCounter(ProcessBound):
    """The part that the counters of the threaded and the asyncio client share."""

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
    """A whole number under a key, stored as text. Several clients can change it at the same time.

    For example, `client.counter("orders/last").add()` returns the number of the next order.
    """

    def value(self) -> int:
        """Returns the current number, or 0 if the key does not exist."""
        return run(self._value())

    def add(self, amount: int = 1) -> int:
        """Adds a number, which can be negative.

        Returns:
            The new number, which no other `add` returns unless the counter has also been decreased.

        Raises:
            InvalidRequest: The key has a value that is no whole number, or the sum needs more than
                64 bits.
            OutcomeUnknown: The number may have been added.
        """
        return run(self._add(amount))


class AsyncCounter(BaseCounter):
    """The counter of the asyncio client, which has the methods of Counter as coroutines."""

    async def value(self) -> int:
        """Returns the current number, or 0 if the key does not exist."""
        return await self._value()

    async def add(self, amount: int = 1) -> int:
        """Adds a number, which can be negative.

        `metastore.Counter.add` has the details.
        """
        return await self._add(amount)

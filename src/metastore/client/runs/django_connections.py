"""Fresh database connections for each run. Imported only if the application has loaded Django."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.conf import settings
from django.db import connections


class FreshConnections:
    """Treats a run like a request: closes broken and old database connections before and after it.
    Otherwise, a job would keep failing after the database restarts.

    If the run `is_in_caller`, it shares the thread of the caller of `once`, whose working
    connections stay open.
    """

    def __init__(self, *, is_in_caller: bool) -> None:
        self._is_in_caller = is_in_caller

    @contextmanager
    def around_function(self) -> Iterator[None]:
        # The caller of `once` may still need its connections, for example for `iterator()`.
        callers = _outside_transactions() if self._is_in_caller else []
        in_use = [one for one in callers if one.connection is not None and one.is_usable()]
        _close_old(in_use)
        try:
            yield
        finally:
            _close_old(in_use)

    @asynccontextmanager
    async def around_coroutine(self) -> AsyncIterator[None]:
        # The ORM gets a new thread for this run, so that it closes no connection of another run.
        async with ThreadSensitiveContext():
            try:
                yield
            finally:
                await sync_to_async(_close_all)()

    def end_thread(self) -> None:
        """With CONN_MAX_AGE, a thread's connections would stay open until a garbage collection."""
        _close_all()


def _close_old(in_use: list[Any]) -> None:
    for connection in _outside_transactions():
        if connection not in in_use:
            connection.close_if_unusable_or_obsolete()


def _close_all() -> None:
    for connection in _outside_transactions():
        connection.close()


def _outside_transactions() -> list[Any]:
    """`once` runs in the thread of its caller, which can be inside `transaction.atomic`."""
    opened = connections.all(initialized_only=True) if settings.configured else []
    return [connection for connection in opened if not connection.in_atomic_block]

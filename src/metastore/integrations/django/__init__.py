"""Django support: the app for INSTALLED_APPS, and database connections in jobs and consumers.

servers.py finds Django, so the connections need no configuration. testing/django.py has the test
runner.

tasks       a backend for `django.tasks`
management  the command `run_tasks`
"""

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

try:
    from asgiref.sync import ThreadSensitiveContext, sync_to_async
    from django.apps import AppConfig
    from django.conf import settings
    from django.db import connections
    from django.utils.module_loading import import_string
except ModuleNotFoundError as error:
    raise ImportError("this module requires Django: pip install django") from error


class Metastore(AppConfig):  # type: ignore[misc]
    """Redirects `manage.py test` to a temporary store, and adds `manage.py run_tasks`.

    This app must come first in INSTALLED_APPS, because Django imports the models before it starts
    the test runner, and they may open the store.
    """

    name = __name__
    label = "metastore"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        if sys.argv[1:2] == ["test"]:
            import_string("metastore.testing.django.redirect")()


class FreshConnections:
    """Treats a run like a request: closes broken and old database connections before and after it.
    Otherwise, a job would keep failing after the database restarts."""

    @contextmanager
    def around_function(self) -> Iterator[None]:
        _close_old()
        try:
            yield
        finally:
            _close_old()

    @asynccontextmanager
    async def around_coroutine(self) -> AsyncIterator[None]:
        # The ORM gets a new thread for this run, so that it closes no connection of another run.
        async with ThreadSensitiveContext():
            try:
                yield
            finally:
                await sync_to_async(_close_all)()


def _close_old() -> None:
    for connection in _outside_transactions():
        connection.close_if_unusable_or_obsolete()


def _close_all() -> None:
    for connection in _outside_transactions():
        connection.close()


def _outside_transactions() -> list[Any]:
    """`once` runs in the thread of its caller, which can be inside `transaction.atomic`."""
    opened = connections.all(initialized_only=True) if settings.configured else []
    return [connection for connection in opened if not connection.in_atomic_block]

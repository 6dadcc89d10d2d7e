"""The Django test runner, and database connection sharing for job runs in tests."""

import asyncio
import functools
import sys
import threading
import unittest
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Any

from asgiref.sync import AsyncToSync, sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.test import runner

from metastore.testing.redirection import Redirection


@functools.cache
def redirect() -> Redirection:
    """Redirects this process to a test cluster. Raises ImproperlyConfigured if a real store is
    already open."""
    if "metastore.client.core.base_client" in sys.modules:
        from metastore.testing.application import clients_of_other_stores

        if names := clients_of_other_stores(None):
            raise ImproperlyConfigured(
                f"{', '.join(names)} is a real store, which the tests would modify; put "
                '"metastore.integrations.django.MetastoreConfig" first in INSTALLED_APPS, and '
                "do not open a store in the settings"
            )
    made = Redirection()
    made.begin()
    return made


def _with_empty_stores(result_class: Any) -> Any:
    class Result(result_class):  # type: ignore[misc]
        def startTest(self, test: unittest.TestCase) -> None:
            self._around_test = ExitStack()
            self._around_test.enter_context(redirect().test())
            super().startTest(test)

        def stopTest(self, test: unittest.TestCase) -> None:
            # `startTest` may not have been called for a skipped test.
            with self.__dict__.pop("_around_test", ExitStack()):
                super().stopTest(test)

    return Result


class _RemoteResult(_with_empty_stores(runner.RemoteTestResult)):  # type: ignore[misc]
    pass


class _RemoteRunner(runner.RemoteTestRunner):  # type: ignore[misc]
    resultclass = _RemoteResult

    def run(self, test: unittest.TestSuite) -> Any:
        _leave_parent()
        return super().run(test)


@functools.cache
def _leave_parent() -> None:
    redirect().leave_parent()


class _ParallelSuite(runner.ParallelTestSuite):  # type: ignore[misc]
    runner_class = _RemoteRunner


class TestRunner(runner.DiscoverRunner):  # type: ignore[misc]
    """Gives each test an empty store instead of the real one. Supports `--parallel`."""

    __test__ = False  # keeps pytest from collecting this class
    parallel_test_suite = _ParallelSuite

    def __init__(self, *arguments: Any, **options: Any) -> None:
        redirect()
        super().__init__(*arguments, **options)

    def get_resultclass(self) -> Any:
        return _with_empty_stores(super().get_resultclass() or self.test_runner.resultclass)

    def teardown_test_environment(self, **options: Any) -> None:
        redirect().close()
        redirect.cache_clear()
        super().teardown_test_environment(**options)


def _connections_of_test() -> Any:
    """Django runs an async test in a new thread, but its transaction stays in the first one, which
    waits in `async_to_sync`. `sync_to_async` leads there, too, but would have to be awaited."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return connections.all()
    first_thread = getattr(AsyncToSync.executors, "current", None)
    return first_thread.submit(connections.all).result() if first_thread else connections.all()


class SharedConnections:
    """Lets runs use the database connections of the test that created this object. A TestCase never
    commits, so other connections would not see its rows."""

    def __init__(self) -> None:
        self._connections = _connections_of_test()
        # Serializes synchronous runs, so that their database transactions do not mix.
        self._lock = threading.RLock()

    @contextmanager
    def around_function(self) -> Iterator[None]:
        with self._lock, self._share():
            yield

    @asynccontextmanager
    async def around_coroutine(self) -> AsyncIterator[None]:
        shared = await sync_to_async(self._share)()
        try:
            yield
        finally:
            await sync_to_async(shared.close)()

    def _share(self) -> ExitStack:
        undo = ExitStack()
        for connection in self._connections:
            if connection.in_atomic_block:
                undo.callback(
                    connections.__setitem__, connection.alias, connections[connection.alias]
                )
                undo.callback(connection.dec_thread_sharing)
                connection.inc_thread_sharing()
                connections[connection.alias] = connection
        return undo

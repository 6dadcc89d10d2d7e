"""Redirects `metastore.open` and `Client()` to a test cluster, and cleans up between tests.

The pytest plugin and the Django test runner share this module. It imports the client and starts a
cluster only when the application under test opens a store.

Whatever a test creates is closed with that test. Whatever a module creates at import time cannot be
recreated for the next test, so it lives as long as the module and uses the main cluster.
"""

import inspect
import os
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import TYPE_CHECKING, Any

from metastore.base import redirection

if TYPE_CHECKING:
    from metastore import Client
    from metastore.testing.application import Application
    from metastore.testing.local import LocalCluster
    from metastore.testing.sharing import SharedClusters

PREFIX = "METASTORE_"


class Redirection:
    """Isolates the tests in a process from real stores.

    With pytest or Django, use the plugin or the test runner, which are built on this class.

    Args:
        nodes: The number of nodes in the LocalCluster that replaces the stores.
        engine: The storage engine of those nodes.
    """

    def __init__(self, nodes: int = 1, *, engine: str = "memory") -> None:
        self._options: dict[str, Any] = {"nodes": nodes, "engine": engine}
        self._lock = threading.RLock()  # any thread of the application can open a store
        self._stack = ExitStack()
        self._application: Application | None = None
        self._clusters: SharedClusters | None = None
        self._main: LocalCluster | None = None
        # The client that checks whether `_main` has keys. Resetting the cluster closes this client.
        self._probe: Client | None = None
        self._chosen: LocalCluster | None = None  # the cluster that the current test requested
        self._may_have_faults = False  # whether a test could have injected faults into `_main`
        self._has_set_variables = False

    def begin(self) -> None:
        """Redirects the whole process until `close`. Call it before importing the application."""
        self._stack.enter_context(self._activated())

    def close(self) -> None:
        """Closes the application's clients and removes the clusters."""
        with self._stack, ExitStack() as stack:
            if self._clusters is not None:
                stack.callback(self._clusters.close)
            if self._application is not None:
                self._application.close()

    @contextmanager
    def test(self) -> Iterator[None]:
        """Returns a context manager for one test, which starts with an empty store."""
        if self._main is not None and (self._may_have_faults or self._has_keys(self._main)):
            self._probe, self._may_have_faults = None, False
            self._main = self._take(self._options)
        if self._application is not None:
            self._application.begin_test()
        try:
            yield
        finally:
            if self._application is not None:
                self._application.end_test()

    @contextmanager
    def cluster(self, options: Mapping[str, Any], *, is_own: bool) -> Iterator[LocalCluster]:
        """Gives the current test control of a cluster, and redirects the process to it."""
        from metastore.testing.local import LocalCluster

        with ExitStack() as stack:
            if is_own:
                cluster = stack.enter_context(LocalCluster(**options))
            elif options == self._options:
                cluster, self._may_have_faults = self._main_cluster(), True
            else:
                cluster = self._take(options)
            stack.enter_context(self._activated())
            stack.callback(setattr, self, "_chosen", None)
            # Callbacks run in reverse order, so the test's jobs and clients stop while the cluster
            # is still running.
            stack.callback(self.application.end_test)
            self._chosen = cluster
            self.url()  # exports the cluster's address to child processes
            yield cluster

    def leave_parent(self) -> None:
        """Gives a forked test worker its own main cluster."""
        inherited = self._main, self._clusters, self._probe
        self._main = self._clusters = self._probe = None
        if self._application is not None and inherited[0] is not None:
            from metastore.client.process.process_bound import leak

            leak(inherited)
            self._application.move_to(self._main_cluster())
            self.url()

    @property
    def application(self) -> Application:
        """The clients and jobs of the application under test."""
        from metastore.testing.application import Application

        with self._lock:
            self._application = self._application or Application()
            return self._application

    # Called by the client

    def url(self) -> str:
        """Returns the cluster's URL, starting the cluster if necessary. Also resets the environment
        for child processes on every call, because the application may have loaded a `.env` file."""
        from metastore.client.core.target import URL_VARIABLE
        from metastore.transport.encryption.tokens import SCHEME

        with self._lock:
            url = SCHEME + ",".join((self._chosen or self._main_cluster()).endpoints)
            self._has_set_variables = True
            _replace_variables({URL_VARIABLE: url})
            return url

    def adopt(self, client: Any) -> None:
        """Takes over a new client if it belongs to the test's cluster."""
        if (cluster := self._chosen or self._main) is not None:
            self.application.adopt(client, cluster, _importer() if cluster is self._main else None)

    def holds(self, dispatcher: Any) -> bool:
        """Returns True for a job or consumer that is declared at import time."""
        return _importer() is not None and self.application.hold(dispatcher)

    def frozen_s(self) -> float | None:
        """Returns the time of the Clock, if the test has one."""
        return None if self._application is None else self._application.frozen_s

    @contextmanager
    def _activated(self) -> Iterator[None]:
        variables = {name: text for name, text in os.environ.items() if name.startswith(PREFIX)}
        earlier, redirection.active = redirection.active, self
        try:
            yield
        finally:
            redirection.active = earlier
            # Restore METASTORE_* only if `url` changed them, because Apache Hive shares the prefix.
            if self._has_set_variables:
                _replace_variables(variables)
            if earlier is self and self._main is not None:
                self.url()

    def _has_keys(self, cluster: LocalCluster) -> bool:
        """Most tests of a project do not use the store, and should not pay for a reset."""
        from metastore import ALL_KEYS

        self._probe = self._probe or cluster.client(timeout_s=60)
        return bool(self._probe.range(*ALL_KEYS, limit=1, keys_only=True).items)

    def _main_cluster(self) -> LocalCluster:
        with self._lock:
            self._main = self._main or self._take(self._options)
            return self._main

    def _take(self, options: Mapping[str, Any]) -> LocalCluster:
        from metastore.testing.sharing import Shape, SharedClusters

        self._clusters = self._clusters or SharedClusters(Shape(self._options))
        return self._clusters.take(Shape(options))


def _replace_variables(variables: Mapping[str, str]) -> None:
    for name in [name for name in os.environ if name.startswith(PREFIX)]:
        if name not in variables:
            del os.environ[name]
    os.environ.update(variables)


def _importer() -> ModuleType | None:
    """Returns the module whose import has led to this call. The main module is the test runner."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    name = frame.f_globals.get("__name__", "") if frame else ""
    return None if name == "__main__" else sys.modules.get(name)

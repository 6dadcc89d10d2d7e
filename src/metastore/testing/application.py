"""The clients and jobs of the application under test, as taken over by redirection.py."""

import asyncio
import math
import sys
import time
from collections.abc import Container, Coroutine, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from types import ModuleType
from typing import Any

from metastore import Client, aio
from metastore.base import clock
from metastore.client.connections.discovery import Discovery
from metastore.client.core.base_client import CLIENTS, BaseClient
from metastore.client.core.target import parse_endpoints
from metastore.client.process.coroutine_runner import run
from metastore.client.recipes.leader import LEADERS, Leader
from metastore.client.runs.dispatcher import Dispatcher, dispatchers
from metastore.client.runs.hang_report import forget_hung_calls
from metastore.client.runs.owner import RunOwner
from metastore.client.runs.shutdown import finish_runs, sleep_in_thread
from metastore.testing.local import LocalCluster
from metastore.testing.waiting import WAIT_S

CLOSE_S = 5.0  # how long teardown waits for a job that is still running
POLL_INTERVAL_S = 0.0005  # for conditions that need no request
type AnyClient = Client | aio.Client


class Scope(Enum):
    TEST = auto()  # closed at the end of the current test
    FIXTURE = auto()  # was already open when a test began, so later tests may need it


# A client that an import has opened lives for as long as that module stays imported.
type Lifetime = Scope | ModuleType


class Application:
    """Tracks the application's clients, and closes each at the end of its lifetime."""

    def __init__(self) -> None:
        self.frozen_s: float | None = None  # the jobs' fake time, while a test controls the clock
        self._clients: dict[AnyClient, Lifetime] = {}
        self._started_before_test: set[Dispatcher] = set()
        self._held: list[Dispatcher] = []  # declared by modules; they run only in `held_running`

    def adopt(self, client: AnyClient, cluster: LocalCluster, module: ModuleType | None) -> None:
        """Takes over a client of this cluster. `module` is the module whose import opened it."""
        if _belongs_to(client, cluster):
            self._clients[client] = Scope.TEST if module is None else module
            # Set on the instance, because the clients of other stores must keep the real time.
            vars(client._environment)["wall_time"] = lambda: self.frozen_s or time.time()
            if module is not None:
                self._keep_open(client)

    def hold(self, dispatcher: Dispatcher) -> bool:
        """Keeps a job or a consumer for `held_running`, unless it belongs to another store."""
        if is_own := dispatcher in self.dispatchers():
            self._held.append(dispatcher)
        return is_own

    def clients(self) -> list[AnyClient]:
        return list(self._clients)

    def dispatchers(self) -> list[Dispatcher]:
        renewers = {client._renewer for client in self.clients()}
        return [one for one in dispatchers() if one.renewer in renewers]

    @contextmanager
    def held_running(self) -> Iterator[None]:
        """Runs the jobs and the consumers that modules have declared."""
        self._held = [one for one in self._held if not one.is_stopped]
        started = list(self._held)
        try:
            for one in started:
                one.start()
            yield
        finally:
            running = [one for one in started if not one.is_stopped]
            _stop(running)
            _wait_for_end(running)
            for one in running:
                _rewind(one)

    def begin_test(self) -> None:
        """Protects the existing clients and jobs from `end_test`, and forgets closed clients."""
        self._clients = {
            client: Scope.FIXTURE if lifetime is Scope.TEST else lifetime
            for client, lifetime in list(self._clients.items())
            if not client._renewer.is_closing
        }
        self._started_before_test = set(dispatchers())

    def end_test(self, kept: Container[AnyClient] = ()) -> None:
        """Stops everything that the test created, so that its jobs do not run in the next test."""
        _stop(self._started_by_test())
        forget_hung_calls({client._renewer for client in self.clients()})
        for client, lifetime in list(self._clients.items()):
            if _outlives_test(lifetime):
                continue
            if client in kept:
                _stop_leaders(client)
            else:
                del self._clients[client]
                _close(client)

    def close(self) -> None:
        while self._clients:
            _close(self._clients.popitem()[0])

    def move_to(self, cluster: LocalCluster) -> None:
        """Must be called just after a fork, when the clients have no connections."""
        for client in self._clients:
            fresh = Discovery(parse_endpoints(cluster.endpoints), is_pinned=False)
            fresh.on_new_timeline = client._discovery.on_new_timeline
            vars(client._discovery).update(vars(fresh))

    def _started_by_test(self) -> list[Dispatcher]:
        others = {*self._started_before_test, *self._held}
        return [one for one in self.dispatchers() if one not in others]

    def _keep_open(self, client: AnyClient) -> None:
        """An application closes its store at the end of its lifespan, and the next test begins
        another lifespan with the same store. So `close` only stops the jobs of the test."""

        def own() -> list[RunOwner]:
            return [one for one in self._started_by_test() if one.renewer is client._renewer]

        def close(timeout_s: float | None = None) -> None:
            run(finish_runs(own, timeout_s, sleep_in_thread))

        async def close_in_loop(timeout_s: float | None = None) -> None:
            await finish_runs(own, timeout_s, asyncio.sleep)

        vars(client)["close"] = close if isinstance(client, Client) else close_in_loop


def _outlives_test(lifetime: Lifetime) -> bool:
    if isinstance(lifetime, Scope):
        return lifetime is Scope.FIXTURE
    return sys.modules.get(lifetime.__name__) is lifetime


def _stop(stopped: list[Dispatcher]) -> None:
    run(finish_runs(lambda: [*stopped], CLOSE_S, sleep_in_thread))


def _wait_for_end(stopped: list[Dispatcher]) -> None:
    """Polls more often than `eventually`, because each `advance` of a test ends here."""
    deadline = clock.now() + WAIT_S
    while names := [one.name for one in stopped if not one.has_ended]:
        if clock.now() > deadline:
            raise TimeoutError(f"{names} did not stop within {WAIT_S:g} s")
        time.sleep(POLL_INTERVAL_S)


def _rewind(dispatcher: Dispatcher) -> None:
    """Lets a dispatcher that has ended be started again."""
    dispatcher.is_stopped, dispatcher._runner, dispatcher._is_woken = False, None, False
    dispatcher.awaited_until = dispatcher.awaited_by_default_until = math.inf
    dispatcher.idleness.mark_not_idle()
    dispatcher._calls.clear()
    dispatcher._unbegun.clear()
    dispatcher.declare()


def _stop_leaders(client: AnyClient) -> None:
    own = [one for one in list(LEADERS) if one._campaign._renewer is client._renewer]
    # Candidates stop first, because they would take over from an elected leader.
    for leader in sorted(own, key=lambda one: one.is_leader):
        if isinstance(leader, Leader):
            leader.stop(CLOSE_S)
        else:
            run_in(leader._task.get_loop(), leader.stop(CLOSE_S))


def _close(client: AnyClient) -> None:
    vars(client).pop("close", None)  # undoes `_keep_open`
    if isinstance(client, Client):
        client.close(CLOSE_S)
        return
    # A plugin for asyncio can keep the loop of the client for later tests.
    run_in(client._bridge._loop, client.close(CLOSE_S))


def running_loop_or_none() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def run_in(loop: asyncio.AbstractEventLoop | None, call: Coroutine[Any, Any, object]) -> None:
    """Waits for the call in that loop, or in a new one if that loop has ended."""
    if loop is not None and loop.is_running():
        asyncio.run_coroutine_threadsafe(call, loop).result()
    elif loop is not None and not loop.is_closed():
        loop.run_until_complete(call)
    else:
        # With a factory, the runner leaves the current loop of this thread as it is.
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            runner.run(call)


def clients_of_other_stores(cluster: LocalCluster | None) -> list[str]:
    """Returns the names of the global variables that contain an open client of another store."""

    def is_of_other_store(client: BaseClient) -> bool:
        return not client.is_closed and not (cluster and _belongs_to(client, cluster))

    if not any(map(is_of_other_store, filter(None, (one() for one in CLIENTS.valuerefs())))):
        return []  # this runs before each test, and a large project has 100,000 global variables
    return [
        f"{module_name}.{name}"
        for module_name, module in list(sys.modules.items())
        if type(module) is type(sys)  # skip lazy modules, which load when inspected
        for name, value in list(vars(module).items())
        if (type(value) is Client or type(value) is aio.Client) and is_of_other_store(value)
    ]


def _belongs_to(client: BaseClient, cluster: LocalCluster) -> bool:
    return not set(client._discovery.given).isdisjoint(parse_endpoints(cluster.endpoints))

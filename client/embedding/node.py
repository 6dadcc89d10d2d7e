"""The public class Node: starts and stops a node inside the program, and reports its failure.

A Node installs no signal handlers, never ends the program, and logs to
`logging.getLogger("metastore.node")`.
"""

import asyncio
import logging
import os
import sys
import threading
from collections.abc import Callable
from dataclasses import fields
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from metastore.client.client import Client
from metastore.client.embedding.in_process import ProcessRunner
from metastore.client.embedding.in_thread import ThreadRunner, default_address
from metastore.client.embedding.runner import Runner, public_errors, settings_of
from metastore.client.errors import MetastoreError, NodeStopped

if TYPE_CHECKING:
    from metastore.engines.contract import RaftStatus
    from metastore.node.settings.schema import Settings

STOP_S_MAX = 30.0

_running: set[Runner] = set()


class Node:
    """One node of a cluster, which runs inside this program.

        with metastore.Node("data") as node, node.client() as client:
            client.put("greeting", "hello")

    In asyncio, use `async with`. Without other arguments, the node is a cluster of its own, and
    listens on free ports of the loopback interface, the same ones at each start. `data_dir` keeps
    its data. Several nodes of a process form a cluster if the others get `join=[first.endpoint]`.
    To start again after `stop`, create a new Node.

    The other arguments are the settings of docs/guide/settings.md, with the types of a TOML file.
    Environment variables and files are not read. For a cluster that runs for long, set `members`,
    so that every node has a fixed address.

    Relative paths refer to the working directory at the time of this call. The node stays with the
    process that started it. A forked child can use `endpoint` and `client`, and its `stop` does
    nothing.

    If the disk fails or the node finds damage, it stops and logs an error. `failure` is then the
    MetastoreError, and `on_failure(error)` is called in the thread of the node."""

    def __init__(
        self,
        data_dir: str | os.PathLike[str],
        *,
        on_failure: Callable[[MetastoreError], object] | None = None,
        **settings: Any,
    ) -> None:
        """Raises SettingsInvalid, which names the argument."""
        given = {"data_dir": os.fspath(data_dir), **settings}
        if not any(settings.get(name) for name in ("members", "address", "listen")):
            given["listen"] = default_address(Path(data_dir))
        self._settings = settings_of(given)
        self._arguments = given | _paths_of(self._settings)
        self._on_failure = on_failure
        self._runner: Runner | None = None
        self._thread: threading.Thread | None = None
        self._process_id = 0  # of the process that has started the node
        self._must_stop = False  # a stop can be requested before the runner exists
        self._endpoint = ""  # while the node runs
        self.failure: MetastoreError | None = None

    # Start and stop

    def start(self) -> None:
        """Starts the node. Returns when its sockets are open; the cluster may have no leader yet,
        and clients then wait for one. Raises DataDirectoryLocked, BindFailed, SettingsInvalid, or
        NodeStopped for any other reason."""
        if self._runner is not None:
            raise NodeStopped("this Node was started before; make a new one to start again")
        self._runner = runner = self._make_runner()
        self._process_id = os.getpid()
        if self._must_stop:
            runner.request_stop()
        has_started, has_ended_start = threading.Event(), threading.Event()
        self._thread = threading.Thread(
            target=self._run,
            args=(runner, has_started, has_ended_start),
            name=f"metastore node {self._settings.node_id}",
            daemon=True,
        )
        try:
            self._thread.start()
            has_ended_start.wait()
        except BaseException:  # Ctrl-C; the caller cannot know that it must stop the node
            self._request_stop()
            raise
        if not has_started.is_set():
            self._thread.join()
            if self.failure is not None:
                raise self.failure

    def _make_runner(self) -> Runner:
        patched = [_is_patched(module) for module in ("thread", "subprocess", "select")]
        if any(patched) and not all(patched):
            raise NodeStopped(
                "a Node cannot run in a partly patched program; patch `threading`, `subprocess` "
                "and `select`, or run `metastore serve`"
            )
        if any(patched) or self._settings.engine == "rocksdb":
            return ProcessRunner(self._arguments)
        return ThreadRunner(self._settings)

    def stop(self) -> None:
        """Stops the node. A leader hands over its leadership before. Raises NodeStopped if the node
        had failed. A second call does nothing."""
        if not self._is_own:
            return
        self._request_stop()
        if not self.wait(STOP_S_MAX):
            raise NodeStopped(f"the node has not stopped within {STOP_S_MAX:g} s")
        failure, self.failure = self.failure, None
        if failure is not None:
            raise NodeStopped(f"the node had stopped: {failure}") from failure

    def _request_stop(self) -> None:
        self._must_stop = True
        if self._runner is not None:
            self._runner.request_stop()

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until the node has stopped. Returns False if it still runs after `timeout_s`
        seconds."""
        if not self._is_own or self._thread is None or self._thread.ident is None:
            return True
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        try:
            self.stop()
        except NodeStopped:
            if error_type is None:  # otherwise the error of the block is more important
                raise

    async def __aenter__(self) -> Self:
        starting = asyncio.ensure_future(asyncio.to_thread(self.start))
        try:
            await asyncio.shield(starting)
        except asyncio.CancelledError:  # `__aexit__` will not be called
            self._request_stop()
            await asyncio.gather(starting, return_exceptions=True)
            await asyncio.to_thread(self.wait, STOP_S_MAX)
            raise
        return self

    async def __aexit__(self, *error: Any) -> None:
        await asyncio.to_thread(self.__exit__, *error)

    # Use

    @property
    def is_running(self) -> bool:
        """Whether the node runs, and belongs to this process."""
        return self._is_own and bool(self._endpoint)

    @property
    def _is_own(self) -> bool:
        """Compares process ids, because some servers fork without calling the hooks of Python."""
        return self._process_id == os.getpid()

    @property
    def endpoint(self) -> str:
        """The address for clients and for the `join` of other nodes. Raises NodeStopped."""
        if not (endpoint := self._endpoint):
            raise NodeStopped("the node does not run") from self.failure
        return endpoint

    def client(self, **options: Any) -> Client:
        """Returns a client of the cluster. The options are those of Client. If the node has a
        `secret_file`, the client is the administrator. For asyncio, use
        `aio.Client([node.endpoint])`, with the same `secret_file`. Raises NodeStopped."""
        options.setdefault("secret_file", self._settings.secret_file)
        return Client([self.endpoint], **options)

    def status(self) -> "RaftStatus":
        """Returns the term, the leader, the role and the indexes of this node. Raises NodeStopped,
        also in a forked child."""
        if self._runner is None or not self.is_running:
            raise NodeStopped("the node does not run in this process") from self.failure
        return self._runner.status()

    # In the thread of the node

    def _run(
        self, runner: Runner, has_started: threading.Event, has_ended_start: threading.Event
    ) -> None:
        def on_open(endpoint: str) -> None:
            self._endpoint = endpoint
            has_started.set()
            has_ended_start.set()

        _running.add(runner)
        try:
            with public_errors():
                runner.run(on_open)
        except MetastoreError as error:
            self.failure = error
        finally:
            _running.discard(runner)
            has_ended_start.set()
        if not self._is_own:
            return  # a fork has copied this thread, which is a greenlet
        self._endpoint = ""
        if (failure := self.failure) is not None and has_started.is_set():  # else `start` raises it
            logging.getLogger("metastore.node").error(
                "node failed node_id=%d reason=%r", self._settings.node_id, str(failure)
            )
            if self._on_failure is not None:
                self._on_failure(failure)


def _paths_of(settings: "Settings") -> dict[str, str]:
    """Returns the settings that contain paths, which are absolute here."""
    values = ((field.name, getattr(settings, field.name)) for field in fields(settings))
    paths = {name: str(value) for name, value in values if isinstance(value, Path)}
    return paths | {"etcd_auth_token": settings.etcd_auth_token}


def _is_patched(module: str) -> bool:
    """Returns whether gevent or eventlet has patched the module. Imports neither of them."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched({"thread": "threading"}.get(module, module)))
        or (eventlet and eventlet.is_monkey_patched(module))
    )


def _leave_nodes_to_parent() -> None:
    while _running:
        _running.pop().leave_to_parent()


os.register_at_fork(after_in_child=_leave_nodes_to_parent)

"""A node inside another program: `with metastore.Node("data") as node: ...`.

The node runs in a thread of its own, with the code that process.py runs as a process. It installs
no signal handlers, never ends the program, and logs to `logging.getLogger("metastore.node")`.

The code of the node is imported when a Node is created, because other clients do not need it.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from metastore.client.client import Client
from metastore.client.command.local.layout import is_free, random_ports
from metastore.transport.files.private_files import DIRECTORY_MODE

if TYPE_CHECKING:
    from metastore.engines.contract import RaftStatus
    from metastore.node.runtime.loop import NodeLoop

STOP_S_MAX = 30.0
OTHERS_MAY_ENTER = 0o011  # without this permission for a directory, its files cannot be opened
ADDRESSES_FILE = "addresses"  # in the data directory
_BINDS = ("peer_bind", "client_bind", "status_bind", "snapshot_bind")


class NodeStopped(Exception):
    """The node has failed, or it was never started. `__cause__` is the failure."""


class Node:
    """One node of a cluster, which runs inside this program.

        with metastore.Node("data") as node, node.client() as client:
            client.put("greeting", "hello")

    In asyncio, use `async with`. Without other arguments, the node is a cluster of its own, and
    listens on free ports of the loopback interface, the same ones at each start. `data_dir` keeps
    its data. Several nodes of a process form a cluster if the others get `join=[first.endpoint]`
    and other ids. To start again after `stop`, create a new Node.

    The other arguments are the settings of docs/guide/settings.md, with the types of a TOML file.
    Environment variables and files are not read. For a cluster that runs for long, set `members`,
    so that every node has fixed addresses.

    If the disk fails or the node finds damage, it stops and logs an error. `failure` is then the
    exception, and `on_failure(exception)` is called in the thread of the node."""

    def __init__(
        self,
        data_dir: str | os.PathLike[str],
        *,
        node_id: int = 1,
        on_failure: Callable[[Exception], object] | None = None,
        **settings: Any,
    ) -> None:
        """Raises SettingsInvalid, which names the argument."""
        from metastore.node.settings.sources import combine

        if not settings.get("members"):
            settings = dict(zip(_BINDS, _addresses(Path(data_dir)), strict=True)) | settings
        given = {"data_dir": os.fspath(data_dir), "node_id": node_id, **settings}
        self._settings = combine([("argument", given)])
        self._on_failure = on_failure
        self._thread = threading.Thread(
            target=self._run, name=f"metastore node {node_id}", daemon=True
        )
        self._is_open = threading.Event()  # or the start has failed
        self._loop: NodeLoop | None = None
        self._must_stop = False  # a stop can be requested before the loop exists
        self.failure: Exception | None = None

    # Start and stop

    def start(self) -> None:
        """Starts the node. Returns when its sockets are open; the cluster may have no leader yet,
        and clients then wait for one. Raises the error if the start fails, for example BindFailed
        or DataDirectoryLocked."""
        if self._thread.ident is not None:
            raise NodeStopped("this Node was started before; make a new one to start again")
        self._thread.start()
        try:
            self._is_open.wait()
        except BaseException:  # Ctrl-C; the caller cannot know that it must stop the node
            self._request_stop()
            raise
        if self._loop is None:
            self._thread.join()
            if self.failure is not None:
                raise self.failure

    def stop(self) -> None:
        """Stops the node. A leader hands over its leadership before. Raises NodeStopped if the node
        had failed. A second call does nothing."""
        if self._thread.is_alive():
            self._request_stop()
        if not self.wait(STOP_S_MAX):
            raise NodeStopped(f"the node has not stopped within {STOP_S_MAX:g} s")
        failure, self.failure = self.failure, None
        if failure is not None:
            raise NodeStopped(f"the node had stopped: {_describe(failure)}") from failure

    def _request_stop(self) -> None:
        self._must_stop = True
        if self._loop is not None and self._thread.is_alive():
            self._loop.request_stop()

    def wait(self, timeout_s: float | None = None) -> bool:
        """Waits until the node has stopped. Returns False if it still runs after `timeout_s`
        seconds."""
        if self._thread.ident is not None:  # otherwise the node was never started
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
        return self._loop is not None and self._thread.is_alive()

    @property
    def endpoint(self) -> str:
        """The address for clients and for the `join` of other nodes. Raises NodeStopped."""
        return self._running().node.sockets.with_ports(self._settings.own_member.addresses)[1]

    def client(self, **options: Any) -> Client:
        """Returns a client of the cluster. The options are those of Client. For asyncio, use
        `aio.Client([node.endpoint])`. Raises NodeStopped."""
        return Client([self.endpoint], **options)

    def status(self) -> "RaftStatus":
        """Returns the term, the leader, the role and the indexes of this node. Raises
        NodeStopped."""
        return self._running().node.status_board.status()

    def _running(self) -> "NodeLoop":
        loop = self._loop
        if loop is None or not self._thread.is_alive():
            raise NodeStopped("the node does not run") from self.failure
        return loop

    # In the thread of the node

    def _run(self) -> None:
        from metastore.node import logs

        logs.use_standard_logging()
        logger = logs.get_logger(node_id=self._settings.node_id)
        try:
            self._run_loop(logger)
        except Exception as error:
            self.failure = error
            if self._loop is not None:  # otherwise `start` raises the error
                logger.error("node failed", reason=_describe(error))
                if self._on_failure is not None:
                    self._on_failure(error)
        finally:
            self._is_open.set()

    def _run_loop(self, logger: Any) -> None:
        from metastore.node import opening

        settings = self._settings
        security = opening.check_start(settings)
        _make_private(settings.data_dir, logger)
        with ExitStack() as stack, ExitStack() as undo:  # `loop.run` closes the node itself
            directory = stack.enter_context(opening.open_directory(settings))
            is_new = not directory.identity.has_log
            store, raft_log = opening.open_engine(settings, directory)
            undo.callback(store.close)
            undo.callback(raft_log.close)
            loop = opening.make_loop(
                settings,
                directory,
                store,
                raft_log,
                security,
                logger,
                tunes_garbage_collection=False,
            )
            undo.pop_all()
            undo.callback(loop.end)
            directory.note_log()
            _note_addresses(directory.path, [getattr(settings, name) for name in _BINDS])
            if settings.metrics:
                stack.enter_context(opening.make_metrics_server(settings, loop, logger))
            if settings.etcd:
                stack.enter_context(opening.make_gateway(settings, security, loop, logger))
            opening.log_start(settings, directory, logger, is_new=is_new)
            undo.pop_all()
            self._loop = loop
            if self._must_stop:
                loop.request_stop()
            self._is_open.set()
            loop.run(opening.directory_check(directory))
            logger.info("node stopped")


def _make_private(data_dir: Path, logger: Any) -> None:
    """Creates a missing data directory for its owner alone. The files in it have the usual mode of
    the program, because changing the umask would affect the whole program."""
    data_dir.parent.mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError):
        data_dir.mkdir(DIRECTORY_MODE)
    if data_dir.stat().st_mode & OTHERS_MAY_ENTER:
        remedy = f"chmod 700 {data_dir}"
        logger.warning("other users of this machine may read the data", remedy=remedy)


def _addresses(data_dir: Path) -> Sequence[str]:
    """Returns the addresses of the last start, so that other nodes and clients find the node again,
    or free ones at the first start."""
    with suppress(OSError, ValueError):
        addresses = (data_dir / ADDRESSES_FILE).read_text().split()
        ports = [int(address.rpartition(":")[2]) for address in addresses]
        if len(ports) == len(_BINDS) and all(map(is_free, ports)):
            return addresses
    return [f"tcp://127.0.0.1:{port}" for port in random_ports(len(_BINDS))]


def _note_addresses(data_dir: Path, addresses: Sequence[str]) -> None:
    path = data_dir / ADDRESSES_FILE
    text = "\n".join(addresses) + "\n"
    if not path.exists() or path.read_text() != text:
        path.write_text(text)


def _describe(error: Exception) -> str:
    from metastore.node.failures import describe

    return describe(error)[1]

"""Runs a node in a thread of the program, with the code that process.py runs as a process."""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from metastore.client.command.local.layout import is_free, random_address
from metastore.client.embedding import forks
from metastore.client.errors import NodeStopped
from metastore.transport.addresses import Address, parse_bind_address, parse_node_address
from metastore.transport.dialing import dialed_addresses
from metastore.transport.files.private_files import DIRECTORY_MODE

if TYPE_CHECKING:
    from metastore.engines.contract import RaftStatus
    from metastore.node.etcd_gateway import Gateway
    from metastore.node.runtime.loop import NodeLoop
    from metastore.node.runtime.sockets import Sockets
    from metastore.node.settings.schema import Settings
    from metastore.transport.sockets import Context

OTHERS_MAY_ENTER = 0o011  # without this permission for a directory, its files cannot be opened
ADDRESS_FILE = "address"  # in the data directory


class ThreadRunner:
    """Implements runner.Runner."""

    def __init__(self, settings: "Settings") -> None:
        self._settings = settings
        self._loop: NodeLoop | None = None
        self._must_stop = False  # a stop can be requested before the loop exists
        self._listening: list[Address] = []
        self._context: Context | None = None
        self._gateway: Gateway | None = None

    def run(self, on_open: Callable[[str], None]) -> None:
        from metastore.node import logs, opening

        settings = self._settings
        logger = logs.get_logger(node_id=settings.node_id)
        security = opening.check_start(settings)
        _make_private(settings.data_dir, logger)
        with opening.open_directory(settings) as directory:
            _note_address(directory.path, settings.address)
            loops = opening.open_loops(
                settings, directory, security, tunes_garbage_collection=False
            )
            for loop in loops:
                with ExitStack() as stack:
                    with ExitStack() as undo:  # `loop.run` closes the node itself
                        undo.callback(loop.end)
                        endpoint = self._serve_beside(loop, stack)
                        undo.pop_all()
                    is_first, self._loop = self._loop is None, loop
                    if self._must_stop:
                        loop.request_stop()
                    if is_first:
                        opening.log_start(loop.node.settings, directory, loop.node.log)
                        on_open(endpoint)
                    loop.run(opening.directory_check(directory))
            loop.node.log.info("node stopped")

    def _serve_beside(self, loop: "NodeLoop", stack: ExitStack) -> str:
        """Starts the metrics and the gateway. Returns the endpoint of the node."""
        from metastore.node import logs, opening

        settings, logger = loop.node.settings, loop.node.log
        sockets = cast("Sockets", loop.node.sockets)
        self._listening += map(parse_bind_address, sockets.bound)
        self._context = sockets.context
        if settings.metrics:
            metrics = stack.enter_context(opening.make_metrics_server(settings, loop, logger))
            self._listening += metrics.addresses
        if settings.etcd and not loop.node.is_enrolling:
            self._gateway = opening.make_gateway(
                settings, loop, logger, on_line=logs.log_gateway_line
            )
            stack.enter_context(self._gateway)
        return str(sockets.with_ports(settings.own_member.addresses))

    def request_stop(self) -> None:
        self._must_stop = True
        if self._loop is not None:
            self._loop.request_stop()

    def status(self) -> "RaftStatus":
        if self._loop is None:
            raise NodeStopped("the node does not run")
        return self._loop.node.status_board.status()

    def leave_to_parent(self) -> None:
        from metastore.node.storage.identity import LOCK_FILE

        data_dir = self._settings.data_dir
        files = [data_dir / LOCK_FILE]
        with suppress(OSError):
            files += data_dir.glob("*/**/*")  # the log and the snapshots
        dialed = () if self._context is None else dialed_addresses(self._context)
        pipes = () if self._gateway is None else self._gateway.pipes
        forks.disconnect([*forks.descriptors_of(files, self._listening, dialed), *pipes])


def default_address(data_dir: Path) -> str:
    """Returns the address of the last start, so that other nodes and clients find the node again.
    At the first start, returns a free one on the loopback interface."""
    with suppress(OSError, ValueError):
        address = parse_node_address((data_dir / ADDRESS_FILE).read_text().strip())
        if parse_bind_address(address.peer).is_loopback and all(map(is_free, address.ports)):
            return str(address)
    return random_address()


def _note_address(data_dir: Path, address: str) -> None:
    path = data_dir / ADDRESS_FILE
    text = f"{address}\n"
    if not path.exists() or path.read_text() != text:
        path.write_text(text)


def _make_private(data_dir: Path, logger: Any) -> None:
    """Creates a missing data directory for its owner alone. The files in it have the usual mode of
    the program, because changing the umask would affect the whole program."""
    data_dir.parent.mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError):
        data_dir.mkdir(DIRECTORY_MODE)
    if data_dir.stat().st_mode & OTHERS_MAY_ENTER:
        remedy = f"chmod 700 {data_dir}"
        logger.warning("other users of this machine may read the data", remedy=remedy)

"""Runs a node in a thread of the program, with the code that process.py runs as a process."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from metastore.client.command.local.layout import is_free, random_ports
from metastore.client.embedding import forks
from metastore.client.errors import NodeStopped
from metastore.transport.addresses import Address, parse_bind_address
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
ADDRESSES_FILE = "addresses"  # in the data directory
_BINDS = ("peer_bind", "client_bind", "status_bind", "snapshot_bind")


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
        logs.use_standard_logging()
        logger = logs.get_logger(node_id=settings.node_id)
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
            sockets = cast("Sockets", loop.node.sockets)
            self._listening += map(parse_bind_address, sockets.with_ports([opening.ANY_PORT] * 4))
            self._context = sockets.context
            directory.note_log()
            _note_addresses(directory.path, [getattr(settings, name) for name in _BINDS])
            if settings.metrics:
                metrics = stack.enter_context(opening.make_metrics_server(settings, loop, logger))
                self._listening += metrics.addresses
            if settings.etcd:
                self._gateway = opening.make_gateway(
                    settings, loop, logger, on_line=logs.log_gateway_line
                )
                stack.enter_context(self._gateway)
            opening.log_start(settings, directory, logger, is_new=is_new)
            undo.pop_all()
            self._loop = loop
            if self._must_stop:
                loop.request_stop()
            on_open(sockets.with_ports(settings.own_member.addresses)[1])
            loop.run(opening.directory_check(directory))
            logger.info("node stopped")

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


def default_binds(data_dir: Path) -> dict[str, str]:
    """Returns the addresses of the last start as settings, so that other nodes and clients find the
    node again. At the first start, returns free ones."""
    with suppress(OSError, ValueError):
        addresses = (data_dir / ADDRESSES_FILE).read_text().split()
        if all(is_free(int(address.rpartition(":")[2])) for address in addresses):
            return dict(zip(_BINDS, addresses, strict=True))
    ports = random_ports(len(_BINDS))
    return {name: f"tcp://127.0.0.1:{port}" for name, port in zip(_BINDS, ports, strict=True)}


def _note_addresses(data_dir: Path, addresses: Sequence[str]) -> None:
    path = data_dir / ADDRESSES_FILE
    text = "\n".join(addresses) + "\n"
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

"""Attaches a command to the node of the --dir folder, and starts that node if necessary."""

import threading
import time
from contextlib import suppress
from pathlib import Path

import click

from metastore.cli.exit_codes import warn
from metastore.cli.folder import POLL_INTERVAL_S, check_access, existing_folder, last_start
from metastore.cli.options import ReachedFolder, given_timeout, global_options
from metastore.client.core.core_client import CoreClient
from metastore.client.core.target import (
    Target,
)
from metastore.client.errors import NodeStopped
from metastore.embedded import control_socket, files
from metastore.embedded.attachment import START_S_MAX, Attachment
from metastore.embedded.spawning import LAUNCHER
from metastore.transport.addresses import folder_endpoint
from metastore.transport.protocol.detailed_status import DetailedStatus

NOTICE_AFTER_S = 5.0  # print a notice after waiting this long for the node


def attach_or_start_node(
    ctx: click.Context, *, reports_health: bool = False, running_wait_s: float | None = None
) -> ReachedFolder:
    """Returns how to reach the folder's node. Later calls return the result of the first.

    A single-node store is started for the duration of the command. A stopped cluster member is not
    started, and the result then points to the other members.

    With `reports_health`, waits until a single-node store is ready, and warns if it had to be
    started. Unless --timeout is given, `running_wait_s` limits the wait for a node that is already
    running.
    """
    options = global_options(ctx)
    if options.reached is not None:
        return options.reached
    folder = existing_folder(ctx)
    check_access(folder)
    last = last_start(folder)
    if (connection := control_socket.connect_or_none(folder)) is not None:
        connection.close()
    if connection is None and last.others and not (folder / files.REFUSAL).exists():
        addresses = [last.address, *last.others]
        options.reached = ReachedFolder(False, addresses, last.address, last.secret_file)
        return options.reached
    wait_s = given_timeout(ctx)
    if wait_s is None and connection is not None:
        wait_s = running_wait_s
    attachment = _attach(folder, wait_s)
    ctx.find_root().call_on_close(attachment.close)
    # The node names its members. The listed addresses can belong to another store.
    options.reached = ReachedFolder(
        True, [str(folder)], attachment.address, attachment.secret_file, attachment.failure
    )
    if reports_health and not last.others:
        if connection is None:
            warn("the node was not running, so this command started it")
        _wait_until_ready(folder, options.timeout_s)
    return options.reached


def _attach(folder: Path, wait_s: float | None) -> Attachment:
    """Raises the errors of Attachment. After a timeout, the error names the node's process."""
    text = f"waiting for the node for {folder}, which may be starting, paused or hanging"
    notice = threading.Timer(NOTICE_AFTER_S, warn, [text])
    notice.daemon = True
    notice.start()
    deadline = time.monotonic() + (wait_s or START_S_MAX)

    def on_loading(line: str) -> None:
        notice.cancel()
        warn(line)

    try:
        # A command often runs in a container of its own, whose end would also end a new node.
        return Attachment(folder, {}, may_replace=False, wait_s=wait_s, notify=on_loading)
    except NodeStopped as error:
        if time.monotonic() < deadline:
            raise
        raise NodeStopped(f"{error}{_process_hint(folder)}") from None
    finally:
        notice.cancel()


def _process_hint(folder: Path) -> str:
    """Returns a hint that names the process of a node that does not respond, or "".

    The peer of the socket would be the launcher, which has exited, so this reads the lock file."""
    import psutil

    # Imported late, because most commands do not need the node package.
    from metastore.node.storage.identity import LOCK_FILE

    try:
        process_id = int(files.read_end(folder / files.DATA / LOCK_FILE))
    except OSError, ValueError:
        return ""
    with suppress(psutil.Error, OSError, ValueError, OverflowError):
        process = psutil.Process(process_id)
        if LAUNCHER in process.cmdline() and folder.samefile(process.cwd()):
            if process.status() == psutil.STATUS_STOPPED:
                return f". Its process {process_id} is stopped; run `kill -CONT {process_id}`"
            return f". Its process ID is {process_id}"
    return f". Its last known process ID is {process_id}, possibly in another container"


def _wait_until_ready(folder: Path, timeout_s: float) -> None:
    """A node listens before it leads. Without this wait, a command would report its own start as a
    problem."""
    deadline = time.monotonic() + timeout_s
    with CoreClient(Target([folder_endpoint(folder)], None), timeout_s=timeout_s) as client:
        while time.monotonic() < deadline:
            nodes = client.admin.status().values()
            statuses = [DetailedStatus.from_dict(node.details) for node in nodes if node.details]
            if statuses and not any(status.waits_for for status in statuses):
                return
            time.sleep(POLL_INTERVAL_S)

"""`metastore backup` copies all data from a running node to a file, as of a single revision.

The node's offline tools are used only to verify the file before it gets its final name.
"""

from collections import deque
from pathlib import Path

import click
import zmq

from metastore.base.atomic_files import Target
from metastore.cli.addresses import client_sockets, find_endpoints, find_security, open_client
from metastore.cli.exit_codes import ExitCode, fail
from metastore.cli.options import global_options
from metastore.cli.terminal.outputs import (
    STANDARD_OUTPUT,
    output_argument,
    output_file,
    report,
)
from metastore.cli.terminal.printing import TABLE, output_option, progress_bar, write_document
from metastore.client import ops
from metastore.client.cluster.backups import BackupFacts, NotCurrent, fetch_backup
from metastore.client.core.core_client import CoreClient
from metastore.client.errors import Unavailable
from metastore.engines.contract import FromLaterRelease
from metastore.offline.directory import DATA_ERRORS, is_damage
from metastore.offline.restore import check_backup


@click.command()
@click.argument("file", type=output_argument)
@click.option(
    "--local",
    "is_local",
    is_flag=True,
    help="Back up one node's local data, which may lack recent writes. Use this if the cluster "
    "has lost its quorum.",
)
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0, min_open=True),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for a node to create the backup.",
)
@output_option
@click.pass_context
def backup(ctx: click.Context, file: Path, is_local: bool, wait_s: float, output: str) -> None:
    """Save a consistent backup of the cluster's data to FILE.

    \b
    metastore backup monday.backup
    metastore backup - | ssh other 'cat > monday.backup'

    The backup contains every write that was acknowledged before the command started. It is verified
    before FILE is created or replaced, so a failed backup leaves an existing FILE unchanged. If
    FILE is -, the backup is written to standard output. Use `metastore restore` to create a new
    cluster from it.

    The backup comes from the first endpoint that can provide it, so list a follower first to spare
    the leader. Concurrent backups to the same FILE are safe, and a symbolic link is followed (by
    root, only if root owns it). A backup to standard output, a FIFO or a device is first verified
    in a temporary file in TMPDIR, or in METASTORE_DATA_DIR if the root file system is read-only.
    """
    if not is_local:
        # Without a majority this request fails at once. Otherwise the command would first wait for
        # every node.
        with open_client(ctx, CoreClient) as client:
            client.batch([ops.alarms()])  # the probe lists alarms, which needs no permissions
    with output_file(file) as target:
        try:
            facts = _fetch_from_any_node(ctx, target, wait_s, is_current=not is_local)
        except OSError as error:
            fail(f"{file}: {error.strerror or error}", ExitCode.INPUT_OUTPUT)
    if output != TABLE:
        document = {"file": str(file)} | facts._asdict() | {"sha256": facts.sha256.hex()}
        write_document(document, output, is_error=file == STANDARD_OUTPUT)
        return
    report(
        file,
        f"revision {facts.revision} (index {facts.snapshot_index}) of {facts.endpoint}, "
        f"{facts.size_bytes} bytes, SHA-256 {facts.sha256.hex()}",
    )


def _fetch_from_any_node(
    ctx: click.Context, file: Target, wait_s: float, *, is_current: bool
) -> BackupFacts:
    reasons = []
    security = find_security(ctx)
    addresses = find_endpoints(ctx)
    timeout_s = global_options(ctx).timeout_s
    # A node that is cut off never catches up. So each node gets all of `wait_s` for that only after
    # the others were tried.
    pairs = zip(addresses, client_sockets(ctx, addresses), strict=True)
    attempts = deque((address, endpoint, timeout_s) for address, endpoint in pairs)
    while attempts:
        address, endpoint, catch_up_s = attempts.popleft()
        try:
            with progress_bar() as show:
                return fetch_backup(
                    zmq.Context.instance(),
                    endpoint,
                    file,
                    check=_check,
                    is_current=is_current,
                    silence_s=timeout_s,
                    wait_s=wait_s,
                    catch_up_s=catch_up_s,
                    security=security,
                    progress=lambda done, total: show("fetching", done, total),
                )._replace(endpoint=address)
        except Unavailable as error:
            if isinstance(error, NotCurrent) and catch_up_s < wait_s:
                attempts.append((address, endpoint, wait_s))
            else:
                reasons.append(str(error))
    raise Unavailable("; ".join(reasons))


def _check(path: Path) -> None:
    """Reads and verifies the backup. Raises Unavailable if the backup is damaged."""
    try:
        check_backup(path, lambda description, done, total: None)
    except FromLaterRelease as error:
        raise Unavailable(
            "the node runs a later release, whose backup this release cannot verify; make the "
            "backup with the node's release"
        ) from error
    except DATA_ERRORS as error:
        if not is_damage(error):  # do not report a local read error as an incomplete backup
            raise
        raise Unavailable(f"the backup is incomplete: {error}") from error

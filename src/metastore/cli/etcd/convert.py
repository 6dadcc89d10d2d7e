"""`metastore convert` converts a backup to an etcd snapshot, for etcd itself or its tools.

The gateway also runs this command, in a separate process. It must not read engine files itself, and
sorting a million keys in one of its threads would delay all its clients.
"""

from pathlib import Path

import click

from metastore.cli.exit_codes import ExitCode
from metastore.cli.streams import echo
from metastore.cli.terminal.outputs import (
    InputPath,
    output_argument,
    output_file,
    report,
)
from metastore.cli.terminal.printing import progress_bar
from metastore.offline.directory import (
    DATA_ERRORS,
    ProtobufMissing,
    check_protobuf,
    error_message,
    is_damage,
)


@click.command(
    epilog="Exit codes: 0 converted, 1 the backup is damaged, 3 a file could not be read or "
    "written."
)
@click.argument("backup", type=InputPath())
@click.argument("target", type=output_argument)
@click.pass_context
def convert(ctx: click.Context, backup: Path, target: Path) -> None:
    """Convert BACKUP to an etcd snapshot in TARGET, in the format of `etcdctl snapshot save`.

    \b
    metastore convert monday.backup monday.db

    The snapshot contains keys, values, revisions, leases and the history since the last compaction.
    You can restore it with `etcdutl snapshot restore`. TARGET appears only once it is complete. If
    TARGET is -, the snapshot is written to standard output.
    """
    try:
        check_protobuf()
    except ProtobufMissing as error:
        echo(f"metastore: nothing was converted: {error}", err=True)
        ctx.exit(ExitCode.UNAVAILABLE)
    from metastore.offline.etcd.export import export_snapshot

    with output_file(target) as file:
        try:
            with progress_bar() as show:
                made = export_snapshot(backup, file, show)
        except DATA_ERRORS as error:
            echo(f"metastore: nothing was converted: {error_message(error)}", err=True)
            # BACKUP exists, so a missing file or folder is that of TARGET.
            is_damaged = is_damage(error) and not isinstance(error, OSError)
            ctx.exit(ExitCode.FAILED if is_damaged else ExitCode.UNAVAILABLE)
    report(
        target,
        f"revision {made.revision}, {made.change_count} versions of keys, {made.size_bytes} bytes",
    )

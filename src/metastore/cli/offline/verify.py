"""`metastore verify` checks a data directory or a backup. The command never writes.

The offline tools of the node are imported only when the command runs.
"""

from pathlib import Path

import click

from metastore.cli.exit_codes import ExitCode
from metastore.cli.terminal.formats import TABLE, output_option, write_item
from metastore.cli.terminal.outputs import InputPath
from metastore.cli.terminal.progress import progress_bar


@click.command(
    epilog="Exit codes: 0 sound (warnings included), 1 damaged, 3 not verified: a file could not "
    "be read, there was no room for temporary files, a node runs in the directory, or its engine "
    "is not installed."
)
@click.argument("path", metavar="DATA_DIR|FILE", type=InputPath(dir_okay=True))
@click.option("--cluster-id", metavar="NAME", help="The expected cluster id.")
@click.option("--node-id", type=int, metavar="ID", help="The expected node id.")
@output_option
@click.pass_context
def verify(
    ctx: click.Context, path: Path, cluster_id: str | None, node_id: int | None, output: str
) -> None:
    """Check the log, the snapshots and the state of a stopped node, or a backup FILE.

    The command prints the first damaged place of each part with its file and byte or its index. It
    repairs nothing and writes nothing.

    \b
    metastore verify /var/lib/metastore
    metastore verify monday.backup
    """
    from metastore.node.offline.failures import NOT_READ, text_of
    from metastore.node.offline.verify import Verdict, verify_directory, verify_file
    from metastore.node.settings.schema import parse_cluster_id

    expected_id = None if cluster_id is None else parse_cluster_id(cluster_id)
    found = {Verdict.SOUND}
    try:
        with progress_bar() as show:
            if path.is_dir():
                findings = verify_directory(path, show, cluster_id=expected_id, node_id=node_id)
            else:
                findings = verify_file(path, show)
            for verdict, part, sentence in findings:
                found.add(verdict)
                if output == TABLE:
                    click.echo(f"{verdict.value:8} {part}: {sentence}")
                else:
                    fields = {"verdict": verdict.value, "part": part, "sentence": sentence}
                    write_item(fields, output)
    except BrokenPipeError:
        raise
    except (*NOT_READ, OSError) as error:
        click.echo(f"metastore: not verified: {text_of(error)}", err=True)
        ctx.exit(ExitCode.UNAVAILABLE)
    if Verdict.DAMAGED in found:
        click.echo(f"metastore: {path} is damaged", err=True)
        ctx.exit(ExitCode.FAILED)
    if Verdict.UNREAD in found:
        click.echo(f"metastore: {path} is not verified: not all of it could be read", err=True)
        ctx.exit(ExitCode.UNAVAILABLE)

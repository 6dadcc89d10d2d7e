"""The command `metastore doctor`. findings.py prints the results."""

from pathlib import Path

import click

from metastore.client.command.doctor.cluster import check_cluster
from metastore.client.command.doctor.findings import exit_code, in_order, lines
from metastore.client.command.doctor.machine import (
    check_backups,
    check_data_directory,
    check_settings,
)
from metastore.client.command.serve import settings
from metastore.client.command.terminal.formats import TABLE, output_option, write_document
from metastore.client.command.terminal.forwarding import ForwardingCommand, forwarded_argument

HOUR_S = 3600


@click.command(
    cls=ForwardingCommand, flags=settings, context_settings={"ignore_unknown_options": True}
)
@forwarded_argument("[DATA_DIR | SETTINGS...]")
@click.option(
    "--backups",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="Also check the age of the newest backup in this folder.",
)
@click.option(
    "--backup-age",
    "backup_hours",
    type=click.FloatRange(min=0, min_open=True),
    default=25.0,
    show_default=True,
    metavar="HOURS",
    help="The maximum age of the newest backup.",
)
@output_option
@click.pass_context
def doctor(
    ctx: click.Context,
    arguments: tuple[str, ...],
    backups: Path | None,
    backup_hours: float,
    output: str,
) -> None:
    """Find problems, and show what to do: in a running cluster, in the settings of a node before
    its start, or in the data directory of a stopped node.

    \b
    metastore doctor                            # the running cluster
    metastore doctor --config node.toml         # the settings of a node
    metastore doctor /var/lib/metastore         # a data directory
    metastore doctor --backups /srv/backups     # the cluster and its backups

    SETTINGS are the options of `metastore serve`. The command also checks the ports, the addresses,
    the keys, the certificate, the disk and the limits of this machine. Run it as the user that runs
    the node.

    Exit codes: 0 there is nothing to do; 1 something needs attention; 3 no client can write, the
    node cannot start, or the data are damaged.
    """
    if not arguments:
        subject, found = check_cluster(ctx)
    elif len(arguments) == 1 and not arguments[0].startswith("-"):
        subject = arguments[0]
        found = [*check_data_directory(Path(subject))]
    else:
        subject, found = "the settings of the node", [*check_settings(arguments)]
    if backups is not None:
        found += check_backups(backups, backup_hours * HOUR_S)
    found = in_order(found)
    if output == TABLE:
        click.echo("\n".join(lines(found, subject)))
    else:
        rows = [finding._asdict() for finding in found]
        write_document({"checked": subject, "findings": rows}, output)
    ctx.exit(exit_code(found))

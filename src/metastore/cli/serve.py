"""`metastore serve` runs one node in this process."""

from typing import Any

import click

from metastore.node import process
from metastore.node.settings import sources


@click.command(params=sources.options())
@click.pass_context
def serve(ctx: click.Context, /, **flags: Any) -> None:
    """Run one node of a cluster.

    \b
    metastore serve --data-dir ./node-1
    metastore serve --config /etc/metastore.toml

    Each setting can be in the file, in a variable METASTORE_NAME, or a flag. Flags take precedence
    over variables, and variables over the file. `metastore doctor` checks the settings before the
    start.
    """
    ctx.exit(process.run(flags))

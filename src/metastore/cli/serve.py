"""`metastore serve` runs one node in this process."""

from typing import Any

import click

from metastore.cli.options import with_secret_file
from metastore.node import process
from metastore.node.settings import sources


@click.command(params=sources.options())
@click.pass_context
def serve(ctx: click.Context, /, **flags: Any) -> None:
    """Run one node of a cluster.

    \b
    metastore serve --data-dir ./node-1
    metastore serve --config /etc/metastore.toml

    Each setting can be given as a flag, as a METASTORE_* environment variable, or in the settings
    file, in that order of precedence. Use `metastore doctor` to check the settings before you start
    the node.
    """
    ctx.exit(process.run(with_secret_file(ctx, flags)))

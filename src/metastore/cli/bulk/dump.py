"""`metastore dump` prints keys and values as JSON lines, in the order of the keys.

The keys are read in pages at a single revision. The same state always gives the same output.
"""

import os
import sys

import click

from metastore.cli.addresses import open_client
from metastore.cli.keys import level_option
from metastore.cli.terminal.json_lines import encode_line
from metastore.client.connections.pending_request import Level
from metastore.client.keys import prefix_range


@click.command()
@click.option("--prefix", default="", metavar="PREFIX", help="Print only keys with this prefix.")
@level_option
@click.option("--endpoint-only", is_flag=True, help="Use only the nodes given with --endpoints.")
@click.option(
    "--node",
    metavar="ADDRESS",
    help="Print the data of this node (implies --level local and --endpoint-only).",
)
@click.pass_context
def dump(
    ctx: click.Context, prefix: str, level: Level, endpoint_only: bool, node: str | None
) -> None:
    """Print keys and values as JSON lines, sorted by key. `load` reads this format.

    \b
    metastore dump --prefix jobs/ > jobs.jsonl
    """
    if node is not None:
        level, endpoint_only = "local", True
    key, range_end = prefix_range(os.fsencode(prefix))
    output = sys.stdout.buffer
    with open_client(ctx, is_pinned=endpoint_only, endpoint=node) as client:
        for item in client.scan(key, range_end, level=level):
            output.write(encode_line(item.key, item.value) + b"\n")

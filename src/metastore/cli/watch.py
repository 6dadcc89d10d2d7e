"""`metastore watch` prints changes as they happen, one line for each change."""

import logging
from itertools import islice

import click

from metastore.cli.addresses import open_client
from metastore.cli.terminal.formats import JSON, stream_option, write_item_now
from metastore.cli.terminal.interrupts import until_interrupted, while_read
from metastore.cli.terminal.printing import (
    event_fields,
    event_line,
    prefix_option,
    range_end_option,
    range_of,
    write_line_now,
)
from metastore.client.watches.watch_manager import LOG


@click.command()
@click.argument("key")
@prefix_option
@range_end_option
@click.option(
    "--rev",
    "revision",
    type=click.IntRange(min=0),
    default=0,
    metavar="REVISION",
    help="Start with the changes of this revision.  [default: new changes]",
)
@click.option("--prev", is_flag=True, help="Also print the previous value.")
@stream_option
@click.option(
    "--count",
    type=click.IntRange(min=1),
    metavar="N",
    help="End after N changes.  [default: no limit]",
)
@click.pass_context
def watch(
    ctx: click.Context,
    key: str,
    is_prefix: bool,
    range_end: str | None,
    revision: int,
    prev: bool,
    output: str,
    count: int | None,
) -> None:
    """Print every change of KEY: "put" or "delete", the key and the value, separated by tabs.

    \b
    metastore watch jobs/ --prefix -o json

    The watch continues until Ctrl-C, or for N changes. If its node fails, it continues at another
    node, without missing or repeated changes. It exits with 1 if the next changes were compacted.
    """
    outages = logging.StreamHandler()  # otherwise an outage would look like a time without changes
    outages.setFormatter(logging.Formatter("metastore: %(message)s"))
    LOG.addHandler(outages)
    ctx.call_on_close(lambda: LOG.removeHandler(outages))
    start, end = range_of(ctx, key, is_prefix, range_end)
    with until_interrupted(), while_read(), open_client(ctx) as client:
        events = client.watch(start, end, start_revision=revision, prev_kv=prev)
        for event in islice(events, count):
            if output == JSON:
                write_item_now(event_fields(event))
            else:
                write_line_now(event_line(event))

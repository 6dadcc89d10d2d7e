"""`metastore elect` takes part in an election, or watches one."""

import os

import click

from metastore.cli.addresses import open_client
from metastore.cli.lock import ttl_option
from metastore.cli.terminal.formats import JSON, stream_option, write_item_now
from metastore.cli.terminal.interrupts import (
    hold,
    interrupted_by_sigterm,
    until_interrupted,
    while_read,
)
from metastore.cli.terminal.printing import (
    held_line,
    item_fields,
    pair_line,
    write_line_now,
)


@click.command()
@click.argument("name")
@click.argument("value", required=False)
@click.option("--listen", is_flag=True, help="Print the key and the value of every new leader.")
@ttl_option
@stream_option
@click.pass_context
def elect(
    ctx: click.Context, name: str, value: str | None, listen: bool, ttl_s: int, output: str
) -> None:
    """Become a candidate in the election NAME with VALUE. Once elected, print the key and the
    fencing token, and lead until Ctrl-C.

    \b
    metastore elect scheduler host-a
    metastore elect --listen scheduler

    Exits with 1 if the leadership is lost.
    """
    if (value is None) != listen:
        raise click.UsageError("give the VALUE of a candidate, or --listen", ctx)
    with interrupted_by_sigterm(), open_client(ctx) as client:
        if value is None:
            with until_interrupted(), while_read():
                for leader in client.election(os.fsencode(name)).observe():
                    if output == JSON:
                        write_item_now(item_fields(leader))
                    else:
                        write_line_now(pair_line(leader))
            return
        with client.lease(ttl_s) as lease:
            election = client.election(os.fsencode(name), lease=lease)
            election.campaign(os.fsencode(value))
            hold(lease, held_line(election.key, election.fencing_token, output))
            election.resign()

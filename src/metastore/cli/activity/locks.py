"""The command `metastore locks`."""

import os

import click

from metastore.cli.activity.listing import plain, text_of, when, who, write_rows
from metastore.cli.addresses import open_client
from metastore.cli.terminal.printing import TABLE, output_option, write_document
from metastore.client.activity.locks import read_locks
from metastore.client.errors import PermissionDenied


@click.command()
@click.argument("prefix", default="")
@output_option
@click.pass_context
def locks(ctx: click.Context, prefix: str, output: str) -> None:
    """Show the holders and the waiters of all locks, semaphores, elections and barriers, or of
    those whose name starts with PREFIX.

    \b
    metastore locks
    metastore locks invoice/ -o json

    The leader of an election is shown with the time at which it became a candidate.
    """
    with open_client(ctx) as client:
        try:
            found = read_locks(client, os.fsencode(prefix))
        except PermissionDenied as error:
            raise PermissionDenied(f"{error}; give a PREFIX that it may read") from None
    if output != TABLE:
        write_document(plain(found), output)
        return
    rows = [
        (text_of(lock.name), lock.kind, state, who(one), when(one.since), str(one.fencing_token))
        for lock in found
        for state, group in (("holds", lock.holders), ("waits", lock.waiters))
        for one in group
    ]
    write_rows(("name", "kind", "state", "process", "since", "token"), rows, "no lock is held")

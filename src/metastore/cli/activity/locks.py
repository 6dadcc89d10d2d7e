"""The command `metastore locks`."""

import os
from datetime import UTC, datetime

import click

from metastore.activity.findings import judge_lock
from metastore.cli.activity.listing import (
    display_name,
    report_findings,
    to_json,
    when,
    who,
    write_rows,
)
from metastore.cli.addresses import open_client
from metastore.cli.terminal.printing import TABLE, output_option, write_document
from metastore.client.activity.locks import read_locks
from metastore.client.client import Client
from metastore.client.errors import PermissionDenied


@click.command()
@click.argument("prefix", default="")
@output_option
@click.pass_context
def locks(ctx: click.Context, prefix: str, output: str) -> None:
    """List the holders and waiters of all locks, semaphores, elections, barriers and rate limits.

    With PREFIX, list only those whose name starts with it. The name includes the namespace.

    \b
    metastore locks
    metastore locks invoice/ -o json

    An election's leader is shown with the time at which it became a candidate. Exits with 1 if a
    lock holder has kept others waiting for more than a minute, a leader function keeps failing,
    or a scheduler waits for its clock.
    """
    with open_client(ctx, Client) as client:
        try:
            found = read_locks(client, os.fsencode(prefix))
        except PermissionDenied as error:
            raise PermissionDenied(f"{error}; specify a PREFIX that you can read") from None
    if output != TABLE:
        write_document(to_json(found), output)
    else:
        rows = [
            (name, lock.kind, state, who(one), when(one.since), str(one.fencing_token))
            for lock in found
            for name in [display_name(lock.namespace + lock.name)]
            for state, group in (("holds", lock.holders), ("waits", lock.waiters))
            for one in group
        ]
        write_rows(
            ("name", "kind", "state", "process", "since", "token"), rows, "no locks are held"
        )
    now = datetime.now(UTC)
    report_findings(ctx, [finding for lock in found for finding in judge_lock(lock, now)])

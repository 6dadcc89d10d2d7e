"""`metastore lease grant`, `revoke`, `keep-alive`, `ttl` and `list`.

Lease ids are hexadecimal numbers.
"""

import time

import click

from metastore.base.stalled_output import drop_stalled_errors, drop_stalled_output
from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import fail, warn
from metastore.cli.streams import write_line, write_line_now
from metastore.cli.terminal.interrupts import exit_on_closed_stdout, until_interrupted
from metastore.cli.terminal.json_lines import encode_field
from metastore.cli.terminal.printing import (
    JSON,
    output_option,
    stream_option,
    write_item,
    write_result,
)
from metastore.cli.terminal.printing import lease_id as to_lease_id
from metastore.client import ops
from metastore.client.client import Client
from metastore.client.errors import Unavailable
from metastore.client.leases.lease_state import KEEP_ALIVES_PER_TTL
from metastore.client.results import KeepAlive, RevisionResult, decode_only
from metastore.transport.protocol.operations import Operation

RETRY_S = 0.5  # delay before retrying a lease renewal while the cluster is unavailable


@click.group()
def lease() -> None:
    """Grant, renew, show and revoke leases. When a lease expires or is revoked, its keys are
    deleted.

    \b
    id=$(metastore lease grant 60)
    metastore put workers/7 host-a --lease $id
    metastore lease keep-alive $id
    """


@lease.command()
@click.argument("ttl_s", metavar="TTL", type=click.IntRange(min=1))
@click.option(
    "--id",
    "lease_id",
    type=to_lease_id,
    default="0",
    help="The lease ID, in hexadecimal.  [default: chosen by the cluster]",
    metavar="ID",
)
@output_option
@click.pass_context
def grant(ctx: click.Context, ttl_s: int, lease_id: int, output: str) -> None:
    """Create a lease with a time to live of TTL seconds, and print its ID.

    \b
    metastore lease grant 60
    """
    with open_client(ctx, Client) as client:
        granted = client.lease(ttl_s, lease_id, keep_alive=False)
    document = {"lease": f"{granted.id:x}", "granted_ttl_s": granted.ttl_s}
    write_result(output, document, [b"%x" % granted.id])
    if granted.ttl_s != ttl_s:
        warn(f"granted with a TTL of {granted.ttl_s} s")


@lease.command()
@click.argument("lease_id", metavar="ID", type=to_lease_id)
@click.pass_context
def revoke(ctx: click.Context, lease_id: int) -> None:
    """Revoke a lease and delete its keys.

    \b
    metastore lease revoke 5f3a9c
    """
    with open_client(ctx, Client) as client:
        _perform(client, ops.lease_revoke(lease_id), RevisionResult)
    write_line(b"revoked %x" % lease_id)


@lease.command("keep-alive")
@click.argument("lease_id", metavar="ID", type=to_lease_id)
@click.option("--once", is_flag=True, help="Renew the lease once, and exit.")
@stream_option
@click.pass_context
def keep_alive(ctx: click.Context, lease_id: int, once: bool, output: str) -> None:
    """Renew a lease until you press Ctrl-C, printing its time to live after each renewal.

    \b
    metastore lease keep-alive 5f3a9c

    Exits with 1 if the lease has expired. If the cluster is unavailable, the command keeps
    retrying.
    """
    if not once:  # a renewal must not wait for a reader
        drop_stalled_output(stall_s=0)
        drop_stalled_errors(stall_s=0)
    with until_interrupted(), exit_on_closed_stdout(), open_client(ctx, Client) as client:
        while True:
            try:
                renewed = _perform(client, ops.lease_keep_alive(lease_id), KeepAlive)
            except Unavailable as error:
                if once:
                    raise
                warn(f"{error}; retrying")
                time.sleep(RETRY_S)
                continue
            if renewed.ttl_s <= 0:
                fail(f"lease {lease_id:x} not found; it has expired or was revoked")
            if output == JSON:
                write_item({"lease": f"{lease_id:x}", "ttl_s": renewed.ttl_s})
            else:
                write_line_now(b"%x %d" % (lease_id, renewed.ttl_s))
            if once:
                return
            time.sleep(renewed.ttl_s / KEEP_ALIVES_PER_TTL)


@lease.command()
@click.argument("lease_id", metavar="ID", type=to_lease_id)
@click.option("--keys", is_flag=True, help="Also print the keys attached to the lease.")
@output_option
@click.pass_context
def ttl(ctx: click.Context, lease_id: int, keys: bool, output: str) -> None:
    """Print a lease's remaining and granted time to live, in seconds.

    \b
    metastore lease ttl 5f3a9c --keys
    """
    with open_client(ctx, Client) as client:
        found = client.time_to_live(lease_id, keys=keys)
    if found.ttl_s < 0:
        fail(f"lease {lease_id:x} not found; it has expired or was revoked")
    times = {"ttl_s": found.ttl_s, "granted_ttl_s": found.granted_ttl_s}
    listed = {"keys": [encode_field("key", key) for key in found.keys]} if keys else {}
    line = b"%x %d of %d" % (lease_id, found.ttl_s, found.granted_ttl_s)
    write_result(output, {"lease": f"{lease_id:x}"} | times | listed, [line, *found.keys])


@lease.command("list")
@output_option
@click.pass_context
def list_(ctx: click.Context, output: str) -> None:
    """Print the ID of every lease.

    \b
    metastore lease list
    """
    with open_client(ctx, Client) as client:
        lease_ids = [f"{lease_id:x}" for lease_id in client.admin.leases()]
    write_result(output, lease_ids, map(str.encode, lease_ids))


def _perform[Result](client: Client, operation: Operation, expected: type[Result]) -> Result:
    return decode_only(client.batch([operation], return_errors=True), expected)

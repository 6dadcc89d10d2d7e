"""`metastore compact` and `metastore hash`: delete old revisions, and compare the data of all
nodes.
"""

import time
from dataclasses import dataclass
from typing import Any

import click

from metastore.cli.addresses import open_client
from metastore.cli.exit_codes import ExitCode
from metastore.cli.terminal.formats import TABLE, output_option, write_document
from metastore.cli.terminal.printing import write_line, write_table
from metastore.client.errors import Compacted, RequestRefused, Unavailable
from metastore.client.results import HashResult
from metastore.transport.addresses import address_for_client
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.schema import Code

RETRY_S = 0.05  # seconds to wait for a node that has not reached the revision yet


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of one node, or the reason why there is none."""

    node: MemberAddresses
    result: HashResult | None
    trouble: str = ""


@click.command()
@click.argument("revision", type=click.IntRange(min=1))
@click.option("--physical", is_flag=True, help="Wait until the nodes have freed the space.")
@click.pass_context
def compact(ctx: click.Context, revision: int, physical: bool) -> None:
    """Delete old versions of keys from before REVISION. Current values stay.

    \b
    metastore compact 100000
    """
    with open_client(ctx) as client:
        client.admin.compact(revision, physical=physical)
    write_line(b"compacted %d" % revision)


@click.command("hash")
@click.option(
    "--rev",
    "revision",
    type=click.IntRange(min=0),
    default=0,
    metavar="REVISION",
    help="The revision to compare.  [default: the newest]",
)
@output_option
@click.pass_context
def hash_(ctx: click.Context, revision: int, output: str) -> None:
    """Compare the checksums of the keys of all nodes at one revision.

    \b
    metastore hash --rev 1200

    Exits with 1 if two nodes differ, and with 3 if a node does not answer.
    """
    with open_client(ctx) as client:
        nodes = [
            node for node in client.admin.known_nodes() if node.client
        ]  # a witness has no data
        revision = revision or client.admin.hash().hash_revision
    answers = [_ask(ctx, node, revision) for node in nodes]
    if output == TABLE:
        _print_table(answers)
    else:
        write_document({"revision": revision, "nodes": list(map(_fields, answers))}, output)
    states = {(a.result.hash, a.result.compact_revision) for a in answers if a.result}
    if len(states) > 1:
        click.echo(f"metastore: the nodes differ at revision {revision}", err=True)
        ctx.exit(ExitCode.FAILED)
    silent = [answer for answer in answers if answer.result is None]
    for answer in silent:
        text = f"metastore: node {answer.node.node_id} was not compared: {answer.trouble}"
        click.echo(text, err=True)
    if silent:
        ctx.exit(ExitCode.UNAVAILABLE)
    if output == TABLE:
        click.echo(f"all {len(answers)} nodes agree at revision {revision}")


def _ask(ctx: click.Context, node: MemberAddresses, revision: int) -> Answer:
    """Asks a single node for its hash. Waits until the node has reached the revision."""
    deadline = time.monotonic() + ctx.obj["timeout_s"]
    with open_client(ctx, is_pinned=True, endpoint=address_for_client(node.client)) as client:
        while True:
            try:
                return Answer(node, client.admin.hash(revision, level="local"))
            except Unavailable as error:
                return Answer(node, None, str(error))
            except RequestRefused as error:
                if error.code != Code.OUT_OF_RANGE or isinstance(error, Compacted):
                    raise
            if time.monotonic() >= deadline:
                return Answer(node, None, f"it has not come to revision {revision}")
            time.sleep(RETRY_S)


def _fields(answer: Answer) -> dict[str, Any]:
    found = answer.result
    fields = {"node_id": answer.node.node_id, "address": address_for_client(answer.node.client)}
    if found is None:
        return fields | {"problem": answer.trouble}
    return fields | {
        "hash": f"{found.hash:08x}",
        "compacted_revision": max(0, found.compact_revision),
    }


def _print_table(answers: list[Answer]) -> None:
    from rich.table import Table

    table = Table(box=None, pad_edge=False)
    for title in ("node", "hash", "compacted"):
        table.add_column(title, justify="right", no_wrap=True)
    table.add_column("address", no_wrap=True)
    for answer in answers:
        found = answer.result
        cells = (f"{found.hash:08x}", str(max(0, found.compact_revision))) if found else ("-", "-")
        table.add_row(str(answer.node.node_id), *cells, address_for_client(answer.node.client))
    write_table(table)

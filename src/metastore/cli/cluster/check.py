"""`metastore check` compares the replicas, and shows what to do if a replica differs."""

import time
from dataclasses import asdict, dataclass
from typing import Any

import click

from metastore.cli.addresses import given_timeout, open_client
from metastore.cli.exit_codes import ExitCode
from metastore.cli.terminal.printing import (
    TABLE,
    output_option,
    write_document,
    write_line,
    write_table,
)
from metastore.client.errors import Compacted, RequestRefused, Unavailable
from metastore.client.results import HashResult, ReplicaCheck, ReplicaState
from metastore.transport.addresses import address_for_client
from metastore.transport.protocol.envelope import MemberAddresses
from metastore.transport.protocol.schema import Alarm, Code

_UNREADABLE = "its disk does not give its data back"


@click.command()
@output_option
@click.option(
    "--disarm",
    is_flag=True,
    help="Clear all alarms and let all replicas serve clients again, without a comparison.",
)
@click.pass_context
def check(ctx: click.Context, output: str, disarm: bool) -> None:
    """Compare the data of all replicas as of one log entry. A replica that differs from the
    majority stops serving clients.

    \b
    metastore check

    The cluster also does this every corruption_check_ms. Exits with 1 if a replica differs, and
    with 3 if one does not answer.
    """
    if disarm:
        _disarm(ctx)
        return
    with open_client(ctx) as client:
        found = client.admin.check_replicas(timeout_s=given_timeout(ctx))
    if output == TABLE:
        _print(found)
    else:
        rows = [asdict(replica) | {"digest": replica.digest.hex()} for replica in found.replicas]
        write_document({"index": found.index, "replicas": rows}, output)
    if any(replica.verdict == "differs" for replica in found.replicas) or not found.is_alike:
        ctx.exit(ExitCode.FAILED)
    if any(replica.verdict == "silent" for replica in found.replicas):
        ctx.exit(ExitCode.UNAVAILABLE)


def _print(found: ReplicaCheck) -> None:
    for replica in found.replicas:
        digest = f"  {replica.digest.hex()}" if any(replica.digest) else ""
        click.echo(f"node {replica.node_id}  {replica.verdict:<9}{digest}".rstrip())
    differing = [replica for replica in found.replicas if replica.verdict == "differs"]
    for replica in differing:
        click.echo(f"metastore: {_advice(replica)}", err=True)
    if not differing and not found.is_alike:
        click.echo(
            "metastore: the replicas differ and no majority says which are right; writes are "
            "refused until you have decided, replaced the wrong ones and run `metastore check "
            "--disarm`, see docs/operations/members.md",
            err=True,
        )
    elif not differing:
        click.echo(f"the replicas that answered have the same data as of index {found.index}")


def _advice(replica: ReplicaState) -> str:
    reason = "differs from the majority" if any(replica.digest) else _UNREADABLE
    node_id = replica.node_id
    return (
        f"node {node_id}: {reason}; it serves no clients any more: stop it, and start it with an "
        "empty data_dir"
    )


def _disarm(ctx: click.Context) -> None:
    with open_client(ctx) as client:
        found = client.admin.disarm(timeout_s=given_timeout(ctx))
    for alarm in found.alarms:
        name = Alarm(alarm).name if alarm in tuple(Alarm) else str(alarm)
        click.echo(f"the alarm {name} is cleared")
    for node_id in sorted({node_id for node_id, _ in found.fenced}):
        click.echo(f"node {node_id} may serve clients again, until a check finds it to differ")
    if not found.alarms and not found.fenced:
        click.echo("there is no alarm")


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

"""`metastore check` compares the replicas, and shows what to do if a replica differs."""

from dataclasses import asdict

import click

from metastore.cli.addresses import given_timeout, open_client
from metastore.cli.exit_codes import ExitCode
from metastore.cli.terminal.formats import TABLE, output_option, write_document
from metastore.client.member_results import ReplicaCheck, ReplicaState
from metastore.transport.protocol.schema import Alarm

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
